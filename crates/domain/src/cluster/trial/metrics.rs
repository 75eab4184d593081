//! Metrics of trials, other than the first objective.
//!
//! An evaluation is *feasible* if its metrics meet the requirements of `search.require`. For other
//! evaluations, the size of the *violation* is stored. *Further objectives* are the objectives
//! after the first in `search.objectives`.
//!
//! A metric keeps its last value until a new value is reported. Evaluations before the first report
//! use the first reported values.

use std::collections::BTreeSet;
use std::sync::Arc;

use bonfire_search::{self as search, Event, Requirements};
use itertools::Itertools;

use super::Observation;
use crate::cluster::Trial;
use crate::cluster::sweep::Sweep;
use crate::messages::effect::Refusal;
use crate::model::metric::TEST_PREFIX;
pub use crate::model::trial_values::{Metrics, TrialMetrics};
use crate::spec::TrialValue;

/// Whether an evaluation meets the requirements.
enum Feasibility {
    /// There are no requirements for metrics, or some metrics are not known yet.
    Unknown,
    /// `first` is set for the first checked evaluation. Earlier evaluations get the same result.
    Feasible {
        first: bool,
    },
    Infeasible,
}

impl TrialMetrics {
    /// Whether an evaluation was checked against the requirements, or has the values of all
    /// objectives.
    pub(in crate::cluster) fn has_checked_evaluation(&self) -> bool {
        self.first_checked_step.is_some() || !self.further_objectives.is_empty()
    }

    /// Whether the trial meets the requirements; `None` if that is not known yet.
    pub fn is_feasible(&self) -> Option<bool> {
        self.first_checked_step.map(|_| self.is_feasible)
    }

    /// The smallest violation, if no evaluation meets the requirements.
    pub fn violation(&self) -> Option<f64> {
        if self.is_feasible {
            return None;
        }
        self.violations.values().copied().reduce(f64::min)
    }

    /// The values of the further objectives at an evaluation.
    pub(in crate::cluster) fn further_objectives_at(&self, step: u64) -> Option<&[f64]> {
        self.further_objectives.get(&step).map(Vec::as_slice)
    }

    /// Whether an evaluation meets the requirements, or may do so because its metrics are not
    /// known.
    pub(crate) fn may_be_feasible_at(&self, step: u64) -> bool {
        // Evaluations before the first checked evaluation share its result.
        let is_infeasible = |first: &u64| step < *first && self.violations.contains_key(first);
        let first = self.first_checked_step.as_ref();
        !self.violations.contains_key(&step) && !first.is_some_and(is_infeasible)
    }

    /// Forgets all evaluations except those at `steps`.
    pub(in crate::cluster) fn keep_only(&mut self, steps: &BTreeSet<u64>) {
        self.violations.retain(|step, _| steps.contains(step));
        self.further_objectives
            .retain(|step, _| steps.contains(step));
        let mut checked = self
            .first_checked_step
            .map(|first| steps.range(first..))
            .into_iter()
            .flatten();
        self.first_checked_step = checked.clone().next().copied();
        self.is_feasible = checked.any(|step| !self.violations.contains_key(step));
    }

    /// The event for schedulers and samplers.
    fn event(&self, number: u32, observation: &Observation) -> Event {
        let step = observation.step;
        let at = observation.epoch;
        let value = observation.value;
        match (self.violations.get(&step), self.further_objectives_at(step)) {
            (None, None) => Event::Observed { number, at, value },
            (None, Some(further)) => {
                let values = [&[value], further].concat();
                Event::ObservedAll { number, at, values }
            }
            (Some(violation), _) => Event::Violated {
                number,
                at,
                value,
                violation: *violation,
                before: self.first_checked_step == Some(step),
            },
        }
    }
}

impl Sweep {
    /// Stores new metrics of a trial, and checks the evaluation against the requirements.
    fn check_requirements(&mut self, number: u32, step: u64, metrics: &Metrics) -> Feasibility {
        let spec = Arc::clone(&self.spec);
        let require = self.metric_requirements();
        let Some(trial) = self.live.get(&number) else {
            return Feasibility::Unknown;
        };

        let names = spec.secondary_metrics();
        if names.is_empty() {
            return Feasibility::Unknown;
        }

        let stored = self.metrics.entry(number).or_default();
        copy_named(&mut stored.values, metrics, &names);
        let further = spec
            .other_objectives()
            .iter()
            .map(|objective| stored.values.get(&objective.metric).copied());
        if let Some(values) = further.collect::<Option<Vec<f64>>>()
            && !values.is_empty()
        {
            stored.further_objectives.insert(step, values);
        }

        let Some(require) = require else {
            return Feasibility::Unknown;
        };

        let first = stored.first_checked_step.is_none();
        match require.feasibility(&trial.parameters, &stored.values) {
            search::Feasibility::Unknown(_) => Feasibility::Unknown,
            search::Feasibility::Feasible => {
                stored.first_checked_step.get_or_insert(step);
                stored.violations.remove(&step);
                stored.is_feasible = true;
                Feasibility::Feasible { first }
            }
            search::Feasibility::Infeasible(violation) => {
                stored.first_checked_step.get_or_insert(step);
                stored.violations.insert(step, violation);
                Feasibility::Infeasible
            }
        }
    }

