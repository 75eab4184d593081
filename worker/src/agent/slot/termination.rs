//! Ends an attempt that has reached a limit, or has not obeyed an order in time.
//!
//! Its executor may hold checkpoints that the agent does not have yet. So the work is ended, and
//! the executor is only killed if it has nothing to store, or hangs.

use std::time::{Duration, Instant};

use bonfire_domain::model::fault::AttemptEnd;
use bonfire_runtime::machine::process::tree::send;
use bonfire_runtime::protocol::frames::{ExecutorMessage, ExecutorOrder};
use nix::sys::signal::Signal;

use super::cause::KillReason;
use super::{CurrentAttempt, SlotState};

/// How long an executor that must end may neither store nor send anything: if it runs a program,
/// and otherwise.
const PROGRAM_SILENT_MAX: Duration = Duration::from_secs(60);
const MODEL_SILENT_MAX: Duration = Duration::from_secs(1);

/// What decides how an attempt is ended.
#[derive(Default)]
pub(super) struct Ending {
    has_started: bool,
    /// The number of things that the executor is storing.
    storing: u32,
    /// Whether the time to obey an order is over.
    is_overdue: bool,
    /// The last lines of the log when the attempt was ended by force.
    lines: Vec<String>,
}

impl CurrentAttempt {
    fn has_program(&self) -> bool {
        self.program.is_some() && self.ending.has_started
    }

    fn overdue_reason(&self) -> KillReason {
        let save = self.requested_end.unwrap_or(false);
        KillReason::DidNotEnd { save }
    }
}

impl SlotState {
    /// Ends an attempt that did not obey in time. The executor of a program times its end by
    /// itself, because it sees whether it is saving.
    pub(super) fn end_overdue(&mut self) {
        let Some(current) = &mut self.current else {
            return;
        };
        current.ending.is_overdue = true;
        let reason = current.overdue_reason();
        if !current.has_program() {
            self.end_by_force(reason);
        }
    }

    pub(super) fn kill_overdue(&mut self) {
        if let Some(reason) = self.current.as_ref().map(CurrentAttempt::overdue_reason) {
            self.kill(reason);
        }
    }

    /// Ends the program, or stops the training after its step. Only the first reason counts.
    pub(super) fn end_by_force(&mut self, reason: KillReason) {
        let (Some(current), Some(process)) = (&mut self.current, &self.process) else {
            return self.kill(reason);
        };
        // A built-in model has its memory in the executor.
        let is_storing = current.ending.storing > 0 && reason != KillReason::Memory;
        if !current.has_program() && !is_storing {
            return self.kill(reason);
        }
        if self.kill_reason.is_some() {
            return;
        }
        current.last_progress = Instant::now();
        current.ending.lines = process.lines.last();
        // A program whose time is over is healthy, so it may save as at a pause. Its executor kills
        // it if it does not end.
        let save = reason == KillReason::TimeLimit && current.has_program();
        let program = current.program.iter().filter(|_| !save);
        let pids: Vec<u32> = program.flat_map(|p| p.processes(process.pid)).collect();
        self.kill_reason = Some(reason);
        self.send_order(ExecutorOrder::End { save });
        pids.into_iter().for_each(|pid| send(pid, Signal::SIGKILL));
    }

    /// Kills an executor that must end and hangs. Returns whether the limits of the attempt still
    /// apply.
    pub(super) fn check_ending(&mut self) -> bool {
        let Some(current) = &mut self.current else {
            return false;
        };
        if current.ending.storing > 0 {
            current.last_progress = Instant::now();
            // A program has ended by now, but a model may still train.
            return current.program.is_none();
        }
        let silent_max = if current.has_program() {
            PROGRAM_SILENT_MAX
        } else {
            MODEL_SILENT_MAX
        };
        let must_end = self.kill_reason.is_some() || current.ending.is_overdue;
        if must_end && current.last_progress.elapsed() > silent_max {
            self.kill_overdue();
        }
        self.kill_reason.is_none()
    }

    /// Must be called for each message. If the attempt was ended by force, puts the reason into its
    /// end.
    pub(super) fn follow_ending(&mut self, message: &mut ExecutorMessage) {
        let (Some(current), Some(process)) = (&mut self.current, &self.process) else {
            return;
        };
        let ending = &mut current.ending;
        match message {
            ExecutorMessage::Started { .. } => ending.has_started = true,
            ExecutorMessage::Listening { .. } => current.waits_since = Some(Instant::now()),
            ExecutorMessage::Storing(true) => ending.storing += 1,
            ExecutorMessage::Storing(false) => ending.storing = ending.storing.saturating_sub(1),
            // To wait for space is no progress.
            ExecutorMessage::NoSpace if ending.is_overdue => {
                let reason = current.overdue_reason();
                self.end_by_force(reason);
            }
            ExecutorMessage::Ended(end) if self.kill_reason.is_some() => {
                if let Some(program) = &current.program {
                    program.remove_preloader(process.pid);
                }
                // A model may have finished its training while it was storing. A program was ended,
                // whatever its executor has seen.
                if *end != AttemptEnd::Reached || current.program.is_some() {
                    let lines = std::mem::take(&mut ending.lines);
                    *end = self.decide_end(None, false, &lines);
                    self.log_end(end);
                    self.must_replace = true;
                }
            }
            _ => {}
        }
    }
}
