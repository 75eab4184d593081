//! Chooses the files that a sweep hands over to a step: the files of the best trial, or of all
//! trials if the sweep has no objective. No data is copied.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::input_request::InputRequest;
use super::lineage::ResultAttempts;
use crate::cluster::{Cluster, Outcome, StoredSet, Sweep, Trial, TrialState};
use crate::id::{Attempt, Digest, SweepId};
use crate::model::checkpoint::Checkpoint;
use crate::model::outputs::FileSet;
use crate::search::{Assignment, Value};
use crate::spec::{INPUT_TRIAL, INPUTS, InputSource, TrialValue, parameters_json, value_from_json};

/// The folder of an input with the checkpoint, and the file with the parameters.
pub(super) const CHECKPOINT: &str = "checkpoint";
pub(super) const PARAMETERS: &str = "parameters.json";

/// The warnings about an input, as topics and texts.
pub type InputWarnings = Vec<(String, String)>;

/// An entry of `inputs`, as resolved when the step became ready.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Input {
    /// The name of a sweep, of a trial, or of a checkpoint.
    pub origin: String,
    /// The part of the step's input folder that the user has selected: the input's name, perhaps
    /// followed by a path. Files outside it are left out. See [`InputSource::place`].
    pub place: String,
    /// Whether `origin` is the checkpoint of a built-in model, which the hand-over job exports.
    pub is_exported: bool,
    pub trials: Vec<TrialFiles>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrialFiles {
    /// The prefix of the file names, such as `rows/3/`.
    pub prefix: String,
    /// A later file replaces an earlier file with the same name.
    pub outputs: Vec<FileSet>,
    pub checkpoint: Option<Checkpoint>,
    /// The trial's parameters as JSON, if the trial belongs to a search.
    pub parameters: Option<String>,
}

impl Input {
    pub(in crate::cluster) fn digests(&self) -> Vec<Digest> {
        let outputs = self
            .trials
            .iter()
            .flat_map(|trial| &trial.outputs)
            .flat_map(FileSet::blobs);
        let checkpoints = self
            .trials
            .iter()
            .flat_map(|trial| &trial.checkpoint)
            .flat_map(Checkpoint::blobs);
        outputs
            .chain(checkpoints.copied())
            .map(|blob| blob.digest)
            .collect()
    }

    /// The name of the input's trial, and that trial's parameters. Empty for an array.
    fn values(&self) -> Assignment {
        let trial = self.origin.split('@').next().unwrap_or_default();
        if !trial.contains('/') {
            return Assignment::new();
        }
        let json = self
            .trials
            .first()
            .and_then(|trial| trial.parameters.as_deref());
        let parameters: BTreeMap<String, serde_json::Value> = json
            .and_then(|json| serde_json::from_str(json).ok())
            .unwrap_or_default();

        let mut values =
            Assignment::from([(INPUT_TRIAL.to_owned(), Value::Text(trial.to_owned()))]);
        for (name, json) in parameters {
            values.extend(value_from_json(&json).map(|value| (name, value)));
        }
        values
    }

    /// Describes the input by its origin and a digest of the content that the origin handed over.
    pub fn describe(&self) -> String {
        let mut content: Vec<u8> = self.digests().iter().flat_map(|digest| digest.0).collect();
        content.extend(
            self.trials
                .iter()
                .flat_map(|trial| &trial.parameters)
                .flat_map(|json| json.bytes()),
        );
        let path = self
            .place
            .split_once('/')
            .map(|(_, path)| format!("{path} of "))
            .unwrap_or_default();
        format!("{path}{} ({})", self.origin, Digest::of(&content).short())
    }
}

impl Sweep {
    /// The values of the step's inputs, by placeholder, such as `inputs.winner.lr`.
    pub fn input_values(&self) -> Assignment {
        let mut all = Assignment::new();
        for (input_name, input) in self.inputs() {
            for (name, value) in input.values() {
                all.insert(format!("{INPUTS}{input_name}.{name}"), value);
            }
        }
        all
    }

    fn trials_to_hand_over(&self) -> std::ops::Range<u32> {
        match self.best_trial() {
            _ if !self.spec.has_objective() => 0..self.next,
            Some((_, best)) => best..best + 1,
            None => 0..0,
        }
    }

