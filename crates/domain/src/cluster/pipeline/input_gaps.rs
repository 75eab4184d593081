//! Finds the files that an input lacks, as far as the replicated state can tell. `input_folder`
//! finds the gaps that only show in the names of packed files.

use super::input_request::InputRequest;
use super::inputs::CHECKPOINT;
use super::lineage::ResultAttempts;
use crate::cluster::{Sweep, Trial};
use crate::model::fault::{AttemptEnd, LostCause};
use crate::model::outputs::{UNCOPIED_OUTPUTS, is_within};

/// Files that a trial should hand over, but that the fleet does not have.
pub(super) struct Gap {
    /// Which files, and why.
    pub problem: String,
    /// How to go on. `None` if the step may not need the files, and only gets a warning.
    pub remedy: Option<String>,
}

impl Sweep {
    pub(super) fn gaps(&self, trial: &Trial, request: InputRequest<'_>) -> Vec<Gap> {
        let Some(path) = self.path_in_trial(trial.number, request.path) else {
            return Vec::new();
        };
        let request = InputRequest { path, ..request };

        let mut gaps: Vec<Gap> = self.checkpoint_gap(trial, request).into_iter().collect();
        if self.spec.program.is_none() {
            return gaps;
        }

        let attempts = ResultAttempts::of(self, trial);
        let mut output_gaps = self.undelivered_attempts(trial, &attempts);
        output_gaps.extend(self.uncopied_outputs(trial));
        output_gaps.extend(self.deleted_output_gaps(trial, request));
        output_gaps.extend(self.outputs_of_parent(trial));

        let has_checkpoint = !trial.checkpoints.is_empty();
        if has_checkpoint && is_within(request.path, CHECKPOINT) {
            return gaps;
        }

        // An input that names a stored file has that file, whatever else is missing.
        let names_stored_file = self
            .outputs(trial.number)
            .iter()
            .filter(|set| set.attempt == trial.attempt)
            .flat_map(|set| &set.files.entries)
            .any(|(name, _)| name == request.path);
        if names_stored_file || (has_checkpoint && request.reads_no_outputs) {
            output_gaps.iter_mut().for_each(|gap| gap.remedy = None);
        }
        gaps.extend(output_gaps);
        gaps
    }

    /// The advice to make the sweep's results anew.
    fn run_again(&self) -> String {
        if self.spec.step.file.is_some() {
            format!("use bonfire run with --resume --rerun {}", self.spec.name)
        } else {
            format!("submit {} and its followers again", self.spec.name)
        }
    }

    fn checkpoint_gap(&self, trial: &Trial, request: InputRequest<'_>) -> Option<Gap> {
        let step = self.deleted_checkpoint(trial.number)?;
        let label = self.label_of(trial.number);
        let is_needed = request.path.is_empty()
            || is_within(request.path, CHECKPOINT)
            || self.spec.task.is_some();
        is_needed.then(|| Gap {
            problem: format!("the checkpoint {label}@{step} was deleted"),
            remedy: Some(self.run_again()),
        })
    }

    /// A worker that has vanished during an attempt stores the attempt's files when it is back.
    fn undelivered_attempts(&self, trial: &Trial, attempts: &ResultAttempts<'_>) -> Vec<Gap> {
        let label = self.label_of(trial.number);
        let mut gaps = Vec::new();
        for record in attempts.continued() {
            // After any other end, the worker has stored the files before it reported the end.
            let has_vanished = matches!(
                record.outcome(),
                Some(AttemptEnd::Lost(
                    LostCause::WorkerGone | LostCause::NotRunning | LostCause::JobEnded
                ))
            );
            let attempt = record.attempt.without_member();
            if has_vanished && !self.has_delivery_of(trial.number, attempt) {
                let worker = &record.worker;
                gaps.push(Gap {
                    problem: format!(
                        "the files that attempt {} of {label} wrote are still on the lost worker {worker}",
                        attempt.0
                    ),
                    remedy: Some(format!(
                        "start that worker with its data folder, and this step starts by itself. Or {}",
                        self.run_again()
                    )),
                });
            }
        }
        gaps
    }

    fn uncopied_outputs(&self, trial: &Trial) -> Option<Gap> {
        let mut warnings = self.warnings().iter();
        let warning = warnings.find(|warning| warning.topic == UNCOPIED_OUTPUTS)?;
        warning.trials.contains(&trial.number).then(|| Gap {
            problem: format!("outputs of {} are {}", self.label_of(trial.number), warning.text),
            remedy: Some(format!(
                "make room on the worker's disk and {}. Or let this step read your folder, with after instead of inputs",
                self.run_again()
            )),
        })
    }

    fn deleted_output_gaps(&self, trial: &Trial, request: InputRequest<'_>) -> Vec<Gap> {
        let label = self.label_of(trial.number);
        let gap = |note: &String| Gap {
            problem: format!("outputs of {label} were {note}"),
            // A note names only its first files, so the others may be in the input too.
            remedy: note.contains(request.path).then(|| self.run_again()),
        };
        self.deleted_outputs(trial.number).iter().map(gap).collect()
    }

    fn outputs_of_parent(&self, trial: &Trial) -> Option<Gap> {
        let (parent, _) = trial.parent?;
        let has_outputs = !self.outputs(parent).is_empty() && !self.spec.runs_in_place();
        has_outputs.then(|| Gap {
            problem: format!(
                "{} has continued a checkpoint of {}, whose outputs are left out",
                self.label_of(trial.number),
                self.label_of(parent)
            ),
            remedy: None,
        })
    }
}
