//! The value of a trial, and the best trial of a search.
//!
//! The state stores the best value that each trial has reported. From that, this module derives the
//! value that matters to users: the value of a model that they can actually get.
//!
//! A model is *feasible* if it meets the requirements in `search.require`. *Instances* are the
//! folds or seeds over which some sweeps average a trial's results.

use std::ops::RangeInclusive;

use bonfire_search::{Event, SchedulerKind};

use crate::cluster::{Sweep, Trial, TrialMetrics, TrialState};
use crate::messages::effect::Effect;
use crate::spec::TrialValue;

impl Sweep {
    /// The value of a trial, as `search.objective.value` defines it. A failed trial leaves only its
    /// checkpoints, so it has the value of its best checkpoint, and no last or mean value. A trial
    /// that was cut short has no mean value, because its mean is not comparable with that of other
    /// trials.
    pub fn value_of(&self, trial: &Trial) -> Option<f64> {
        let has_failed = trial.state == TrialState::Failed;
        let observations = trial.observations.iter();
        let value = match self.spec.objective.trial_value() {
            _ if has_failed && trial.incomparable_reason().is_some() => return None,
            TrialValue::Best if has_failed => {
                let step = self.best_checkpoint_up_to(trial, u64::MAX)?;
                trial.checkpoints.iter().find(|c| c.step == step)?.value?
            }
            TrialValue::Best => return trial.value,
            _ if has_failed => return None,
            TrialValue::Last => observations.max_by_key(|o| o.step)?.value,
            TrialValue::Mean
                if trial.state.is_terminal() && trial.state != TrialState::Completed =>
            {
                return None;
            }
            TrialValue::Mean => {
                observations.map(|o| o.value).sum::<f64>() / trial.observations.len() as f64
            }
        };
        value.is_finite().then_some(value)
    }

    /// The value that a trial would have if it had ended at `last_step`.
    pub(in crate::cluster) fn value_up_to(&self, trial: &Trial, last_step: u64) -> Option<f64> {
        let metrics = self.metrics_of(trial.number);
        let is_infeasible = metrics.and_then(TrialMetrics::is_feasible) == Some(false);
        let mut cut = trial.clone();
        cut.checkpoints.retain(|saved| saved.step <= last_step);
        cut.observations.retain(|o| {
            let may_count =
                is_infeasible || metrics.is_none_or(|all| all.may_be_feasible_at(o.step));
            o.step <= last_step && may_count
        });

        let values = cut.observations.iter().map(|o| o.value);
        cut.value = values.min_by(|a, b| self.spec.objective.goal.order(*a, *b));
        self.value_of(&cut)
    }

    /// The value of a trial, if the trial may win because its model meets the requirements.
    pub(in crate::cluster) fn competing_value(&self, trial: &Trial) -> Option<f64> {
        let is_saved_feasible = |metrics: &TrialMetrics| {
            let step = self.best_checkpoint(trial.number);
            step.is_some_and(|step| metrics.may_be_feasible_at(step))
        };
        let has_model = trial.state != TrialState::Failed
            || self.metrics_of(trial.number).is_none_or(is_saved_feasible);
        let value = self.value_of(trial)?;
        (has_model && self.competes(trial)).then_some(value)
    }

    /// Whether a trial may be the best trial of its sweep.
    fn competes(&self, trial: &Trial) -> bool {
        let metrics = self.metrics_of(trial.number);
        let is_feasible = metrics.and_then(TrialMetrics::is_feasible) == Some(true);
        (is_feasible || self.metric_requirements().is_none())
            && (trial.state == TrialState::Completed || !self.needs_completion())
            && self.repeat(trial.number).is_none()
    }

    /// Whether only completed trials may win. The last value of a function that has not returned
    /// may be that of a single fold, so it only counts until another trial has returned.
    pub(in crate::cluster) fn needs_completion(&self) -> bool {
        let has_returned_values = self.spec.objective.trial_value() == TrialValue::Last
            && self.spec.is_function()
            && self.count(TrialState::Completed) > 0;
        has_returned_values || self.spec.is_mean_over_instances()
    }

    /// The best value of the first objective and the number of its trial, without regard to
    /// `search.confirm`.
    pub(crate) fn best_of_search(&self) -> Option<(f64, u32)> {
        let (_, number) = self.best?;
        let has_failed = || {
            self.trial(number)
                .is_some_and(|t| t.state == TrialState::Failed)
        };
        let is_valid = self.spec.objective.trial_value() == TrialValue::Best
            && (self.count(TrialState::Failed) == 0 || !has_failed());
        if is_valid {
            return self.best;
        }
        self.find_best(|trial| self.competing_value(trial))
    }

