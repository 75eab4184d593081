//! What workers find out about the program of a sweep: warnings for the sweep's users, and how the
//! program numbers its epochs.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Sweep, Trial};
use crate::id::AttemptId;
use crate::messages::order::FirstEpoch;
use crate::model::checkpoint::Checkpoint;

/// Maximum number of warnings for each sweep.
const WARNINGS_MAX: usize = 32;
/// Maximum number of trials that a warning lists.
const TRIALS_MAX: usize = 10;
/// The topic of the warning that a program's epoch 0 was an evaluation before any training. After
/// this warning, later trials use the program's epoch numbers unchanged.
pub const UNTRAINED_EPOCH: &str = "untrained-epoch";
/// The topics of the warnings that a program has different training rows or weights after a
/// restart, or on another worker.
const NOT_EXACT: [&str; 2] = ["rows-differ", "weights-differ"];
/// The topics of the warnings that a setting has no effect on any trial, and on the listed trials.
const IGNORED_BY_PROGRAM: [&str; 3] = ["unused-parameter", "ignored-setting", "separate-models"];
const IGNORED_BY_TRIAL: [&str; 3] = ["learning-rate", "no-step", "virtual-shards"];
/// With this topic, a hand-written burn loop says that it has restored only the variables that it
/// names. Most such loops are right, so the sweep gets no warning.
pub const UNCHECKED_STATE: &str = "unchecked-state";

/// A sign that the results of a sweep are not what its user wants.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Warning {
    /// A short name for the kind of warning. A sweep has at most one warning for each topic.
    pub topic: String,
    /// The message, as the first trial reported it.
    pub text: String,
    /// The numbers of the first trials that reported this warning.
    pub trials: Vec<u32>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ProgramDiagnostics {
    warnings: Vec<Warning>,
    /// The trials whose programs number their epochs from 0. This is recorded because the reports
    /// of a restarted program no longer reveal where its numbering began.
    from_zero: BTreeSet<u32>,
}

impl ProgramDiagnostics {
    pub(in crate::cluster) fn add_warning(&mut self, number: u32, topic: String, text: String) {
        let warnings = &mut self.warnings;
        if let Some(existing) = warnings.iter_mut().find(|existing| existing.topic == topic) {
            if existing.trials.len() < TRIALS_MAX && !existing.trials.contains(&number) {
                existing.trials.push(number);
            }
        } else if warnings.len() < WARNINGS_MAX {
            warnings.push(Warning {
                topic,
                text,
                trials: vec![number],
            });
        }
    }

    /// Forgets one warning of a trial, because the warning is outdated.
    pub(in crate::cluster) fn withdraw_warning(&mut self, number: u32, topic: &str) {
        self.warnings.retain_mut(|warning| {
            if warning.topic == topic {
                warning.trials.retain(|other| *other != number);
            }
            warning.topic != topic || !warning.trials.is_empty()
        });
    }

    /// Forgets the warnings of trials that run again with a corrected program.
    pub(in crate::cluster) fn forget_warnings(&mut self, is_retried: impl Fn(u32) -> bool) {
        self.warnings.retain_mut(|warning| {
            warning.trials.retain(|number| !is_retried(*number));
            !warning.trials.is_empty()
        });
    }
}

impl Sweep {
    /// The warnings of the sweep, oldest first.
    pub fn warnings(&self) -> &[Warning] {
        &self.diagnostics.warnings
    }

    /// The warnings that a trial has trained with other settings than it was given.
    pub fn caveats(&self, number: u32) -> impl Iterator<Item = &Warning> {
        self.warnings().iter().filter(move |warning| {
            let topic = warning.topic.as_str();
            IGNORED_BY_PROGRAM.contains(&topic)
                || (IGNORED_BY_TRIAL.contains(&topic) && warning.trials.contains(&number))
        })
    }

