//! The results from which models learn: the trials of a sweep, sorted from best to worst.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::auto::Comparison;
use super::rungs::Rungs;
use crate::curves::Curves;
use crate::forecast::Forecast;
use crate::goal::rank_of_violation;
use crate::{Ending, Goal};

/// The share of the trials on a rung that counts as bad.
const BAD_SHARE: f64 = 0.2;

/// A trial as models see it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Trial {
    /// One coordinate per parameter, see `axes`.
    point: Box<[f64]>,
    /// The units of training at the last finite value, and the best finite value.
    result: Option<(u64, f64)>,
    /// The smallest violation of the requirements among all evaluations with a violation.
    violation: Option<f64>,
    ending: Option<Ending>,
    /// The best value up to each rung that the trial has reached.
    at_rungs: Vec<f64>,
}

/// The key by which trials are sorted. Smaller is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct SortKey {
    class: Class,
    /// Among incomplete trials, those with more training come first.
    at: Reverse<u64>,
    /// The rank of the value under the goal.
    value: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Class {
    /// Trained to its end.
    Complete,
    /// Has a value, but was pruned, paused or cancelled, or is running.
    Partial,
    /// Infeasible: has been evaluated, but no evaluation meets the requirements.
    Infeasible,
    Failed,
}

/// A trial with a result: its point, and its value unless it failed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct EvaluatedTrial<'a> {
    pub(super) number: u32,
    pub(super) point: &'a [f64],
    /// The loss of the best finite value, up to the rung of comparison if there is one. Smaller is
    /// better, whatever the goal.
    pub(super) loss: Option<f64>,
    /// The violation of the requirements, if the trial is infeasible.
    pub(super) violation: Option<f64>,
}

/// Where the infeasible trials begin in the sorted trials. The failed ones come after them.
const FIRST_INFEASIBLE: SortKey = SortKey {
    class: Class::Infeasible,
    at: Reverse(u64::MAX),
    value: 0,
};

/// All trials by number, and those with a result sorted from best to worst.
///
/// The value of a trial is its best finite one; other values are ignored. Trials are sorted as in
/// Optuna: complete ones by value, then others with a value by amount of training and then by
/// value, then infeasible ones by their violation (Deb 2000), then failed ones. An evaluation that
/// does not meet the requirements counts only as a violation.
///
/// If the scheduler has rungs, trials are compared on one of them, the rung of comparison, see
/// `rungs.rs`. Trials that have not reached it are not compared. A trial takes about 100 bytes,
/// plus 8 per parameter and 25 per rung.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct History {
    trials: BTreeMap<u32, Trial>,
    ranked: BTreeSet<(SortKey, u32)>,
    /// The number of failed trials, and of infeasible ones.
    failed: usize,
    infeasible: usize,
    /// Unfinished trials without a value.
    pending: BTreeSet<u32>,
    rungs: Rungs,
    /// Only in the result of [`History::with_forecasts`].
    forecasts: Option<Forecasts>,
}

/// What is known about the forecasts in a history.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Forecasts {
    /// The standard deviation of each value that is a forecast.
    deviations: BTreeMap<u32, f64>,
    /// The number of trials whose final value is known.
    complete: usize,
}

impl History {
    /// For a scheduler that compares trials after these amounts of training, in ascending order.
    pub(super) fn with_rungs(targets: &[u64]) -> History {
        History {
            rungs: Rungs::new(targets),
            ..History::default()
        }
    }