    /// Finds the best value by scanning all trials. In a tie, the trial with the lower number wins.
    fn find_best(&self, value: impl Fn(&Trial) -> Option<f64>) -> Option<(f64, u32)> {
        let trials = self.trials();
        let values = trials.iter().filter_map(|t| Some((value(t)?, t.number)));
        values.min_by(|a, b| self.spec.objective.goal.order(a.0, b.0))
    }

    /// Updates the best value of the sweep. In a tie, the trial with the lower number wins.
    pub(crate) fn update_best(&mut self, number: u32, value: f64) {
        let goal = self.spec.objective.goal;
        let is_better = |(best, best_number): (f64, u32)| {
            goal.better(value, best) || (value == best && number < best_number)
        };
        if !value.is_nan() && self.best.is_none_or(is_better) {
            self.best = Some((value, number));
        }
    }

    /// Passes the mean of an ended trial to the sampler, if the trial's values are results on
    /// instances. A completed trial may also become the best trial.
    pub(crate) fn report_mean_to_sampler(
        &mut self,
        number: u32,
        next: TrialState,
    ) -> Option<(Effect, f64)> {
        if !self.spec.is_mean_over_instances()
            || !matches!(next, TrialState::Completed | TrialState::Pruned)
        {
            return None;
        }

        let (event, value) = self.live_trial(number)?.mean_event()?;
        if next == TrialState::Completed {
            self.update_best(number, value);
        }
        let sweep = self.id;
        Some((Effect::SamplerEvent { sweep, event }, value))
    }

    /// Whether the sampler learns only a trial's last or mean value, when the trial ends. Never
    /// true with early stopping, because the sampler then needs the learning curves.
    pub(crate) fn learns_final_values(&self) -> bool {
        self.spec.objective.trial_value() != TrialValue::Best
            && self.scheduler.kind() == SchedulerKind::None
    }

    /// The event that gives the sampler the last or mean value of an ended trial.
    pub(crate) fn final_event(&self, trial: &Trial) -> Option<Event> {
        if !self.learns_final_values() || self.repeat(trial.number).is_some() {
            return None;
        }
        Some(Event::Observed {
            number: trial.number,
            at: trial.epochs(),
            value: self.value_of(trial)?,
        })
    }

    /// Removes a running trial's evaluation at `step`, and its evaluations within `steps`. Returns
    /// whether any evaluation was removed.
    pub(in crate::cluster) fn remove_evaluations(
        &mut self,
        number: u32,
        steps: &RangeInclusive<u64>,
        step: u64,
    ) -> bool {
        let Ok(trial) = self.live_mut(number) else {
            return false;
        };

        // Keep the evaluations that belong to checkpoints of earlier attempts. They are matched by
        // value, because a program may report the value of a checkpoint at a later step.
        let saved_values: Vec<f64> = trial
            .checkpoints
            .iter()
            .filter(|checkpoint| checkpoint.attempt != trial.attempt)
            .filter_map(|checkpoint| checkpoint.value)
            .collect();
        let count = trial.observations.len();
        trial.observations.retain(|o| {
            o.step != step && (!steps.contains(&o.step) || saved_values.contains(&o.value))
        });

        if trial.observations.len() == count {
            return false;
        }

        let mut remaining = trial.observations.clone();
        if let Some(metrics) = self.metrics.get_mut(&number) {
            metrics.keep_only(&remaining.iter().map(|o| o.step).collect());
            if metrics.is_feasible() == Some(true) {
                remaining.retain(|o| metrics.may_be_feasible_at(o.step));
            }
        }

        let goal = self.spec.objective.goal;
        let values = remaining
            .iter()
            .map(|o| o.value)
            .filter(|value| !value.is_nan());
        let value = values.min_by(|a, b| goal.order(*a, *b));
        if let Ok(trial) = self.live_mut(number) {
            trial.value = value;
        }

        if self.best.is_some_and(|(_, best)| best == number) {
            self.find_best_again();
        }

        true
    }

    /// Must be called when a trial has lost evaluations, or has got earlier evaluations back.
    pub(in crate::cluster) fn find_best_again(&mut self) {
        self.best = self.find_best(|trial| {
            let value = trial.value?;
            self.competes(trial).then_some(value)
        });
    }
}
