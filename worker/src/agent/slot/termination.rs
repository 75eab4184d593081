//! Ends an attempt that has reached a limit, or has not obeyed an order in time.
//!
//! The attempt's executor may hold checkpoints that the agent does not have yet. So only the work
//! is ended, and the executor is killed only if it has nothing to store, or hangs.

use std::time::{Duration, Instant};

use bonfire_domain::model::fault::AttemptEnd;
use bonfire_runtime::machine::process::tree::send;
use bonfire_runtime::protocol::frames::{ExecutorMessage, ExecutorOrder};
use nix::sys::signal::Signal;

use super::cause::KillReason;
use super::{CurrentAttempt, SlotState};

/// How long a program's executor may go without storing or sending anything, once it must end.
/// After that, the executor is killed.
const PROGRAM_SILENT_MAX: Duration = Duration::from_secs(60);
/// The same for the executor of a built-in model.
const MODEL_SILENT_MAX: Duration = Duration::from_secs(1);

/// The state that decides how an attempt is ended.
#[derive(Default)]
pub(super) struct Termination {
    has_started: bool,
    /// The number of storing operations that the executor has begun and not finished.
    storing: u32,
    /// Whether the grace period after an order to end is over.
    is_overdue: bool,
    /// The last lines of the log when the attempt was ended by force.
    lines: Vec<String>,
}

impl CurrentAttempt {
    fn has_started_program(&self) -> bool {
        self.program.is_some() && self.termination.has_started
    }

    fn overdue_reason(&self) -> KillReason {
        let save = self.requested_end.unwrap_or(false);
        KillReason::DidNotEnd { save }
    }
}

impl SlotState {
    /// Ends an attempt that did not obey the order to end in time. A program's executor enforces
    /// the timeout itself, because it sees whether the program is saving.
    pub(super) fn end_overdue(&mut self) {
        let Some(current) = &mut self.current else {
            return;
        };
        current.termination.is_overdue = true;
        let reason = current.overdue_reason();
        if !current.has_started_program() {
            self.end_by_force(reason);
        }
    }

    pub(super) fn kill_overdue(&mut self) {
        if let Some(reason) = self.current.as_ref().map(CurrentAttempt::overdue_reason) {
            self.kill(reason);
        }
    }

    /// Ends the program, or stops a built-in model after its current step. If this is called
    /// several times, only the first reason counts.
    pub(super) fn end_by_force(&mut self, reason: KillReason) {
        let (Some(current), Some(process)) = (&mut self.current, &self.process) else {
            return self.kill(reason);
        };

        // A built-in model's memory belongs to the executor, so only killing the executor frees the
        // memory.
        let is_storing = current.termination.storing > 0 && reason != KillReason::Memory;
        if !current.has_started_program() && !is_storing {
            return self.kill(reason);
        }
        if self.kill_reason.is_some() {
            return;
        }

        current.last_progress = Instant::now();
        current.termination.lines = process.lines.last();

        // A program that has reached its time limit is healthy, so it may save as it does at a
        // pause. The executor kills the program if the program does not end.
        let save = reason == KillReason::TimeLimit && current.has_started_program();
        let pids = match &current.program {
            Some(program) if !save => program.processes(process.pid),
            _ => Vec::new(),
        };

        self.kill_reason = Some(reason);
        self.send_order(ExecutorOrder::End { save });
        for pid in pids {
            send(pid, Signal::SIGKILL);
        }
    }

    /// Kills an executor that must end but hangs. Returns whether the limits of the attempt still
    /// apply.
    pub(super) fn check_termination(&mut self) -> bool {
        let Some(current) = &mut self.current else {
            return false;
        };

        if current.termination.storing > 0 {
            current.last_progress = Instant::now();
            // A program has already ended when its executor stores. A built-in model may still be
            // training, so its limits still apply.
            return current.program.is_none();
        }

        let silent_max = if current.has_started_program() {
            PROGRAM_SILENT_MAX
        } else {
            MODEL_SILENT_MAX
        };
        let must_end = self.kill_reason.is_some() || current.termination.is_overdue;
        if must_end && current.last_progress.elapsed() > silent_max {
            self.kill_overdue();
        }

        self.kill_reason.is_none()
    }

    /// Must be called for each message of the executor. If the attempt was ended by force, replaces
    /// the end in the message by one that names the reason.
    pub(super) fn update_termination(&mut self, message: &mut ExecutorMessage) {
        let (Some(current), Some(process)) = (&mut self.current, &self.process) else {
            return;
        };

        let termination = &mut current.termination;
        match message {
            ExecutorMessage::Started { .. } => termination.has_started = true,
            ExecutorMessage::Listening { .. } => current.waits_since = Some(Instant::now()),
            ExecutorMessage::Storing(true) => termination.storing += 1,
            ExecutorMessage::Storing(false) => {
                termination.storing = termination.storing.saturating_sub(1)
            }
            // Waiting for disk space does not count as progress.
            ExecutorMessage::NoSpace if termination.is_overdue => {
                let reason = current.overdue_reason();
                self.end_by_force(reason);
            }
            ExecutorMessage::Ended(end) if self.kill_reason.is_some() => {
                if let Some(program) = &current.program {
                    program.remove_preloader(process.pid);
                }

                // A model may have finished its training while it was storing. A program always
                // counts as ended by force, whatever its executor has seen.
                if *end != AttemptEnd::Reached || current.program.is_some() {
                    let lines = std::mem::take(&mut termination.lines);
                    *end = self.decide_end(None, false, &lines);
                    self.log_end(end);
                    self.must_replace = true;
                }
            }
            _ => {}
        }
    }
}
