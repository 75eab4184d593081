//! The end of a program. Every kind of end goes through [`wait`]. First the program exits or is
//! terminated. Then all that the program has written is handed to the agent. No time limit applies
//! to that handover, or to the uploads (`agent/supervisor/uploads.rs`).

mod failure;
mod stop;
mod writing;

use std::fs::File;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use bonfire_domain::model::fault::AttemptEnd;
use bonfire_runtime::executor::sigterm;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::machine::process::tree;
use bonfire_runtime::protocol::frames::ExecutorOrder;
use nix::sys::signal::Signal;

use self::stop::{ProgramObservation, ProgramShutdown, ShutdownAction};
use self::writing::LargeWriteDetector;
use crate::poll::READ_INTERVAL;
use crate::save::lag::ValueToSave;
use crate::save::watch::{CheckpointActivity, ProgramExitKind};
use crate::shells::SuspendedShells;
use crate::start::child::signal_delay;
use crate::start::keep_container_files;
use crate::start::running::RunningProgram;
use crate::team::{CHECK_INTERVAL, TeamMembership};

/// How long after the order to end a worker other than the first may take to begin a checkpoint.
/// Only the first worker sees the values.
const MEMBER_SAVE_BEGIN: Duration = Duration::from_secs(10);
/// Time between two checks whether the children of an ended shell are gone.
const CHILDREN_INTERVAL: Duration = Duration::from_millis(5);

/// Follows a program until the program ends, and ends the program when the attempt must end. Then
/// stores what is left.
pub fn wait(running: RunningProgram<'_>) -> AttemptEnd {
    let trial = running.trial;
    let folder = &running.folder;
    let copies = trial.begin.spool.join("copies");
    let mut write_detector =
        LargeWriteDetector::new(vec![folder.private.clone(), folder.saves.clone(), copies]);
    write_detector.follows_open_files = folder.is_in_place();
    let supervisor = ProgramSupervisor {
        trial,
        running,
        write_detector,
        misses_worker: false,
    };
    supervisor.wait()
}

/// Monitors a running program, stops the program when the attempt must end, and stores the last
/// values and checkpoints.
struct ProgramSupervisor<'a> {
    trial: &'a Trial<'a>,
    running: RunningProgram<'a>,
    write_detector: LargeWriteDetector,
    /// Whether another worker of the attempt is gone. Known once the last checkpoints are written.
    misses_worker: bool,
}