    /// A history without rungs, in which each trial has its final value or a forecast of it. A
    /// trial that has not reached the first rung has no value.
    pub(super) fn with_forecasts(&self, goal: Goal, curves: &Curves) -> History {
        let forecast = Forecast::fit(curves);
        let mut history = History::default();
        let mut forecasts = Forecasts::default();
        for (&number, trial) in &self.trials {
            let final_value = |(_, value): (u64, f64)| {
                let rung = curves.highest_rung(number);
                let is_on_last_rung = rung == Some(curves.targets().len() - 1);
                if is_on_last_rung || trial.ending == Some(Ending::Completed) {
                    forecasts.complete += 1;
                    return Some(value);
                }
                let loss = forecast.loss(rung?, curves.progress(number, rung?)?);
                let deviation = forecast.deviation(rung?);
                forecasts.deviations.insert(number, deviation);
                // `loss` is its own inverse.
                Some(goal.loss(loss.min(goal.loss(value))))
            };
            let value = trial.result.and_then(final_value);
            history.create(number, trial.point.clone());
            history.change(goal, number, |copy| {
                copy.result = value.map(|value| (0, value));
                copy.violation = trial.violation;
                copy.ending = match (trial.ending, value) {
                    (Some(Ending::Failed), _) | (_, None) => trial.ending,
                    (_, Some(_)) => Some(Ending::Completed),
                };
            });
        }

        history.forecasts = Some(forecasts);
        history
    }

    /// The standard deviation of a trial's loss if that is a forecast, otherwise 0.
    pub(super) fn deviation(&self, number: u32) -> f64 {
        let forecasts = self.forecasts.as_ref();
        let deviation = forecasts.and_then(|forecasts| forecasts.deviations.get(&number));
        deviation.copied().unwrap_or(0.0)
    }

    /// Adds a new trial. If it exists already, nothing changes.
    pub(super) fn create(&mut self, number: u32, point: Box<[f64]>) {
        if self.trials.contains_key(&number) {
            return;
        }
        let trial = Trial {
            point,
            result: None,
            violation: None,
            ending: None,
            at_rungs: Vec::new(),
        };
        self.trials.insert(number, trial);
        self.pending.insert(number);
    }

    pub(super) fn observe(&mut self, goal: Goal, number: u32, at: u64, value: f64) {
        if !value.is_finite() {
            return;
        }
        let reached = self.rungs.reached(at);
        self.change(goal, number, |trial| {
            let (last, best) = trial.result.unwrap_or((0, value));
            let best = if goal.better(best, value) {
                best
            } else {
                value
            };
            trial.result = Some((at.max(last), best));
            if trial.at_rungs.len() < reached {
                trial.at_rungs.resize(reached, best);
            }
        });
    }

    /// Records an evaluation that does not meet the requirements.
    ///
    /// - `before`: whether the earlier evaluations count as violations too.
    pub(super) fn record_violation(
        &mut self,
        goal: Goal,
        number: u32,
        violation: f64,
        before: bool,
    ) {
        if violation.is_nan() {
            return;
        }
        self.change(goal, number, |trial| {
            let smallest = trial
                .violation
                .map_or(violation, |smallest| smallest.min(violation));
            trial.violation = Some(smallest);
            if before {
                trial.result = None;
                trial.at_rungs.clear();
            }
        });
    }

    pub(super) fn end(&mut self, goal: Goal, number: u32, ending: Ending) {
        self.change(goal, number, |trial| trial.ending = Some(ending));
    }

    /// Changes a trial and updates everything that depends on it.
    fn change(&mut self, goal: Goal, number: u32, change: impl FnOnce(&mut Trial)) {
        let Some(trial) = self.trials.get_mut(&number) else {
            return;
        };
        if let Some(sort_key) = trial.sort_key(goal) {
            self.ranked.remove(&(sort_key, number));
            match sort_key.class {
                Class::Failed => self.failed -= 1,
                Class::Infeasible => self.infeasible -= 1,
                _ => self.rungs.remove(goal, number, &trial.at_rungs),
            }
        }
        change(trial);
        if let Some(sort_key) = trial.sort_key(goal) {
            self.ranked.insert((sort_key, number));
            match sort_key.class {
                Class::Failed => self.failed += 1,
                Class::Infeasible => self.infeasible += 1,
                _ => self.rungs.insert(goal, number, &trial.at_rungs),
            }
        }
        if trial.result.is_none() && trial.violation.is_none() && trial.ending.is_none() {
            self.pending.insert(number);
        } else {
            self.pending.remove(&number);
        }
    }

    /// The number of trials with a result, which include failed ones.
    pub(super) fn evaluated(&self) -> usize {
        self.ranked.len()
    }