    /// Whether a trial's weights come from a hand-written burn loop that has restarted.
    pub fn has_restarted_loop(&self, trial: &Trial) -> bool {
        // A later attempt may have begun from nothing.
        let has_continued = trial.history.last().is_some_and(|last| last.from_step > 0);
        has_continued && self.restarted_loops.contains(&trial.number)
    }

    /// Whether the next attempt of a trial numbers its epochs from 0 or from 1, if that is known.
    pub fn first_epoch(&self, trial: &Trial) -> FirstEpoch {
        let ProgramDiagnostics {
            warnings,
            from_zero,
        } = &self.diagnostics;
        if self.spec.program.is_none() {
            return FirstEpoch::One;
        }

        // A checkpoint from before the first report does not reveal how the program numbers its
        // epochs.
        let is_trained =
            |checkpoint: &&Checkpoint| checkpoint.epoch > 0 || checkpoint.value.is_some();
        if let Some(checkpoint) = trial.last_checkpoint().filter(is_trained) {
            let saving_trial = parent_at(trial, checkpoint.step).unwrap_or(trial.number);
            return if from_zero.contains(&saving_trial) {
                FirstEpoch::Zero
            } else {
                FirstEpoch::One
            };
        }

        // Trials must be comparable. If earlier trials used the program's epoch numbers unchanged
        // (`FirstEpoch::One`), this trial does so too. Up to version 0.2.0, all trials did that.
        let has_values = || self.best.is_some() || self.live().any(|t| !t.observations.is_empty());
        let is_epoch_zero_untrained = warnings
            .iter()
            .any(|warning| warning.topic == UNTRAINED_EPOCH);
        if is_epoch_zero_untrained || (from_zero.is_empty() && has_values()) {
            FirstEpoch::One
        } else {
            FirstEpoch::Unknown
        }
    }

    /// The parameters in which a fork differs from its parent. Empty once the fork no longer starts
    /// from the parent's checkpoint.
    pub(crate) fn changed_parameters(&self, trial: &Trial) -> Vec<String> {
        let parent = trial
            .last_checkpoint()
            .and_then(|checkpoint| self.trial(parent_at(trial, checkpoint.step)?));
        let Some(parent) = parent else {
            return Vec::new();
        };
        let changed = trial.parameters.iter().filter(|(name, value)| {
            let old = parent.parameters.get(*name);
            !old.is_some_and(|old| old.is_same(value))
        });
        changed.map(|(name, _)| name.clone()).collect()
    }
}

/// The parent of a trial, if the trial's checkpoint at `step` comes from that parent.
fn parent_at(trial: &Trial, step: u64) -> Option<u32> {
    let (parent, fork_step) = trial.parent?;
    (fork_step == step).then_some(parent)
}

impl Cluster {
    /// Records a warning from the latest attempt of a trial, even if that attempt has just ended
    /// because another member failed.
    pub(in crate::cluster) fn add_warning(&mut self, id: AttemptId, topic: String, text: String) {
        let latest = self.trial(id.trial).map(|trial| trial.attempt);
        let is_latest = latest == Some(id.attempt.without_member());
        let Ok(sweep) = self.sweep_mut(id.trial.sweep) else {
            return;
        };
        if !is_latest {
            return;
        }

        if topic == UNCHECKED_STATE {
            sweep.restarted_loops.insert(id.trial.number);
            return;
        }
        if NOT_EXACT.contains(&topic.as_str())
            && let Ok(trial) = sweep.live_mut(id.trial.number)
        {
            trial.exact = false;
        }
        sweep.diagnostics.add_warning(id.trial.number, topic, text);
    }

    pub(in crate::cluster) fn record_first_epoch(&mut self, id: AttemptId, counts_from_zero: bool) {
        if self.current(id).is_some()
            && let Ok(sweep) = self.sweep_mut(id.trial.sweep)
        {
            if counts_from_zero {
                sweep.diagnostics.from_zero.insert(id.trial.number);
            } else {
                sweep.diagnostics.from_zero.remove(&id.trial.number);
            }
        }
    }
}