    /// Whether a trial's parameters are still in the search space, which an edit may have narrowed.
    fn is_in_space(&self, trial: &Trial) -> bool {
        self.spec
            .search
            .iter()
            .all(|search| search.space.contains(&trial.parameters))
    }

    fn checkpoint_to_hand_over<'a>(&self, trial: &'a Trial) -> Option<&'a Checkpoint> {
        let step = self.standing(trial).checkpoint?;
        trial
            .checkpoints
            .iter()
            .find(|checkpoint| checkpoint.step == step && checkpoint.manifest.is_some())
    }

    pub(in crate::cluster) fn hands_over_checkpoint(&self, number: u32, step: u64) -> bool {
        let handed_over_step = || {
            Some(
                self.checkpoint_to_hand_over(self.trial(number)?.as_ref())?
                    .step,
            )
        };
        self.trials_to_hand_over().contains(&number) && handed_over_step() == Some(step)
    }

    /// A warning about the files of a trial, for the user of a downstream step.
    fn warning_about(&self, trial: &Trial) -> Option<&'static str> {
        let is_mean = self.spec.objective.trial_value() == TrialValue::Mean
            || self.spec.is_mean_over_instances();
        let has_saved_value = self
            .checkpoint_to_hand_over(trial)
            .and_then(|checkpoint| checkpoint.value)
            == self.standing(trial).value;
        let has_keep = self
            .spec
            .program
            .iter()
            .any(|program| program.keep.is_some());

        let warning = if self.spec.has_objective()
            && !is_mean
            && !trial.checkpoints.is_empty()
            && !has_saved_value
        {
            "that trial has no checkpoint of its best evaluation"
        } else if trial.state == TrialState::Failed {
            "that trial has the best value, but has failed afterwards"
        } else if !self.is_in_space(trial) {
            "that trial has the best value, but its parameters are no longer in the search"
        } else if self.spec.runs_in_place() && has_keep && self.spec.step.file.is_none() {
            "that trial ran in place, and has stored only those matches of keep that it has changed"
        } else {
            return None;
        };
        Some(warning)
    }
}

impl Cluster {
    /// Resolves a step's inputs from its predecessors. Also adds a warning to the step for each
    /// input that may not be what the user expects.
    ///
    /// # Errors
    /// Returns the reason why the step must keep waiting.
    pub(in crate::cluster) fn inputs_from_predecessors(
        &self,
        step: &mut Sweep,
    ) -> Result<BTreeMap<String, Input>, String> {
        let mut inputs = BTreeMap::new();
        for source in step.spec.step.sources() {
            let sweep = self
                .sweep_by_name(source.sweep)
                .ok_or_else(|| format!("{} was deleted", source.sweep))?;
            let (input, warnings) = self.input_from(sweep, InputRequest::of(&step.spec, source))?;
            for (topic, text) in warnings {
                step.diagnostics.add_warning(0, topic, text);
            }
            inputs.insert(source.name.to_owned(), input);
        }

        Ok(inputs)
    }

    /// What a completed sweep hands over now.
    ///
    /// # Errors
    /// Says which files are missing, and how to go on.
    pub fn input_from(
        &self,
        sweep: &Sweep,
        request: InputRequest<'_>,
    ) -> Result<(Input, InputWarnings), String> {
        let source = InputSource {
            name: request.name,
            sweep: &sweep.name,
            path: request.path,
        };
        let key = source.key();
        let mut input = Input {
            origin: sweep.name.clone(),
            place: source.place(),
            is_exported: sweep.spec.task.is_some(),
            trials: Vec::new(),
        };
        let mut warnings = Vec::new();

        let handed_over_numbers = sweep.trials_to_hand_over();
        let is_handed_over = |trial: &Trial| {
            handed_over_numbers.contains(&trial.number)
                && (sweep.spec.has_objective() || sweep.is_in_space(trial))
        };
        for trial in sweep.trials().iter().filter(|trial| is_handed_over(trial)) {
            for (index, gap) in sweep.gaps(trial, request).into_iter().enumerate() {
                let problem = gap.problem;
                match gap.remedy {
                    Some(remedy) if self.checks_inputs => {
                        return Err(format!("{key} is incomplete: {problem}; {remedy}"));
                    }
                    _ => warnings.push((
                        format!("{key}.gap-{index}"),
                        format!("{key} may be incomplete: {problem}"),
                    )),
                }
            }

            self.add_trial_files(&mut input, source, sweep, trial)?;
            if let Some(warning) = sweep.warning_about(trial) {
                let label = sweep.label_of(trial.number);
                warnings.push((key.clone(), format!("{key} comes from {label}: {warning}")));
            }
        }

        Ok((input, warnings))
    }