    /// The number of trials with a value. Infeasible trials count, failed ones do not.
    pub(super) fn valued(&self) -> usize {
        self.ranked.len() - self.failed
    }

    /// The number of unfinished trials without a value.
    pub(super) fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// The points of unfinished trials without a value, newest first.
    pub(super) fn pending(&self) -> impl Iterator<Item = &[f64]> {
        let points = self.pending.iter().rev();
        points.filter_map(|number| Some(&*self.trials.get(number)?.point))
    }

    /// The rung on which trials are compared, if there are rungs.
    fn rung(&self) -> Option<usize> {
        let (_, trial) = self.trials.first_key_value()?;
        self.rungs.rung_of_comparison(trial.point.len())
    }

    /// Whether trials are compared on rungs.
    pub(super) fn has_rungs(&self) -> bool {
        !self.rungs.is_empty()
    }

    /// The amount of training after which trials are compared.
    pub(super) fn comparison(&self) -> Comparison {
        if let Some(forecasts) = &self.forecasts {
            return Comparison::Forecasts(forecasts.complete);
        }
        if !self.has_rungs() {
            return Comparison::AnyAmount;
        }
        let dimensions = self.trials.values().next().map_or(0, |t| t.point.len());
        let on_last_rung = self.rungs.on_last_rung(dimensions);
        on_last_rung.map_or(Comparison::LowerRung, Comparison::LastRung)
    }

    /// The number of trials that can be compared, which is the length of [`History::best`].
    pub(super) fn comparable(&self) -> usize {
        match self.rung() {
            Some(rung) => self.rungs.count(rung) + self.infeasible + self.failed,
            None => self.evaluated(),
        }
    }

