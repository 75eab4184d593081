//! `checkpoint.keep.trials`: deletes the checkpoints of a trial when enough other trials have
//! beaten it.
//!
//! A trial is settled when its training is over, and not just interrupted. Only settled trials lose
//! their checkpoints, and only settled trials that have weights can beat another trial. So no
//! decision rests on a value that may still change, or on an upload that may still fail. Like all
//! of `Cluster::apply`, these rules must never change for stored specs.

use std::borrow::Cow;
use std::collections::BTreeSet;

use crate::cluster::{Cluster, Sweep, SweepState, Trial, TrialMetrics, TrialState};
use crate::id::SweepId;
use crate::messages::effect::{Effect, Refusal};
use crate::model::reason::Reason;
use crate::spec::TrialValue;

/// Why a trial has no checkpoints any more.
pub const DROPPED: &str = "deleted, because checkpoint.keep.trials keeps those of better trials";

/// A settled trial of the search that has checkpoints.
struct CheckpointHolder<'a> {
    trial: &'a Trial,
    /// The trial's value, or NaN if the trial has no value.
    value: f64,
    /// The value of the saved model that users can get. This is worse than `value` if the best
    /// evaluation was not saved.
    saved_value: Option<f64>,
    /// By how much the trial violates `search.require`. `None` if the trial may win.
    violation: Option<f64>,
}

impl CheckpointHolder<'_> {
    /// Whether the trial has a checkpoint of its own. A fork may have only its parent's checkpoint.
    fn has_weights(&self) -> bool {
        has_weights(self.trial)
    }

    /// Whether a checkpoint has the weights that gave the trial's value. A program may save those
    /// weights without a value, in the same epoch.
    fn has_saved_best_model(&self) -> bool {
        let evaluations = self.trial.observations.iter();
        let mut epochs = evaluations
            .filter(|o| o.value == self.value)
            .map(|o| o.epoch);
        let is_saved = |epoch| {
            let mut checkpoints = self.trial.checkpoints.iter();
            checkpoints.any(|c| c.value.is_none() && c.epoch == epoch)
        };
        self.saved_value == Some(self.value) || epochs.any(is_saved)
    }
}

fn has_weights(trial: &Trial) -> bool {
    let mut checkpoints = trial.checkpoints.iter();
    checkpoints.any(|checkpoint| !trial.has_inherited(checkpoint.step))
}

impl Sweep {
    /// Whether `checkpoint.keep.trials` has deleted the checkpoints of a trial. Such a trial never
    /// trains again.
    pub fn has_dropped_checkpoints(&self, number: u32) -> bool {
        self.outranked.contains(&number)
    }

    /// Refuses to continue a trial whose checkpoints were dropped. The trial would start from
    /// scratch, and mix its new values with its earlier values.
    pub(in crate::cluster) fn check_checkpoints_not_dropped(
        &self,
        number: u32,
    ) -> Result<(), Refusal> {
        if !self.has_dropped_checkpoints(number) {
            return Ok(());
        }
        let problem = format!(
            "the checkpoints of {} were {DROPPED}: to train it again, add its parameters to search.start",
            self.label_of(number)
        );
        Err(Refusal::NotExtended { problem })
    }

    /// Whether the training of a trial is over, and not just interrupted.
    fn is_settled(&self, trial: &Trial) -> bool {
        let is_search_over = self.state == SweepState::Completed;
        match (trial.state, &trial.reason) {
            (TrialState::Completed, _) => true,
            // The trial waited at a rung. If its sweep has failed or was cancelled, continuing the
            // sweep could still promote the trial.
            (TrialState::Pruned, Some(Reason::NeverPromoted)) => is_search_over,
            // The trial is settled when the search is over, unless a limit of the sweep has ended
            // the trial before its target.
            (TrialState::Pruned, None) => is_search_over && trial.epochs() >= trial.target_epoch,
            // The scheduler has ended the trial.
            (TrialState::Pruned, Some(_)) => true,
            // Failed trials can be retried, and stopped trials can be resumed.
            _ => false,
        }
    }

    /// The trials that lose their checkpoints now. `count` is `checkpoint.keep.trials`.
    fn decide_outranked(&self, count: usize) -> Vec<u32> {
        let numbers = (0..self.next).filter(|number| !self.has_dropped_checkpoints(*number));
        let mut settled: Vec<Cow<'_, Trial>> = numbers.filter_map(|n| self.trial(n)).collect();
        settled.retain(|trial| !trial.checkpoints.is_empty() && self.is_settled(trial));
        let holders: Vec<CheckpointHolder<'_>> = settled
            .iter()
            .filter(|trial| self.repeat(trial.number).is_none())
            .map(|trial| self.checkpoint_holder(trial))
            .collect();

        let all: Vec<&CheckpointHolder<'_>> = holders.iter().collect();
        let mut retained = self.needed_to_confirm(&all);
        retained.extend(self.top_ranked(&all, count, |holder| holder.value));

        // A trial with a better value may not have saved that model, and must not displace a better
        // saved model. So also rank by saved model, which usually gives the same trials.
        let with_model: Vec<&CheckpointHolder<'_>> = holders
            .iter()
            .filter(|holder| holder.saved_value.is_some())
            .collect();
        retained.extend(self.top_ranked(&with_model, count, |holder| {
            holder.saved_value.unwrap_or(f64::NAN)
        }));
        let with_best_model: Vec<&CheckpointHolder<'_>> = holders
            .iter()
            .filter(|holder| holder.has_saved_best_model())
            .collect();
        retained.extend(self.top_ranked(&with_best_model, count, |holder| holder.value));

        retained.extend(self.undominated(&all));
        retained.extend(self.undominated(&with_best_model));

        // A trial that got worse by training on must keep the model with which it had completed.
        let has_pinned = |trial: &Trial| {
            let mut checkpoints = trial.checkpoints.iter();
            checkpoints.any(|checkpoint| self.is_pinned(trial.number, checkpoint.step))
        };
        settled
            .iter()
            .filter(|trial| !has_pinned(trial))
            .map(|trial| trial.number)
            .filter(|number| !retained.contains(number))
            .collect()
    }

