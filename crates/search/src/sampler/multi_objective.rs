//! The additional state of a search with several objectives: the values of each trial, and the
//! Pareto front of the complete ones.
//!
//! The result of a trial is its evaluation with the best first objective. Trials are compared as in
//! `history`. Those that differ only in their values are sorted into fronts: the first front has
//! the trials that no other trial dominates, the second one those that only trials of the first
//! front dominate, and so on (nondominated sorting).
//!
//! Source: Deb et al. 2002, A fast and elitist multiobjective genetic algorithm: NSGA-II, sections
//! III A and VI, <https://doi.org/10.1109/4235.996017>.

mod crowding;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::history::{EvaluatedTrial, History, SortKey};
use super::{Context, evenly};
use crate::front::{FrontScan, Ranks};
use crate::volume::{Losses, losses};
use crate::{Event, Goal};
pub(super) use crowding::least_crowded;
use crowding::least_crowded_first;

/// Maximum number of trials that are used from the front of the complete ones: the least crowded
/// ones.
const FRONT_MAX: usize = 500;
/// From a longer front, this many trials are taken at even distances along the first objective,
/// before crowding is computed.
const THINNED_MAX: usize = 2_000;
/// Maximum number of other trials that are used: the newest ones. All three limits bound the cost
/// of a suggestion.
const NEWEST_MAX: usize = 1_000;

/// Empty in a search with one objective.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct MultiObjective {
    goals: Vec<Goal>,
    /// The losses of each trial with values.
    losses: BTreeMap<u32, Losses>,
    /// The Pareto front: the complete trials that no other one dominates, sorted by their losses.
    front: Vec<(Losses, u32)>,
}

/// A trial with its losses.
#[derive(Clone, Copy, Debug)]
pub(super) struct ScoredTrial<'a> {
    pub(super) trial: EvaluatedTrial<'a>,
    pub(super) losses: Losses,
}

/// The trials that are used, sorted from best to worst.
#[derive(Clone, Debug, Default)]
pub(super) struct SortedTrials<'a> {
    /// The best front first. Within a front, sorted by losses.
    pub(super) fronts: Vec<Vec<ScoredTrial<'a>>>,
    /// The infeasible trials, the smallest violation first.
    pub(super) infeasible: Vec<EvaluatedTrial<'a>>,
}

impl<'a> SortedTrials<'a> {
    /// All trials from the best to the worst. Within a front, the least crowded come first.
    pub(super) fn best_first(&self) -> Vec<EvaluatedTrial<'a>> {
        let mut trials = Vec::new();
        for front in &self.fronts {
            let losses: Vec<Losses> = front.iter().map(|scored| scored.losses).collect();
            let order = least_crowded_first(&losses).into_iter();
            trials.extend(order.map(|i| front[i].trial));
        }
        trials.extend_from_slice(&self.infeasible);
        trials
    }
}

