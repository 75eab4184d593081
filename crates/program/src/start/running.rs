//! A program that has started: the processes, what the start has prepared, and the parts that read
//! reports and save checkpoints.

use std::path::Path;
use std::time::Duration;

use bonfire_domain::spec::Program;
use bonfire_launch::ports::PortClaim;
use bonfire_launch::secrets::redact;
use bonfire_launch::variables::Variables;
use bonfire_runtime::executor::trial::Trial;

use super::child::ChildProcess;
use super::environment::SetupEnvironment;
use super::{RESUME, group};
use crate::affinity::ClaimedCores;
use crate::attach::{AttachTarget, AttachedClients};
use crate::folder::AttemptFolder;
use crate::here::{self, InitialFiles};
use crate::report::hook::now;
use crate::report::metrics::MetricsLine;
use crate::report::reader::ReportReader;
use crate::save::saver::CheckpointSaver;
use crate::save::watch::ProgramExitKind;
use crate::step_files::StepFiles;
use crate::team::TeamMembership;

/// Holds all that the executor needs while a program runs. Each part owns its state, and no part
/// knows this type.
pub struct RunningProgram<'a> {
    pub trial: &'a Trial<'a>,
    pub program: &'a Program,
    /// Whether Docker or Podman has started the program, so that the program's processes are not
    /// descendants of the executor.
    pub is_detached: bool,
    pub folder: AttemptFolder,
    pub(super) variables: Variables,
    /// Texts that must not be shown.
    pub(super) secrets: Vec<String>,
    pub child: ChildProcess,
    pub reports: ReportReader<'a>,
    pub saver: CheckpointSaver<'a>,
    /// Set if the members share a working directory, or save what `checkpoint.files` names.
    pub team: Option<TeamMembership>,
    /// Keeps the environment of the program from being deleted.
    pub(super) _environment: Option<SetupEnvironment>,
    pub(super) cores: ClaimedCores,
    pub clients: AttachedClients,
    /// With `workdir: here`: the files that existed before the start.
    pub(super) initial_files: InitialFiles,
    pub step_files: Option<StepFiles>,
    pub(super) _ports: Vec<PortClaim>,
}

impl RunningProgram<'_> {
    /// Reads new lines, reports their metrics, and saves the checkpoints that the lines hand in.
    pub fn read_metrics(&mut self, has_ended: bool) {
        let began = now();
        let lines = self.reports.read_lines(has_ended);
        let has_lines = !lines.is_empty();
        if has_lines {
            self.clients.activity.note();
        }
        for line in lines {
            match line {
                Ok(line) => self.handle_line(line),
                Err(problem) => self.reports.skip_invalid_line(&problem),
            }
        }
        let read_until = if has_ended {
            Duration::MAX
        } else {
            self.reports.read_until(began)
        };
        self.saver.set_read(read_until);
        let last_step = self.saver.lag().last_counted_step();
        self.reports.finish_read(has_lines, has_ended, last_step);
    }

    fn handle_line(&mut self, line: MetricsLine) {
        self.saver.watch_note(line.note.as_ref());
        let Some(as_written) = self.reports.check_line(line) else {
            return;
        };
        if self.reports.begins_training(&as_written) {
            self.saver.begin_training(&as_written);
        }
        let mut corrected = as_written.clone();
        if let Some(value) = self.reports.add_line(&mut corrected) {
            self.saver.add_value(value, self.reports.is_at_rung());
            self.saver.count_evaluation(&as_written, value.value);
        }
        self.saver.save_reported(&corrected, &mut self.reports);
        self.saver.watch_line(&as_written, &mut self.reports);
    }

    /// See [`CheckpointSaver::save_watched`].
    pub fn save_watched(&mut self, exit: Option<ProgramExitKind>) {
        self.saver.save_watched(exit, &mut self.reports);
    }

    /// Whether the program has nothing more to do for its rung: the program has saved there, or has
    /// trained on.
    pub fn is_past_rung(&self) -> bool {
        self.saver.is_saved_at_rung() || self.reports.is_after_rung()
    }

    /// Must be called regularly while the program runs.
    pub fn serve_clients(&mut self) {
        self.clients.serve(&AttachTarget {
            trial: self.trial,
            is_in_container: self.program.image.is_some(),
            variables: &self.variables,
            work_folder: &self.folder.work,
            cores: &self.cores,
            processes: &|| self.child.remaining_processes(),
        });
    }

    /// Must be called when the program gets SIGTERM, from the executor or from outside.
    pub fn interrupt(&mut self) {
        self.saver.note_signal();
        self.team.iter().for_each(TeamMembership::announce_signal);
        // At a rung, the signal only comes after the evaluation.
        if self.trial.requested_end().is_some() {
            self.reports.evaluations.interrupt();
        }
    }

    /// See [`here::collect_outputs`].
    pub fn collect_outputs(&self) {
        here::collect_outputs(
            self.trial,
            self.program.keep.as_deref(),
            &self.folder,
            &self.initial_files,
        );
    }

    pub fn has_variable(&self, name: &str) -> bool {
        self.variables.0.contains_key(name)
    }

    /// The path of the checkpoint from which the program continues.
    pub fn restored_path(&self) -> Option<&Path> {
        self.trial.begin.resume.as_ref()?;
        self.variables.0.get(RESUME).map(Path::new)
    }

    /// The error that PyTorch has recorded for a failed process, without secrets.
    pub fn recorded_error(&self) -> Option<String> {
        let error = group::recorded_error(&self.folder.error)?;
        Some(redact(&error, &self.secrets))
    }
}