    /// The trials that can be compared, best first, then the infeasible ones, then the failed ones.
    pub(super) fn best(&self, goal: Goal) -> impl Iterator<Item = EvaluatedTrial<'_>> {
        let rung = self.rung();
        let from = match rung {
            Some(_) => (FIRST_INFEASIBLE, 0),
            None => (SortKey::FIRST, 0),
        };
        let on_rung = rung.into_iter().flat_map(|rung| self.rungs.numbers(rung));
        let others = self.ranked.range(from..).map(|(_, number)| *number);
        let numbers = on_rung.chain(others);
        numbers.filter_map(move |number| self.result_on_rung(goal, number, rung))
    }

    /// All trials with a result, newest first, even if they have not reached the rung of
    /// comparison.
    pub(super) fn newest(&self, goal: Goal) -> impl Iterator<Item = EvaluatedTrial<'_>> {
        let numbers = self.trials.keys().rev();
        numbers.filter_map(move |number| self.result_of(goal, *number))
    }

    /// Among the newest `count` trials, those that did not reach the rung of comparison and were
    /// among the worst [`BAD_SHARE`] on the highest rung that they reached. Newest first, and
    /// returned like failed trials.
    pub(super) fn bad_on_lower_rungs(
        &self,
        goal: Goal,
        count: usize,
    ) -> impl Iterator<Item = EvaluatedTrial<'_>> {
        let newest: Vec<(&u32, &Trial)> = self
            .trials
            .iter()
            .rev()
            .take(count)
            .filter(|(_, trial)| trial.ending != Some(Ending::Failed))
            .collect();
        let threshold = |rung| {
            let values = newest.iter().filter_map(|(_, t)| t.at_rungs.get(rung));
            let mut losses: Vec<f64> = values.map(|value| goal.loss(*value)).collect();
            losses.sort_by(f64::total_cmp);
            let good = (1.0 - BAD_SHARE) * losses.len() as f64;
            // If many trials are equal, a trial that is as good as the best one is not bad.
            let threshold = losses.get(good as usize).copied();
            threshold.filter(|threshold| *threshold > losses[0])
        };
        let thresholds: Vec<Option<f64>> = (0..self.rung().unwrap_or(0)).map(threshold).collect();
        newest.into_iter().filter_map(move |(number, trial)| {
            let highest = trial.at_rungs.len().checked_sub(1)?;
            let threshold = (*thresholds.get(highest)?)?;
            (goal.loss(trial.at_rungs[highest]) >= threshold).then_some(EvaluatedTrial {
                number: *number,
                point: &trial.point,
                loss: None,
                violation: None,
            })
        })
    }

    /// The infeasible trials, the smallest violation first, then the failed ones.
    pub(super) fn infeasible(&self, goal: Goal) -> impl Iterator<Item = EvaluatedTrial<'_>> {
        let ranked = self.ranked.range((FIRST_INFEASIBLE, 0)..);
        ranked.filter_map(move |(_, number)| self.result_of(goal, *number))
    }

    /// The trials of [`History::best`], newest first.
    pub(super) fn newest_comparable(&self, goal: Goal) -> impl Iterator<Item = EvaluatedTrial<'_>> {
        let rung = self.rung();
        let numbers = self.trials.keys().rev();
        numbers.filter_map(move |number| self.result_on_rung(goal, *number, rung))
    }

    /// The sort key of a trial, or `None` if it has no result.
    pub(super) fn sort_key(&self, goal: Goal, number: u32) -> Option<SortKey> {
        self.trials.get(&number)?.sort_key(goal)
    }

    /// See [`EvaluatedTrial::loss`].
    pub(super) fn loss(&self, goal: Goal, number: u32) -> Option<f64> {
        self.result_of(goal, number)?.loss
    }

    /// Whether a trial with that number exists.
    pub(super) fn contains(&self, number: u32) -> bool {
        self.trials.contains_key(&number)
    }

    /// Same as [`History::result_of`], with the best value up to a rung. `None` if the trial has a
    /// value but has not reached the rung.
    fn result_on_rung(
        &self,
        goal: Goal,
        number: u32,
        rung: Option<usize>,
    ) -> Option<EvaluatedTrial<'_>> {
        let trial = self.result_of(goal, number)?;
        let (Some(rung), Some(_)) = (rung, trial.loss) else {
            return Some(trial);
        };
        let value = *self.trials.get(&number)?.at_rungs.get(rung)?;
        let loss = Some(goal.loss(value));
        Some(EvaluatedTrial { loss, ..trial })
    }

    /// The result of a trial.
    pub(super) fn result_of(&self, goal: Goal, number: u32) -> Option<EvaluatedTrial<'_>> {
        let trial = self.trials.get(&number)?;
        let class = trial.sort_key(goal)?.class;
        let value = trial.result.filter(|_| class != Class::Failed);
        Some(EvaluatedTrial {
            number,
            point: &trial.point,
            loss: value.map(|(_, value)| goal.loss(value)),
            violation: trial.violation.filter(|_| class == Class::Infeasible),
        })
    }
}

impl EvaluatedTrial<'_> {
    pub(super) fn has_failed(&self) -> bool {
        self.loss.is_none() && self.violation.is_none()
    }
}

impl SortKey {
    /// A key before those of all trials.
    const FIRST: SortKey = SortKey {
        class: Class::Complete,
        at: Reverse(u64::MAX),
        value: 0,
    };

    pub(super) fn has_failed(&self) -> bool {
        self.class == Class::Failed
    }

    pub(super) fn is_complete(&self) -> bool {
        self.class == Class::Complete
    }

    /// The key without the value, so that trials that differ only in their values have the same
    /// one.
    pub(super) fn without_value(self) -> SortKey {
        SortKey { value: 0, ..self }
    }
}

impl Trial {
    fn sort_key(&self, goal: Goal) -> Option<SortKey> {
        let (class, at, value) = match (self.ending, self.result) {
            (Some(Ending::Failed), _) => (Class::Failed, 0, 0),
            (Some(Ending::Completed), Some((_, value))) => (Class::Complete, 0, goal.rank(value)),
            (_, Some((at, value))) => (Class::Partial, at, goal.rank(value)),
            (ending, None) => match self.violation {
                Some(violation) => (Class::Infeasible, 0, rank_of_violation(violation)),
                None if ending == Some(Ending::Completed) => (Class::Failed, 0, 0),
                None => return None,
            },
        };
        Some(SortKey {
            class,
            at: Reverse(at),
            value,
        })
    }
}

#[cfg(test)]
mod tests;