impl MultiObjective {
    pub(super) fn new(goals: &[Goal]) -> MultiObjective {
        MultiObjective {
            goals: goals.to_vec(),
            ..MultiObjective::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.goals.is_empty()
    }

    /// The number of objectives.
    pub(super) fn objectives(&self) -> usize {
        self.goals.len()
    }

    /// The losses of a trial, if it has a value.
    pub(super) fn losses(&self, number: u32) -> Option<&Losses> {
        self.losses.get(&number)
    }

    /// Updates the history and the front with a result. Results with the wrong number of values,
    /// with a value that is not finite, or of the first objective only are ignored.
    pub(super) fn learn(&mut self, history: &mut History, event: &Event) {
        let Some(&goal) = self.goals.first() else {
            return;
        };

        let number = event.number();
        let before = self.losses_if_complete(history, number);
        match event {
            Event::Created { .. } | Event::Observed { .. } | Event::Timed { .. } => return,
            Event::ObservedAll { at, values, .. } => {
                let Some(losses) = losses(&self.goals, values, 0.0) else {
                    return;
                };
                if !history.contains(number) || !losses.iter().all(|loss| loss.is_finite()) {
                    return;
                }
                history.observe(goal, number, *at, values[0]);
                let kept = self.losses.entry(number).or_insert(losses);
                if losses[0] < kept[0] {
                    *kept = losses;
                }
            }
            Event::Violated {
                violation, before, ..
            } => {
                history.record_violation(goal, number, *violation, *before);
                if *before && !violation.is_nan() {
                    self.losses.remove(&number);
                }
            }
            Event::Ended { ending, .. } => history.end(goal, number, *ending),
        }

        let after = self.losses_if_complete(history, number);
        if before != after {
            self.update_front(history, number, before, after);
        }
    }

    /// The losses of a trial, if it is complete.
    fn losses_if_complete(&self, history: &History, number: u32) -> Option<Losses> {
        let goal = *self.goals.first()?;
        let sort_key = history.sort_key(goal, number)?;
        let losses = self.losses.get(&number).copied();
        losses.filter(|_| sort_key.is_complete())
    }

    fn update_front(
        &mut self,
        history: &History,
        number: u32,
        before: Option<Losses>,
        after: Option<Losses>,
    ) {
        let position = |losses| {
            self.front
                .binary_search_by(|kept| compare(kept, &(losses, number)))
        };
        if before.is_some_and(|losses| position(losses).is_ok()) {
            // The changed trial may have dominated others that now belong to the front, so the
            // whole front is computed again. This happens seldom.
            self.front.clear();
            let numbers: Vec<u32> = self.losses.keys().copied().collect();
            for number in numbers {
                if let Some(losses) = self.losses_if_complete(history, number) {
                    self.insert(losses, number);
                }
            }
        } else if let Some(losses) = after {
            self.insert(losses, number);
        }
    }

    /// Adds a trial to the front unless another one dominates it. Takes time proportional to the
    /// length of the front.
    fn insert(&mut self, losses: Losses, number: u32) {
        let at = self
            .front
            .partition_point(|kept| compare(kept, &(losses, number)).is_lt());
        if self.front[..at]
            .iter()
            .any(|kept| dominates(&kept.0, &losses))
        {
            return;
        }
        // Only later points can be dominated, because they are not better in the first objective.
        let mut i = 0;
        self.front.retain(|kept| {
            i += 1;
            i <= at || !dominates(&losses, &kept.0)
        });
        self.front.insert(at, (losses, number));
    }

    /// The best trials: whole fronts until there are at least `count` trials or none are left, then
    /// infeasible trials.
    pub(super) fn sorted<'a>(context: &Context<'a>, count: usize) -> SortedTrials<'a> {
        let mut rest: Vec<(SortKey, Ranks, ScoredTrial<'a>)> = MultiObjective::used(context);
        rest.sort_unstable_by_key(|(sort_key, ranks, scored)| {
            (*sort_key, *ranks, scored.trial.number)
        });
        let mut sorted = SortedTrials::default();
        let mut found = 0;
        while found < count && !rest.is_empty() {
            let best_key = rest[0].0;
            let mut scan = FrontScan::default();
            let mut front = Vec::new();
            rest.retain(|(sort_key, ranks, scored)| {
                let is_on_front = *sort_key == best_key && scan.add(*ranks);
                if is_on_front {
                    front.push(*scored);
                }
                !is_on_front
            });
            found += front.len();
            sorted.fronts.push(front);
        }
        if found < count {
            let infeasible = context
                .history
                .infeasible(context.goal)
                .take_while(|trial| trial.violation.is_some());
            sorted.infeasible = infeasible.take(count - found).collect();
        }
        sorted
    }

    /// The trials that are used, each with the keys by which it is sorted.
    fn used<'a>(context: &Context<'a>) -> Vec<(SortKey, Ranks, ScoredTrial<'a>)> {
        let history = context.history;
        let goal = context.goal;
        let multi_objective = context.multi_objective;
        let scored = |trial: EvaluatedTrial<'a>| {
            let losses = *multi_objective.losses.get(&trial.number)?;
            let sort_key = history.sort_key(goal, trial.number)?.without_value();
            let ranks = losses.map(|loss| Goal::Minimize.rank(loss));
            trial.loss?;
            Some((sort_key, ranks, ScoredTrial { trial, losses }))
        };
        let mut numbers = multi_objective.least_crowded();
        let front = numbers
            .iter()
            .filter_map(|number| history.result_of(goal, *number));
        let mut trials: Vec<_> = front.filter_map(scored).collect();
        numbers.sort_unstable();
        let newest = history.newest(goal).take(NEWEST_MAX);
        let is_other = |trial: &EvaluatedTrial<'_>| numbers.binary_search(&trial.number).is_err();
        trials.extend(newest.filter(is_other).filter_map(scored));
        trials
    }

    /// The numbers of the trials on the front, or of the least crowded ones if the front is long.
    fn least_crowded(&self) -> Vec<u32> {
        let thinned = evenly(&self.front, THINNED_MAX);
        let kept = least_crowded(thinned, FRONT_MAX, |(losses, _)| *losses);
        kept.into_iter().map(|(_, number)| number).collect()
    }
}

fn compare(a: &(Losses, u32), b: &(Losses, u32)) -> std::cmp::Ordering {
    let pairs = a.0.iter().zip(&b.0);
    let by_losses = pairs.fold(std::cmp::Ordering::Equal, |order, (a, b)| {
        order.then(a.total_cmp(b))
    });
    by_losses.then(a.1.cmp(&b.1))
}

fn dominates(a: &Losses, b: &Losses) -> bool {
    a != b && a.iter().zip(b).all(|(a, b)| a <= b)
}

#[cfg(test)]
mod tests;
