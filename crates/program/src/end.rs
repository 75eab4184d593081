//! The end of a program. Every end passes [`Run::wait`], whatever its cause: the program ends or is ended, and then all that it has written
//! is handed to the agent. No time limit applies to that second part, or to the uploads (`agent/supervisor/uploads.rs`).

mod shells;
mod stop;
mod writing;

use std::fs::File;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use bonfire_domain::fault::AttemptEnd;
use bonfire_runtime::executor::sigterm;
use bonfire_runtime::executor::trial::Position;
use bonfire_runtime::machine::process::tree;
use bonfire_runtime::protocol::frames::ExecutorOrder;
use nix::sys::signal::Signal;

use self::shells::Shells;
use self::stop::{Action, Facts, Stop, Value};
use self::writing::Writing;
use super::save::watch::{Activity, Exit};
use super::start::child::signal_delay;
use super::start::warn_of_lost_files;
use super::team::{CHECK_INTERVAL, Team};
use super::{READ_INTERVAL, Run};

pub(super) use self::shells::is_shell;
pub(super) use self::stop::Saves;

/// How long after a value a program may take to begin its checkpoint: usually, and if the value has reached `stop_at`.
const SAVE_BEGIN: Duration = Duration::from_secs(5);
const WINNER_SAVE_BEGIN: Duration = Duration::from_secs(30);
/// The same for further workers, which do not see the values. It counts from the order.
const MEMBER_SAVE_BEGIN: Duration = Duration::from_secs(10);
/// Time between two checks whether the children of an ended shell are gone.
const CHILDREN_INTERVAL: Duration = Duration::from_millis(5);

