//! Notices what goes wrong when a script with `checkpoint.files` continues from a checkpoint.

use std::path::Path;

use bonfire_domain::fault::{AttemptEnd, BEFORE_TRAINING, Failure, failed};
use bonfire_runtime::protocol::spool::note_checkpoint;

use super::Run;
use super::report::advice;
use super::report::hook::Hook;
use super::start::RESUME;

impl Run<'_> {
    fn hook(&self) -> Option<&Hook> {
        self.started.watched.as_ref()?.hook()
    }

    /// Adds to the reason for which a program has failed.
    pub(super) fn explain_restart(&self, detail: &mut String, output: &[String]) {
        let restored = self.started.variables.0.get(RESUME).map(Path::new);
        let Some(restored) = restored.filter(|_| {
            self.trial.begin.resume.is_some() && !self.program.checkpoint_files.is_empty()
        }) else {
            return;
        };
        let work = &self.started.folder.work;
        let missing = advice::missing_file(output).map(|path| work.join(path));
        // A file that the checkpoint itself lacks needs no further pattern.
        let missing = missing.filter(|path| !path.starts_with(restored));
        let real = work.canonicalize().unwrap_or_else(|_| work.clone());
        if let Some(path) = missing {
            if let Ok(name) = path.strip_prefix(work).or_else(|_| path.strip_prefix(real)) {
                let hint = format!(
                    "; if an earlier start has written that file, add {:?} to checkpoint.files",
                    name.display().to_string()
                );
                detail.insert_str(detail.find('\n').unwrap_or(detail.len()), &hint);
            }
            return;
        }
        let has_trained = self.checkpoints > 0
            || !self.reported.last_values.is_empty()
            || self.hook().is_some_and(Hook::has_stepped_or_written);
        // Further members see no values, and other errors say what their cause is.
        let has_other_cause = ["out of memory", "ModuleNotFoundError"]
            .iter()
            .any(|cause| detail.contains(cause));
        if self.trial.is_reporter() && !has_trained && !has_other_cause {
            detail.insert_str(0, BEFORE_TRAINING);
            // The coordinator may remove the checkpoint, so its files are kept as artifacts.
            note_checkpoint(&self.trial.begin.spool, restored);
        }
    }

    /// The failure of a program that saves into the working directory of an earlier start, where nobody looks.
    pub(super) fn check_folder(&mut self) -> Option<AttemptEnd> {
        let (is_checkpoint, path) = self.hook()?.stray()?;
        let text = format!(
            "the script writes to {path}, in the working directory of an earlier start, and such files are not stored. It probably has \
             that folder from its checkpoint: let it use relative paths"
        );
        if !is_checkpoint {
            self.warn("earlier-folder", &text);
        }
        is_checkpoint.then(|| failed(Failure::Unusable, text))
    }
}