    /// Records the objective of a live trial. Returns the event for schedulers and samplers, and
    /// the value if it may become the sweep's best value.
    pub(in crate::cluster) fn record(
        &mut self,
        number: u32,
        observation: Observation,
        metrics: &Metrics,
    ) -> (Event, Option<f64>) {
        let was_feasible = self.metrics.get(&number).is_some_and(|m| m.is_feasible);
        let feasibility = self.check_requirements(number, observation.step, metrics);
        let has_requirements = self.metric_requirements().is_some();
        let goal = self.spec.objective.goal;
        let is_mean = self.spec.is_mean_over_instances();

        let stored = self.metrics.get(&number);
        let event = stored.map(|stored| stored.event(number, &observation));
        let at = observation.epoch;
        let value = observation.value;
        let event = event.unwrap_or(Event::Observed { number, at, value });

        let Some(trial) = self.live.get_mut(&number).map(Arc::make_mut) else {
            return (event, None);
        };

        match feasibility {
            // The trial's value is already that of an evaluation that meets the requirements.
            Feasibility::Infeasible if was_feasible => {
                trial.observations.push(observation);
                return (event, None);
            }
            // The earlier values belong to evaluations that violate the requirements.
            Feasibility::Feasible { first: false } if !was_feasible => trial.value = None,
            _ => {}
        }

        let previous_value = trial.value;
        trial.add_observation(goal, is_mean, observation);
        let best_candidate = match feasibility {
            Feasibility::Unknown if has_requirements => None,
            Feasibility::Unknown => Some(value),
            Feasibility::Feasible { .. } => trial.value,
            Feasibility::Infeasible => None,
        };

        let is_best = trial.value == Some(value) && trial.value != previous_value;
        if is_best || self.spec.objective.trial_value() != TrialValue::Best {
            self.store_test_metrics(number, metrics);
        }

        (event, best_candidate)
    }

    /// Stores the metrics on the test rows at the trial's best evaluation so far.
    fn store_test_metrics(&mut self, number: u32, metrics: &Metrics) {
        if self.spec.allows_any_names() {
            return;
        }
        let test_metrics: Vec<(String, f64)> = metrics
            .iter()
            .filter(|(name, _)| name.starts_with(TEST_PREFIX))
            .map(|(name, value)| (name.clone(), *value))
            .collect();
        if !test_metrics.is_empty() {
            let stored = self.metrics.entry(number).or_default();
            stored.values.extend(test_metrics);
        }
    }

    /// Like [`Sweep::record`], but for the last evaluation, which is already recorded and gets new
    /// metrics at the end of an external trial.
    pub(in crate::cluster) fn record_metrics(
        &mut self,
        number: u32,
        metrics: &Metrics,
    ) -> Option<(Event, Option<f64>)> {
        self.metric_requirements()?;
        let last = *self.live.get(&number)?.observations.last()?;
        let feasibility = self.check_requirements(number, last.step, metrics);
        let event = self.metrics.get(&number)?.event(number, &last);
        match feasibility {
            Feasibility::Unknown => None,
            Feasibility::Feasible { .. } => Some((event, self.live.get(&number)?.value)),
            Feasibility::Infeasible => Some((event, None)),
        }
    }

    /// The requirements for metrics, if there are any.
    pub(in crate::cluster) fn metric_requirements(&self) -> Option<Requirements> {
        let search = self.spec.search.as_ref()?;
        let has_any = !search.require.metrics().is_empty();
        has_any.then(|| search.require.clone())
    }

    /// Checks that reported metrics are known and complete. `is_final` says that the metrics come
    /// with the trial's last value.
    ///
    /// # Errors
    /// Refuses:
    /// - a metric that no requirement or objective uses;
    /// - a metric that is not finite;
    /// - a report that lacks a needed metric, unless an earlier report had it. The metrics of all
    ///   objectives are needed with the first value. The metrics of requirements are needed with
    ///   the last value, and as soon as an evaluation has been checked.
    pub(in crate::cluster) fn check_metrics(
        &self,
        number: u32,
        metrics: &Metrics,
        is_final: bool,
    ) -> Result<(), Refusal> {
        let require = self.spec.search.as_ref().map(|search| &search.require);
        let declared = self.spec.secondary_metrics();
        let unknown: Vec<&String> = metrics
            .keys()
            .filter(|name| !declared.contains(name.as_str()))
            .collect();
        if !unknown.is_empty() {
            return Err(Refusal::NoSuchMetric {
                name: unknown.iter().join(", "),
                known: declared.iter().join(", "),
            });
        }

        if metrics.values().any(|value| !value.is_finite()) {
            return Err(Refusal::NotFinite);
        }

        let (Some(require), Some(trial)) = (require, self.trial(number)) else {
            return Ok(());
        };

        let stored = self.metrics.get(&number);
        let mut all = stored.map(|m| m.values.clone()).unwrap_or_default();
        copy_named(&mut all, metrics, &declared);
        let is_unknown = matches!(
            require.feasibility(&trial.parameters, &all),
            search::Feasibility::Unknown(_)
        );
        let is_checked = stored.and_then(TrialMetrics::is_feasible).is_some();
        let needs_all = is_unknown && (is_final || is_checked);

        let is_objective = |name: &str| {
            self.spec
                .other_objectives()
                .iter()
                .any(|o| o.metric == name)
        };

        let names: Vec<String> = declared
            .iter()
            .filter(|name| !all.contains_key(**name) && (needs_all || is_objective(name)))
            .map(|name| (*name).to_owned())
            .collect();
        names.is_empty().ok_or(Refusal::MetricMissing { names })
    }