impl Run<'_> {
    /// Reads metrics until the program ends, and ends it when the attempt must end. Then stores what is left.
    pub(super) fn wait(mut self) -> AttemptEnd {
        let folder = &self.started.folder;
        let copies = self.trial.begin.spool.join("copies");
        let mut writing = Writing::new(vec![folder.private.clone(), folder.saves.clone(), copies]);
        writing.follows_open_files = folder.is_in_place();
        let stop = self.follow(&mut writing);
        let (status, kernel_oom) = self.started.child.status();
        let was_ended = || self.is_at_rung || sigterm::wait(signal_delay(&status));
        // At a limit of memory or progress, the agent sends an order and kills the program at the same time.
        let is_killed = status
            .as_ref()
            .is_ok_and(|status| status.signal() == Some(libc::SIGKILL));
        let is_at_limit = || is_killed && self.trial.inbox.wait_end(READ_INTERVAL) == Some(false);
        let save = || {
            is_at_limit()
                .then_some(false)
                .or_else(|| was_ended().then_some(true))
        };
        let mut stop = stop.or_else(|| save().map(|save| Stop::new(save, Instant::now())));
        if let Some(stop) = &mut stop {
            self.wait_for_children(stop, &status, &mut writing);
        }
        let _storing = self.trial.outbox.storing();
        if let Some(text) = self
            .started
            .child
            .container_root()
            .and_then(warn_of_lost_files)
        {
            self.trial.outbox.warn("lost-files", &text);
        }
        self.started.child.kill_rest();
        if self.note_container_stop() {
            stop.get_or_insert_with(|| Stop::new(true, Instant::now()));
        }
        let lines = self.started.child.finish_log();
        self.store_the_rest(&status, stop.as_ref());
        self.started.child.finish_container();
        if self.started.folder.is_in_place() && self.trial.is_reporter() {
            self.move_out();
        }
        let end = match stop {
            Some(_) if self.is_at_rung && self.trial.requested_end().is_none() => {
                AttemptEnd::Reached
            }
            Some(stop) => AttemptEnd::on_order(stop.save),
            None => self.decide_end(&status, kernel_oom, &lines),
        };
        let end = self.check_folder().unwrap_or(end);
        let end = self.started.clients.finish(self.trial, status.ok(), end);
        self.check_end(&end);
        self.fail_if_diverged(end)
    }

    /// Must be called for each finite value of the objective. `is_saved`: an earlier checkpoint has it.
    pub(super) fn note_value(&mut self, at: Position, value: f64, is_saved: bool) {
        let objective = &self.trial.spec.objective;
        let is_reached = |stop_at| !objective.goal.better(stop_at, value);
        // Only the time after its first value shows whether a program saves. Any program may finish what it is writing.
        let may_save = self.is_known_to_save() || self.saves.last_value.is_none();
        let wait = if objective.stop_at.is_some_and(is_reached) {
            WINNER_SAVE_BEGIN
        } else if may_save {
            SAVE_BEGIN
        } else {
            Duration::ZERO
        };
        self.saves.last_value = Some(Value {
            step: at.step,
            epoch: at.epoch,
            save_by: Instant::now() + wait,
        });
        let before = self.saves.reported_at.replace(Instant::now());
        self.saves.interval = before.map_or(Duration::ZERO, |time| time.elapsed());
        if is_saved {
            self.saves.add_checkpoint(at.step);
        }
    }

    /// Must be called when the program hands in a checkpoint.
    pub(super) fn note_save(&mut self, at: Position) {
        let is_own = |value: Value| (value.step, value.epoch) == (at.step, at.epoch);
        if self.saves.unsaved_value().is_some_and(is_own)
            && let Some(time) = self.saves.reported_at
        {
            self.saves.note_delay(time.elapsed());
        }
        self.saves.add_checkpoint(at.step);
    }

    fn is_known_to_save(&self) -> bool {
        let has_continued = self.trial.begin.order.from.is_some();
        self.checkpoints > 0 || has_continued || self.started.watched.is_some()
    }

    /// Returns when the program has ended, with the order to stop if it had one.
    fn follow(&mut self, writing: &mut Writing) -> Option<Stop> {
        let mut stop: Option<Stop> = None;
        let mut shells: Option<Shells> = None;
        while !self.started.child.has_ended(self.trial) {
            self.note_container_stop();
            self.serve_clients();
            self.read_metrics(false);
            self.save_watched(None);
            // It may finish what it is writing, but all further training would be lost.
            let requested = self
                .trial
                .requested_end()
                .or_else(|| self.check_folder().map(|_| true));
            // Many programs evaluate first and then save. At a rung, the signal would end them before they have saved.
            if requested.is_some() || self.is_at_rung {
                let _ = File::create(&self.started.folder.stop);
            }
            if sigterm::is_received() {
                self.interrupt();
            }
            if let Some(save) = requested.or(self.is_past_rung().then_some(true)) {
                let stop = stop.get_or_insert_with(|| self.begin_stop(save));
                stop.save &= save;
                if !self.is_known_to_save() {
                    stop.await_middle_of_epoch(&self.saves);
                }
                match stop.decide(&self.facts(stop, writing)) {
                    Action::Wait => {}
                    // For programs that do not check whether the file exists.
                    Action::Terminate => {
                        self.interrupt();
                        shells = self.started.child.program().and_then(|program| {
                            Shells::terminate(program, self.started.clients.has_terminal())
                        });
                        if shells.is_none() {
                            self.started.child.signal(Signal::SIGTERM);
                        }
                    }
                    Action::Kill { after } => {
                        eprintln!("it did not end within {} s and is killed", after.as_secs());
                        self.started.child.signal(Signal::SIGKILL);
                    }
                }
                if let Some(is_well) = shells.as_ref().and_then(Shells::have_ended_well) {
                    stop.have_commands_ended_well = is_well;
                    shells = None;
                }
                self.trial.report_progress();
            }
            let child = &self.started.child;
            child.wait(self.trial, READ_INTERVAL, stop.is_some());
        }
        stop
    }

    /// Returns whether somebody else has stopped the container. That counts as an order to end, or a program that then saves and exits
    /// would be complete.
    fn note_container_stop(&mut self) -> bool {
        let is_stopped = self.started.child.is_stopped();
        if is_stopped {
            self.trial.inbox.push(ExecutorOrder::End { save: true });
        }
        if self.started.child.is_signalled() {
            self.interrupt();
        }
        is_stopped
    }

    fn is_past_rung(&self) -> bool {
        self.is_saved_at_rung || self.is_after_rung
    }

    fn begin_stop(&mut self, save: bool) -> Stop {
        let now = Instant::now();
        let mut stop = Stop::new(save, now);
        if !save || self.is_past_rung() {
            return stop;
        }
        let mut awaited = self.saves.unsaved_value();
        if let Some(value) = awaited.filter(|_| self.is_known_to_save()) {
            self.saves.doubt_values_after(value.step);
        }
        // The first process may have reached `stop_at`, and need the others for its checkpoint.
        // With `checkpoint.files` it sees their parts, and they follow it. Waiting longer would only let them save later epochs alone.
        let follows = self.started.team.is_some() && !self.program.checkpoint_files.is_empty();
        if !self.trial.is_reporter() && !follows && self.trial.spec.objective.stop_at.is_some() {
            awaited = Some(Value {
                step: 0,
                epoch: self.current_position().epoch,
                save_by: now + MEMBER_SAVE_BEGIN,
            });
        }
        stop.await_checkpoint(awaited, &self.saves);
        stop
    }

    fn facts(&self, stop: &Stop, writing: &mut Writing) -> Facts {
        let Activity {
            is_pending,
            is_in_background,
            last_write,
        } = self.checkpoint_activity();
        let is_pending = is_pending || (is_in_background && self.is_past_rung());
        let needs_look = stop.save && (is_pending || stop.depends_on_writing());
        Facts {
            last_write: needs_look
                .then(|| writing.last_write().max(last_write))
                .flatten(),
            now: Instant::now(),
            epoch: self.current_position().epoch,
            // The checkpoint of a rung may take longer than the next epoch.
            has_saved: if self.is_past_rung() {
                self.is_saved_at_rung || !is_in_background
            } else {
                stop.has_checkpoint(&self.saves)
            },
            is_pending,
            save_delay: self.saves.delay,
            follows_first: self.started.team.as_ref().is_some_and(Team::follows_first),
            has_outside_signal: self.has_outside_signal(),
        }
    }

    /// Whether the program has probably had SIGTERM from somebody else. A container is not in the control group of this process.
    fn has_outside_signal(&self) -> bool {
        (sigterm::is_received() && !self.is_detached) || self.started.child.is_signalled()
    }

    /// Must be called when the program gets SIGTERM, from here or from outside.
    fn interrupt(&mut self) {
        self.note_signal();
        self.started.team.iter().for_each(Team::announce_signal);
        // At a rung, the signal only comes after the evaluation.
        if self.trial.requested_end().is_some() {
            self.evaluations.interrupt();
        }
    }

    /// A signal may end a launcher or a shell before its command, which may still be saving.
    fn wait_for_children(
        &mut self,
        stop: &mut Stop,
        status: &io::Result<ExitStatus>,
        writing: &mut Writing,
    ) {
        if stop.may_signal(Instant::now(), self.has_outside_signal()) {
            tree::signal_topmost(&self.started.child.rest(), Signal::SIGTERM);
        }
        let is_by_signal = status.as_ref().is_ok_and(|status| status.code().is_none());
        while !self.started.child.rest().is_empty() {
            let may_save = stop.save && is_by_signal && self.trial.requested_end() != Some(false);
            if stop.expire(&self.facts(stop, writing), may_save) {
                return;
            }
            tree::reap();
            self.trial.report_progress();
            std::thread::sleep(CHILDREN_INTERVAL);
        }
    }

    /// Reports the last values, and writes the last checkpoints. All processes of the program must have ended.
    fn store_the_rest(&mut self, status: &io::Result<ExitStatus>, stop: Option<&Stop>) {
        if sigterm::is_received() {
            self.interrupt();
        }
        let code = status.as_ref().ok().and_then(ExitStatus::code);
        let is_signalled = sigterm::is_received() || stop.is_some_and(|stop| stop.is_signalled);
        let exit = match code {
            Some(0) => Exit::Clean,
            _ if !is_signalled || stop.is_some_and(|stop| stop.is_expired) => Exit::Failed,
            // The usual exit code of a handler that has done its work.
            Some(code) if code == 128 + libc::SIGTERM => Exit::Clean,
            _ if stop.is_some_and(|stop| stop.have_commands_ended_well) => Exit::Clean,
            _ => Exit::AfterSignal,
        };
        // For example, the agent has killed it at `limits.no_progress`.
        if code != Some(0) && !self.is_past_rung() {
            self.evaluations.interrupt();
        }
        if code == Some(0) && !is_signalled {
            self.saves.trust_values();
        }
        // The last lines may contain metrics.
        self.read_metrics(true);
        if let Some(team) = &self.started.team {
            team.end_program(code == Some(0), stop.is_some());
        }
        // The others may run for hours, or until this worker is lost.
        while self
            .started
            .team
            .as_ref()
            .is_some_and(Team::awaits_programs)
        {
            self.save_watched(None);
            self.trial.report_progress();
            std::thread::sleep(CHECK_INTERVAL);
        }
        self.save_watched(Some(exit));
        self.report_values();
        self.started.shards.finish();
        if let Some(team) = self.started.team.take() {
            self.started.shards.misses_worker |= team.leave(self.trial);
        }
    }
}