impl ProgramSupervisor<'_> {
    fn wait(mut self) -> AttemptEnd {
        let stop = self.follow();
        let (status, kernel_oom) = self.running.child.status();
        let was_ended =
            || self.running.reports.is_at_rung() || sigterm::wait(signal_delay(&status));

        // At a limit of memory or progress, the agent sends an order and kills the program at the
        // same time.
        let is_killed = status
            .as_ref()
            .is_ok_and(|status| status.signal() == Some(libc::SIGKILL));
        let is_at_limit = || is_killed && self.trial.inbox.wait_end(READ_INTERVAL) == Some(false);
        let save = || {
            is_at_limit()
                .then_some(false)
                .or_else(|| was_ended().then_some(true))
        };
        let mut stop =
            stop.or_else(|| save().map(|save| ProgramShutdown::new(save, Instant::now())));
        if let Some(stop) = &mut stop {
            self.wait_for_children(stop, &status);
        }

        let _storing = self.trial.outbox.storing();
        if let Some((root, since)) = self.running.child.container_root()
            && let Err(error) = keep_container_files(&root, since, &self.running.folder.home)
        {
            let text = format!("cannot keep the files that are in the container: {error}");
            self.trial.outbox.warn("lost-files", &text);
        }

        self.running.child.kill_remaining_processes();
        if self.note_container_stop() {
            stop.get_or_insert_with(|| ProgramShutdown::new(true, Instant::now()));
        }

        let lines = self.running.child.finish_log();
        self.store_the_rest(&status, stop.as_ref());
        self.running.child.finish_container();
        if self.running.folder.is_in_place() && self.trial.is_reporter() {
            self.running.collect_outputs();
        }
        if let Some(files) = &self.running.step_files {
            files.end(self.trial, self.running.program);
        }

        let end = match stop {
            Some(_)
                if self.running.reports.is_at_rung() && self.trial.requested_end().is_none() =>
            {
                AttemptEnd::Reached
            }
            Some(stop) if stop.save && self.has_finished_despite_stop(&status) => {
                AttemptEnd::Reached
            }
            Some(stop) => AttemptEnd::on_order(stop.save),
            None => failure::decide_end(
                &self.running,
                &status,
                kernel_oom,
                &lines,
                self.misses_worker,
            ),
        };
        let end = failure::check_folder(&mut self.running).unwrap_or(end);
        let end = self.running.clients.finish(self.trial, status.ok(), end);

        let saver = &self.running.saver;
        self.running.reports.check_end(
            &end,
            saver.checkpoint_count(),
            saver.has_several_trainings(),
        );
        let end = self.running.reports.fail_if_incomparable(end);
        self.running.reports.fail_if_diverged(end)
    }

    /// Whether a program with `checkpoint.resume: false` has come to its planned end although it
    /// was told to stop. A restart would repeat the whole training. Other programs restart from
    /// their last checkpoint, and do what is left.
    fn has_finished_despite_stop(&self, status: &io::Result<ExitStatus>) -> bool {
        self.running.program.never_resumes
            && status.as_ref().is_ok_and(ExitStatus::success)
            && self.running.reports.has_finished_last_epoch()
    }

    /// Returns when the program has ended, with the state of the shutdown if the program was told
    /// to stop.
    fn follow(&mut self) -> Option<ProgramShutdown> {
        let mut stop: Option<ProgramShutdown> = None;
        let mut shells: Option<SuspendedShells> = None;
        while !self.running.child.has_ended(self.trial) {
            self.note_container_stop();
            self.running.serve_clients();
            self.running.read_metrics(false);
            self.running.save_watched(None);

            // The program may finish the current write, but all further training would be lost.
            let requested = self
                .trial
                .requested_end()
                .or_else(|| failure::check_folder(&mut self.running).map(|_| true));
            // Many programs evaluate first and then save. At a rung, the signal would end such a
            // program before the save.
            if requested.is_some() || self.running.reports.is_at_rung() {
                let _ = File::create(&self.running.folder.stop);
            }

            if sigterm::is_received() {
                self.running.interrupt();
            }

            if let Some(save) = requested.or(self.running.is_past_rung().then_some(true)) {
                let stop = stop.get_or_insert_with(|| self.begin_stop(save));
                stop.save &= save;
                if !self.running.saver.is_known_to_save() {
                    stop.await_middle_of_epoch(self.running.saver.lag());
                }

                match stop.decide(&self.facts(stop)) {
                    ShutdownAction::Wait => {}
                    // For programs that do not check whether the file exists.
                    ShutdownAction::Terminate => {
                        self.running.interrupt();
                        shells = self.running.child.program().and_then(|program| {
                            SuspendedShells::terminate(program, self.running.clients.has_terminal())
                        });
                        if shells.is_none() {
                            self.running.child.signal(Signal::SIGTERM);
                        }
                    }
                    ShutdownAction::Kill { after } => {
                        eprintln!("it did not end within {} s and is killed", after.as_secs());
                        self.running.child.signal(Signal::SIGKILL);
                    }
                }

                if let Some(is_clean) = shells.as_ref().and_then(SuspendedShells::have_ended_well) {
                    stop.have_commands_ended_well = is_clean;
                    shells = None;
                }

                self.trial.report_progress();
            }

            let child = &self.running.child;
            child.wait(self.trial, READ_INTERVAL, stop.is_some());
        }

        stop
    }

    /// Returns whether somebody else has stopped the container. That counts as an order to end, or
    /// a program that then saves and exits would be complete.
    fn note_container_stop(&mut self) -> bool {
        let is_stopped = self.running.child.is_stopped();
        if is_stopped {
            self.trial.inbox.push(ExecutorOrder::End { save: true });
        }
        if self.running.child.is_signalled() {
            self.running.interrupt();
        }
        is_stopped
    }

    fn begin_stop(&mut self, save: bool) -> ProgramShutdown {
        let now = Instant::now();
        let mut stop = ProgramShutdown::new(save, now);
        if !save || self.running.is_past_rung() {
            return stop;
        }
        let mut awaited = self.running.saver.begin_last_save();
        // The first process may have reached `stop_at`, and need the other processes for the
        // checkpoint.
        // With `checkpoint.files`, the first worker sees all parts, and the other workers follow
        // its lead. A longer wait would only let the other workers save later epochs alone.
        let follows =
            self.running.team.is_some() && !self.running.program.checkpoint_files.is_empty();
        if !self.trial.is_reporter() && !follows && self.trial.spec.objective.stop_at.is_some() {
            awaited = Some(ValueToSave {
                step: 0,
                epoch: self.running.reports.current_position().epoch,
                save_by: now + MEMBER_SAVE_BEGIN,
            });
        }
        stop.await_checkpoint(awaited, self.running.saver.lag());
        stop
    }

    fn facts(&mut self, stop: &ProgramShutdown) -> ProgramObservation {
        let CheckpointActivity {
            is_pending,
            is_in_background,
            last_write,
        } = self.running.saver.checkpoint_activity();
        let is_pending = is_pending || (is_in_background && self.running.is_past_rung());
        let needs_scan = stop.save && (is_pending || stop.depends_on_writing());
        ProgramObservation {
            last_write: needs_scan
                .then(|| self.write_detector.last_write().max(last_write))
                .flatten(),
            now: Instant::now(),
            epoch: self.running.reports.current_position().epoch,
            // The checkpoint of a rung may take longer than the next epoch.
            has_saved: if self.running.is_past_rung() {
                self.running.saver.is_saved_at_rung() || !is_in_background
            } else {
                stop.has_checkpoint(self.running.saver.lag())
            },
            is_pending,
            save_delay: self.running.saver.lag().delay,
            follows_first: self
                .running
                .team
                .as_ref()
                .is_some_and(TeamMembership::follows_first),
            has_outside_signal: self.has_outside_signal(),
        }
    }

    /// Whether the program has probably had SIGTERM from somebody else. A container is not in the
    /// control group of this process.
    fn has_outside_signal(&self) -> bool {
        (sigterm::is_received() && !self.running.is_detached) || self.running.child.is_signalled()
    }

    /// A signal may end a launcher or a shell before its command, which may still be saving.
    fn wait_for_children(&mut self, stop: &mut ProgramShutdown, status: &io::Result<ExitStatus>) {
        if stop.may_signal(Instant::now(), self.has_outside_signal()) {
            tree::signal_topmost(&self.running.child.remaining_processes(), Signal::SIGTERM);
        }
        let is_by_signal = status.as_ref().is_ok_and(|status| status.code().is_none());
        while !self.running.child.remaining_processes().is_empty() {
            let may_save = stop.save && is_by_signal && self.trial.requested_end() != Some(false);
            if stop.expire(&self.facts(stop), may_save) {
                return;
            }
            tree::reap();
            self.trial.report_progress();
            std::thread::sleep(CHILDREN_INTERVAL);
        }
    }

    /// Reports the last values, and writes the last checkpoints. All processes of the program must
    /// have ended.
    fn store_the_rest(&mut self, status: &io::Result<ExitStatus>, stop: Option<&ProgramShutdown>) {
        if sigterm::is_received() {
            self.running.interrupt();
        }

        let code = status.as_ref().ok().and_then(ExitStatus::code);
        let is_signalled = sigterm::is_received() || stop.is_some_and(|stop| stop.is_signalled);
        let exit = match code {
            Some(0) => ProgramExitKind::Clean,
            _ if !is_signalled || stop.is_some_and(|stop| stop.is_expired) => {
                ProgramExitKind::Failed
            }
            // The usual exit code of a handler that has done its work.
            Some(code) if code == 128 + libc::SIGTERM => ProgramExitKind::Clean,
            _ if stop.is_some_and(|stop| stop.have_commands_ended_well) => ProgramExitKind::Clean,
            _ => ProgramExitKind::AfterSignal,
        };

        // For example, the agent has killed the program at `limits.no_progress`.
        if code != Some(0) && !self.running.is_past_rung() {
            self.running.reports.evaluations.interrupt();
        }

        if code == Some(0) && !is_signalled {
            self.running.saver.trust_values();
        }

        // The last lines may contain metrics.
        self.running.read_metrics(true);
        if let Some(team) = &self.running.team {
            team.end_program(code == Some(0), stop.is_some());
        }

        // The programs of the other workers may run for hours, or until this worker is lost.
        while self
            .running
            .team
            .as_ref()
            .is_some_and(TeamMembership::awaits_programs)
        {
            self.running.save_watched(None);
            self.trial.report_progress();
            std::thread::sleep(CHECK_INTERVAL);
        }

        self.running.save_watched(Some(exit));
        // After any other end, the weights since the last checkpoint are lost.
        if code == Some(0) && stop.is_none() {
            self.running.saver.report_current_count();
        }
        let last_step = self.running.saver.lag().last_counted_step();
        self.running.reports.report_values(last_step);
        self.misses_worker = self.running.saver.finish();
        if let Some(team) = self.running.team.take() {
            self.misses_worker |= team.leave(self.trial);
        }
    }
}