    /// See [`Command::CheckInputs`](crate::messages::command::Command::CheckInputs).
    pub fn checks_inputs(&self) -> bool {
        self.checks_inputs
    }

    pub(in crate::cluster) fn warn_of_inputs(
        &mut self,
        id: SweepId,
        warnings: InputWarnings,
    ) -> Outcome {
        let sweep = self.sweep_mut(id)?;
        for (topic, text) in warnings {
            sweep.diagnostics.add_warning(0, topic, text);
        }
        Ok(vec![])
    }

    fn add_trial_files(
        &self,
        input: &mut Input,
        source: InputSource<'_>,
        sweep: &Sweep,
        trial: &Trial,
    ) -> Result<(), String> {
        let label = sweep.label_of(trial.number);
        let checkpoint = sweep.checkpoint_to_hand_over(trial);
        if input.is_exported && checkpoint.is_none() {
            return Err(format!("{label} has no checkpoint"));
        }

        let mut prefix = format!("{}/", source.name);
        if sweep.is_array() {
            prefix += &format!("{}/", trial.number);
        } else {
            input.origin = checkpoint.map_or(label.clone(), |checkpoint| {
                format!("{label}@{}", checkpoint.step)
            });
        }

        let parameters = serde_json::to_string(&parameters_json(&trial.parameters)).ok();
        input.trials.push(TrialFiles {
            prefix,
            outputs: self.final_outputs(sweep, trial)?,
            checkpoint: if input.is_exported {
                None
            } else {
                checkpoint.cloned()
            },
            parameters: if sweep.spec.search.is_some() {
                parameters
            } else {
                None
            },
        });
        Ok(())
    }

    /// The step's inputs, plus the models that the hand-over job exported. The job wrote each model
    /// into a folder named after the model's input.
    pub(in crate::cluster) fn inputs_with_exports(
        &self,
        step: &Sweep,
        job: SweepId,
    ) -> Result<BTreeMap<String, Input>, String> {
        let (job, trial) = self
            .sweep(job)
            .and_then(|job| Some((job, job.trial(0)?)))
            .ok_or("the job for its inputs has not run")?;
        let mut inputs = step.inputs().clone();
        for input in inputs.values_mut().filter(|input| input.is_exported) {
            input.trials.push(TrialFiles {
                prefix: String::new(),
                outputs: self.final_outputs(job, &trial)?,
                checkpoint: None,
                parameters: None,
            });
        }
        Ok(inputs)
    }

    /// The outputs of the attempts on which a trial's result builds, oldest first.
    fn final_outputs(&self, sweep: &Sweep, trial: &Trial) -> Result<Vec<FileSet>, String> {
        let last_fresh_start = trial.history.iter().rfind(|record| record.from_step == 0);
        let mut sets: Vec<&StoredSet> = sweep.outputs(trial.number).iter().collect();
        let first = if self.checks_inputs {
            let attempts = ResultAttempts::of(sweep, trial);
            sets.retain(|set| attempts.contains(set.attempt.without_member()));
            // The files of a lost attempt may arrive after those of the next attempt.
            sets.sort_by_key(|set| set.attempt.without_member());
            attempts.first()
        } else {
            let first =
                last_fresh_start.map_or(Attempt::NONE, |record| record.attempt.without_member());
            sets.retain(|set| !set.is_late && set.attempt.without_member() >= first);
            first
        };
        if let Some(note) = sweep.left_on_worker(trial.number, first) {
            return Err(format!(
                "outputs of {} are not stored: {note}",
                sweep.label_of(trial.number)
            ));
        }

        // Workers before version 0.4.0 attach their outputs to the trial as artifacts.
        let attached = self
            .library
            .artifacts(sweep.id_of(trial.number))
            .into_iter()
            .flatten()
            .filter(|(_, file)| last_fresh_start.is_none_or(|record| record.started <= file.added));
        let attached = FileSet {
            entries: attached
                .map(|(name, file)| (name.clone(), file.blob))
                .collect(),
            packed: None,
        };

        Ok(sets
            .into_iter()
            .map(|set| set.files.clone())
            .chain([attached])
            .collect())
    }
}