    /// Whether a trial has exactly these values of these metrics.
    pub(in crate::cluster) fn has_metrics(&self, number: u32, metrics: &Metrics) -> bool {
        let stored = self.metrics.get(&number).map(|stored| &stored.values);
        metrics.iter().all(|(name, value)| {
            let stored = stored.and_then(|stored| stored.get(name));
            stored.is_some_and(|stored| stored.to_bits() == value.to_bits())
        })
    }

    /// Last values of the metrics that requirements or further objectives use.
    pub fn required_metrics(&self, number: u32) -> Metrics {
        self.metrics_where(number, |is_test| !is_test)
    }

    /// The metrics on the test rows at the trial's best evaluation.
    pub fn test_metrics(&self, number: u32) -> Metrics {
        self.metrics_where(number, |is_test| is_test)
    }

    fn metrics_where(&self, number: u32, is_wanted: impl Fn(bool) -> bool) -> Metrics {
        let metrics = self.metrics.get(&number).map(|stored| &stored.values);
        // External clients and programs may name their metrics as they like.
        let is_test = |name: &str| !self.spec.allows_any_names() && name.starts_with(TEST_PREFIX);
        metrics
            .into_iter()
            .flatten()
            .filter(|(name, _)| is_wanted(is_test(name)))
            .map(|(name, value)| (name.clone(), *value))
            .collect()
    }

    /// Stored metrics of a trial, if there are any.
    pub fn metrics_of(&self, number: u32) -> Option<&TrialMetrics> {
        self.metrics.get(&number)
    }

    /// The step of a trial's best checkpoint. Checkpoints that violate `search.require` rank last.
    /// The checkpoint that a fork began from does not count, because its value is the parent's. If
    /// the objective uses the last or mean value, the best checkpoint is the last checkpoint.
    pub(in crate::cluster) fn best_checkpoint(&self, number: u32) -> Option<u64> {
        self.best_checkpoint_up_to(&*self.trial(number)?, u64::MAX)
    }

    pub(in crate::cluster) fn best_checkpoint_up_to(
        &self,
        trial: &Trial,
        last_step: u64,
    ) -> Option<u64> {
        if self.spec.objective.trial_value() == TrialValue::Best {
            return self.best_evaluated_checkpoint(trial, last_step);
        }
        let steps = trial.checkpoints.iter().map(|c| c.step);
        steps
            .filter(|step| *step <= last_step && !trial.has_inherited(*step))
            .max()
    }

    pub(in crate::cluster) fn best_evaluated_checkpoint(
        &self,
        trial: &Trial,
        last_step: u64,
    ) -> Option<u64> {
        let goal = self.spec.objective.goal;
        let metrics = self.metrics_of(trial.number);
        let is_infeasible =
            |step: u64| metrics.is_some_and(|metrics| !metrics.may_be_feasible_at(step));
        let evaluated = trial
            .checkpoints
            .iter()
            .filter(|c| c.step <= last_step && !trial.has_inherited(c.step))
            .filter_map(|c| Some((c.step, c.value?)));
        let best = evaluated.min_by(|(a, a_value), (b, b_value)| {
            let by_feasibility = is_infeasible(*a).cmp(&is_infeasible(*b));
            by_feasibility.then(goal.order(*a_value, *b_value))
        });
        best.map(|(step, _)| step)
    }

    /// The event that samplers got for an evaluation.
    pub(crate) fn event_of(&self, number: u32, observation: &Observation) -> Event {
        let no_metrics = TrialMetrics::default();
        let metrics = self.metrics_of(number).unwrap_or(&no_metrics);
        metrics.event(number, observation)
    }
}

/// Copies the metrics with these names.
fn copy_named(to: &mut Metrics, metrics: &Metrics, names: &BTreeSet<&str>) {
    for name in names {
        if let Some(value) = metrics.get(*name) {
            to.insert((*name).to_owned(), *value);
        }
    }
}