    fn checkpoint_holder<'a>(&self, trial: &'a Trial) -> CheckpointHolder<'a> {
        let value = self.value_of(trial);
        let metrics = self.metrics_of(trial.number);
        let step = self
            .best_checkpoint(trial.number)
            .filter(|step| metrics.is_none_or(|m| m.may_be_feasible_at(*step)));
        let best = trial.checkpoints.iter().find(|c| Some(c.step) == step);
        let saved_value = best.and_then(|best| match self.spec.objective.trial_value() {
            TrialValue::Last | TrialValue::Mean if best.epoch >= trial.epochs() => value,
            _ => best.value,
        });
        let violation = metrics.and_then(TrialMetrics::violation).unwrap_or(0.0);
        CheckpointHolder {
            trial,
            value: value.unwrap_or(f64::NAN),
            saved_value: saved_value.filter(|saved_value| !saved_value.is_nan()),
            violation: self.competing_value(trial).is_none().then_some(violation),
        }
    }

    /// The best trials, until `count` trials are found that have both weights and a value. Trials
    /// that lack either are included but not counted. In a tie, the lower number ranks first.
    fn top_ranked(
        &self,
        holders: &[&CheckpointHolder<'_>],
        count: usize,
        value: impl Fn(&CheckpointHolder<'_>) -> f64,
    ) -> Vec<u32> {
        let class =
            |holder: &CheckpointHolder<'_>| (value(holder).is_nan(), holder.violation.is_some());
        let violation = |holder: &CheckpointHolder<'_>| holder.violation.unwrap_or(0.0);
        let mut ranked = holders.to_vec();
        ranked.sort_by(|a, b| {
            let by_violation = violation(a).total_cmp(&violation(b));
            let by_value = self.spec.objective.goal.order(value(a), value(b));
            class(a).cmp(&class(b)).then(by_violation).then(by_value)
        });

        let mut numbers = Vec::new();
        let mut better_trials = 0;
        for holder in ranked {
            if better_trials == count {
                break;
            }
            numbers.push(holder.trial.number);
            let has_value = !value(holder).is_nan() && self.has_lasting_value(holder.trial);
            better_trials += usize::from(holder.has_weights() && has_value);
        }
        numbers
    }

    /// With several objectives, the Pareto front of these trials.
    fn undominated(&self, holders: &[&CheckpointHolder<'_>]) -> Vec<u32> {
        if self.spec.other_objectives().is_empty() {
            return Vec::new();
        }
        self.front_among(holders.iter().map(|holder| holder.trial))
    }

    /// The trials that `search.confirm` has compared or may still compare (its candidates). Also
    /// the repeats, which rerun a candidate with another seed, if their model may be needed in
    /// place of the candidate's.
    fn needed_to_confirm(&self, holders: &[&CheckpointHolder<'_>]) -> BTreeSet<u32> {
        let repeats = &self.edit_history.repeats;
        let mut needed: BTreeSet<u32> = repeats.values().map(|repeat| repeat.of).collect();
        for (number, repeat) in repeats {
            let model = self.model_of(repeat.of);
            if model == *number || !self.trial(model).is_some_and(|model| has_weights(&model)) {
                needed.insert(*number);
            }
        }
        let count = self.spec.confirm().map_or(0, |confirm| confirm.trials);
        let trials = holders.iter().map(|holder| holder.trial);
        needed.extend(self.best_candidates(trials, count as usize));
        needed
    }
}

impl Cluster {
    /// Applies `checkpoint.keep.trials` after a command with these effects. This runs once per
    /// command, because a command may end thousands of trials, or reopen trials one after the
    /// other.
    pub(in crate::cluster) fn drop_outranked_checkpoints(&mut self, effects: &[Effect]) {
        let changed = effects.iter().filter_map(|effect| match effect {
            Effect::TrialEnded { trial } => Some(trial.sweep),
            Effect::SweepEnded { sweep } => Some(*sweep),
            _ => None,
        });
        for id in changed.collect::<BTreeSet<SweepId>>() {
            let outranked = self.sweeps.all.get(&id).and_then(|sweep| {
                let count = sweep.spec.checkpoint.keep_trials?;
                Some(sweep.decide_outranked(count as usize))
            });

            for number in outranked.unwrap_or_default() {
                if let Ok(sweep) = self.sweep_mut(id)
                    && let Ok(trial) = sweep.live_mut(number)
                {
                    let mut removed = std::mem::take(&mut trial.checkpoints);
                    removed.extend(sweep.remove_earlier_checkpoints(number, |_| true));
                    sweep.outranked.insert(number);
                    self.release_checkpoints(&removed);
                }
            }
        }
    }
}
