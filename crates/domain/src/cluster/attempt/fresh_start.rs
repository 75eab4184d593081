//! `checkpoint.resume: false`: each attempt of a trial begins from nothing.
//!
//! When an attempt starts, the values of the attempt before are removed, and its checkpoints are
//! set aside. Nothing continues from these checkpoints, and they are never a trial's best. They
//! only stay until a later attempt has come as far, so that a restart that fails or is cancelled
//! does not cost the weights.

use std::collections::BTreeMap;

use crate::cluster::trial::extra_training::ExtraTrainingMarks;
use crate::cluster::{Cluster, Sweep, Trial, TrialState};
use crate::id::TrialId;
use crate::messages::effect::{Effect, Refusal};
use crate::model::checkpoint::Checkpoint;

/// The checkpoints that are set aside, by trial number.
pub(crate) type EarlierCheckpoints = BTreeMap<u32, Vec<Checkpoint>>;

impl Sweep {
    /// The newest checkpoint of a trial, if a restart would continue from that checkpoint.
    pub(crate) fn resumable_checkpoint<'a>(&self, trial: &'a Trial) -> Option<&'a Checkpoint> {
        if self.spec.never_resumes() {
            return None;
        }
        trial.last_checkpoint()
    }

    /// The step from which a restart of a trial would continue.
    pub(crate) fn resumable_step(&self, trial: &Trial) -> u64 {
        let checkpoint = self.resumable_checkpoint(trial);
        checkpoint.map_or(0, |checkpoint| checkpoint.step)
    }

    /// Whether no restart can remove the value of a trial. Only such a value may cost other trials
    /// their files. Users can retry or resume every trial that has not completed.
    pub(in crate::cluster) fn has_lasting_value(&self, trial: &Trial) -> bool {
        let is_inflated = ExtraTrainingMarks::new(self).of(trial).is_some();
        !is_inflated && (!self.spec.never_resumes() || trial.state == TrialState::Completed)
    }

    /// The best trial of a sweep that has ended, if its value lasts.
    pub(in crate::cluster) fn lasting_winner(&self) -> Option<(f64, u32)> {
        if !self.state.is_terminal() {
            return None;
        }
        self.best_trial().filter(|(_, number)| {
            let winner = self.trial(*number);
            winner.is_none_or(|winner| self.has_lasting_value(&winner))
        })
    }

    /// Refuses a request that only makes sense if a trial continues from its checkpoint.
    pub(in crate::cluster) fn check_resumes(&self) -> Result<(), String> {
        if !self.spec.never_resumes() {
            return Ok(());
        }
        Err(format!(
            "{} has checkpoint.resume: false, so its trials cannot continue from their checkpoints: submit a new sweep",
            self.name
        ))
    }

    /// Refuses to train finished trials longer. They would begin again, and lose their results.
    pub(in crate::cluster) fn check_can_train_longer(&self) -> Result<(), Refusal> {
        self.check_resumes()
            .map_err(|problem| Refusal::NotExtended { problem })
    }

    /// The checkpoints of the earlier attempt that has come furthest, oldest first.
    pub fn earlier_checkpoints(&self, number: u32) -> Vec<&Checkpoint> {
        let Some(all) = self.earlier_checkpoints.get(&number) else {
            return Vec::new();
        };
        let furthest = all.iter().max_by_key(|checkpoint| checkpoint.step);
        let attempt = furthest.map(|checkpoint| checkpoint.attempt);
        all.iter()
            .filter(|checkpoint| Some(checkpoint.attempt) == attempt)
            .collect()
    }

    /// Gives a trial the checkpoints of its current attempt back. Must be called when an earlier
    /// attempt has become the current attempt again.
    pub(in crate::cluster) fn take_back_checkpoints(&mut self, number: u32) {
        let Some(attempt) = self.live_trial(number).map(|trial| trial.attempt) else {
            return;
        };
        let own = self.remove_earlier_checkpoints(number, |earlier| earlier.attempt == attempt);
        if let Ok(trial) = self.live_mut(number) {
            trial.checkpoints.extend(own);
        }
    }

    /// The caller must store or release the returned checkpoints.
    pub(in crate::cluster) fn remove_earlier_checkpoints(
        &mut self,
        number: u32,
        is_removed: impl Fn(&Checkpoint) -> bool,
    ) -> Vec<Checkpoint> {
        let all = &mut self.earlier_checkpoints;
        let earlier = all.remove(&number).unwrap_or_default();
        let (removed, kept): (Vec<_>, Vec<_>) = earlier.into_iter().partition(is_removed);
        if !kept.is_empty() {
            all.insert(number, kept);
        }
        removed
    }
}

impl Cluster {
    /// Must be called before an attempt starts. The returned effect makes the leader rebuild the
    /// sampler. The scheduler keeps what it has seen.
    pub(in crate::cluster) fn set_earlier_attempt_aside(&mut self, id: TrialId) -> Option<Effect> {
        let index = self.applied;
        let sweep = self.sweep_mut(id.sweep).ok()?;
        if !sweep.spec.never_resumes() {
            return None;
        }

        let checkpoints = std::mem::take(&mut sweep.live_mut(id.number).ok()?.checkpoints);
        if !checkpoints.is_empty() {
            let earlier = sweep.earlier_checkpoints.entry(id.number);
            earlier.or_default().extend(checkpoints);
        }

        if !sweep.remove_evaluations(id.number, &(0..=u64::MAX), 0) {
            return None;
        }
        sweep.last_event = index;
        Some(Effect::SweepExtended { sweep: id.sweep })
    }

    /// Deletes the checkpoints of earlier attempts that have been replaced. Must be called when a
    /// trial has saved or ended.
    pub(in crate::cluster) fn release_earlier_checkpoints(&mut self, id: TrialId) -> Option<()> {
        let sweep = self.sweep_mut(id.sweep).ok()?;
        let furthest = *sweep.earlier_checkpoints(id.number).last()?;
        let trial = sweep.live_trial(id.number)?;
        // Until the new attempt has saved, the attempt before may still return with its worker.
        let newest = trial.last_checkpoint()?;

        let has_caught_up = trial.state == TrialState::Completed || newest.step >= furthest.step;
        let furthest_attempt = furthest.attempt;
        let replaced = sweep.remove_earlier_checkpoints(id.number, |earlier| {
            has_caught_up || earlier.attempt != furthest_attempt
        });
        self.release_checkpoints(&replaced);
        Some(())
    }
}
