//! How a trial was trained: its stages, each with the epochs and the parameters that were planned
//! from some step on.
//!
//! Most trials have one stage, which follows from their sweep's spec. A trial gets a record only
//! when a user continues it or forks it, or when it keeps periodic checkpoints. A built-in trial
//! that resumes within an earlier stage goes through its stages again, and so gets the same bits.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster::{Sweep, Trial};
use crate::spec::{Spec, TrainingStage};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct TrainingRecord {
    /// Empty if the stages follow from the spec and from the trial's ancestors.
    pub stages: Vec<TrainingStage>,
    /// The epochs of a fork that has another length than its sweep.
    pub own_epochs: Option<u32>,
    /// The seed of a fork that descends from a repeat of `search.confirm`.
    pub seed: Option<u64>,
    /// The checkpoints that nothing but a user deletes: those with which the trial had completed,
    /// and an imported checkpoint.
    pub pinned_steps: BTreeSet<u64>,
    /// The number of checkpoints since the last checkpoint that `checkpoint.keep.every` keeps.
    pub saves_since_periodic: u32,
    /// The checkpoints that `checkpoint.keep.every` keeps.
    pub periodic_steps: BTreeSet<u64>,
}

/// By trial number. Clones of the state share the records.
pub(crate) type TrainingRecords = BTreeMap<u32, Arc<TrainingRecord>>;

impl Sweep {
    pub(crate) fn training_record(&self, number: u32) -> Option<&TrainingRecord> {
        self.training.get(&number).map(Arc::as_ref)
    }

    pub(in crate::cluster) fn training_record_mut(&mut self, number: u32) -> &mut TrainingRecord {
        Arc::make_mut(self.training.entry(number).or_default())
    }

    /// The trials that users have forked from a trial.
    pub(crate) fn forks_of(&self, parent: u32) -> impl Iterator<Item = u32> {
        let later = self.training.range(parent + 1..).map(|(number, _)| *number);
        later.filter(move |number| {
            let origin = self.trial(*number).and_then(|trial| trial.parent);
            origin.is_some_and(|(origin, _)| origin == parent)
        })
    }

    /// Whether any trial has other stages than the spec gives it.
    pub(crate) fn has_recorded_stages(&self) -> bool {
        self.training
            .values()
            .any(|record| !record.stages.is_empty())
    }

    pub(in crate::cluster) fn stored_stages(&self, number: u32) -> &[TrainingStage] {
        self.training_record(number)
            .map_or(&[], |record| &record.stages)
    }

    /// The epochs of a fork that has another length than its sweep. Neither rungs nor raised limits
    /// apply to such a fork.
    pub(in crate::cluster) fn own_epochs(&self, number: u32) -> Option<u32> {
        self.training_record(number)?.own_epochs
    }

    /// The seed of a trial, if that is not the seed of its sweep.
    pub(in crate::cluster) fn own_seed(&self, number: u32) -> Option<u64> {
        let of_repeat = self.repeat(number).map(|repeat| repeat.seed);
        of_repeat.or_else(|| self.training_record(number)?.seed)
    }

    /// The epochs that are now planned for a trial. `u32::MAX` if its program decides.
    pub(in crate::cluster) fn planned_epochs(&self, trial: &Trial) -> u32 {
        let target = u32::try_from(trial.target_epoch).unwrap_or(u32::MAX);
        if self.spec.has_planned_length() {
            let own_epochs = self.own_epochs(trial.number);
            return target.max(own_epochs.unwrap_or(self.spec.train.epochs));
        }

        // If the sweep has neither planned epochs nor a population, only a user can set a target
        // epoch. A Rust program reads the number of epochs from the spec, so the target must
        // replace that number.
        let is_target_from_user = self.scheduler.kind().population().is_none();
        if is_target_from_user && self.spec.has_settings_for_rust() {
            target
        } else {
            self.spec.train.epochs
        }
    }

    /// The stages of a trial, oldest first. If the trial has not ended, they include the stage with
    /// which it will continue.
    pub fn stages_of(&self, trial: &Trial) -> Vec<TrainingStage> {
        if trial.state.is_terminal() {
            self.past_stages(trial)
        } else {
            self.planned_stages(trial)
        }
    }

    /// Like [`Sweep::spec_of`], but an ended trial has the epochs with which it was last trained.
    /// The sweep's epochs may have been raised since.
    pub fn trained_spec_of(&self, trial: &Trial) -> Cow<'_, Spec> {
        let mut spec = self.spec_of(trial);
        if let Some(last) = self.stored_stages(trial.number).last()
            && trial.state.is_terminal()
            && last.epochs != spec.train.epochs
        {
            spec.to_mut().train.epochs = last.epochs;
        }
        spec
    }

    /// The stages without a change of plan that no attempt has begun yet.
    pub(in crate::cluster) fn past_stages(&self, trial: &Trial) -> Vec<TrainingStage> {
        let mut newest_first = Vec::new();
        let mut end = u64::MAX;
        let mut ancestor = Some(Cow::Borrowed(trial));
        while let Some(trial) = ancestor {
            let stored = self.stored_stages(trial.number);
            if !stored.is_empty() {
                let earlier = stored.iter().filter(|stage| stage.from_step < end);
                newest_first.extend(earlier.rev().cloned());
                break;
            }

            let from_step = trial.parent.map_or(0, |(_, step)| step);
            if from_step < end {
                newest_first.push(self.stage_from(&trial, from_step));
                end = from_step;
            }
            ancestor = trial.parent.and_then(|(number, _)| self.trial(number));
        }

        let mut stages = Vec::new();
        for stage in newest_first.into_iter().rev() {
            continue_with(&mut stages, stage);
        }
        stages
    }

    /// The stages that a trial has once its next attempt has begun.
    pub(in crate::cluster) fn planned_stages(&self, trial: &Trial) -> Vec<TrainingStage> {
        let mut stages = self.past_stages(trial);
        if stages.last().map(|last| last.epochs) != Some(self.planned_epochs(trial)) {
            let from_step = trial.start_checkpoint().map_or(0, |start| start.step);
            continue_with(&mut stages, self.stage_from(trial, from_step));
        }
        stages
    }

    fn stage_from(&self, trial: &Trial, from_step: u64) -> TrainingStage {
        TrainingStage {
            from_step,
            epochs: self.planned_epochs(trial),
            parameters: trial.parameters.clone(),
        }
    }

    /// The stage of a trial's latest attempt and the step at which that stage ends, unless the
    /// attempt is in the last stage. Programs cannot stop at a step, so they always have their last
    /// stage.
    pub(crate) fn earlier_stage(&self, trial: &Trial) -> Option<(&TrainingStage, u64)> {
        if !self.spec.has_own_loop() {
            return None;
        }
        let from_step = trial.history.last()?.from_step;
        let stages = self.stored_stages(trial.number);
        let next = stages
            .iter()
            .position(|stage| stage.from_step > from_step)?;
        Some((&stages[next.checked_sub(1)?], stages[next].from_step))
    }
}

/// Replaces all training from the first step of `next` on by that stage.
pub(in crate::cluster) fn continue_with(stages: &mut Vec<TrainingStage>, next: TrainingStage) {
    stages.retain(|stage| stage.from_step < next.from_step);
    let is_same_plan =
        |last: &TrainingStage| last.epochs == next.epochs && last.parameters == next.parameters;
    if !stages.last().is_some_and(is_same_plan) {
        stages.push(next);
    }
}
