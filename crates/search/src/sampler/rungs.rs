//! The rungs of a scheduler as models use them: for each rung, the trials that reached it, sorted
//! by their value there.
//!
//! Models compare trials on a single rung, so that a value after one epoch is never compared with
//! one after 27. They use the highest rung that enough trials have reached.
//!
//! Source: Falkner, Klein and Hutter 2018, BOHB, <https://arxiv.org/abs/1807.01774>, section 4 (the
//! largest budget with at least `N_min + 2` observations, where `N_min` is the number of dimensions
//! plus one).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::Goal;

/// The lowest rung first. Empty if the scheduler has no rungs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Rungs {
    rungs: Vec<RungRanking>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct RungRanking {
    /// The units of training after which trials reach it.
    target: u64,
    /// The rank of each trial's best value up to this rung, and the number of the trial.
    ranked: BTreeSet<(u64, u32)>,
}

impl RungRanking {
    /// Whether there are enough trials to fit a model with this number of dimensions.
    fn has_enough(&self, dimensions: usize) -> bool {
        self.ranked.len() >= dimensions + 3
    }
}

impl Rungs {
    /// `targets` must be ascending.
    pub(super) fn new(targets: &[u64]) -> Rungs {
        let rung = |target: &u64| RungRanking {
            target: *target,
            ranked: BTreeSet::new(),
        };
        Rungs {
            rungs: targets.iter().map(rung).collect(),
        }
    }

    /// The number of rungs that a trial has reached after this many units.
    pub(super) fn reached(&self, at: u64) -> usize {
        self.rungs.partition_point(|rung| rung.target <= at)
    }

    /// - `values`: the trial's best value up to each rung that it has reached.
    pub(super) fn insert(&mut self, goal: Goal, number: u32, values: &[f64]) {
        for (rung, value) in self.rungs.iter_mut().zip(values) {
            rung.ranked.insert((goal.rank(*value), number));
        }
    }

    pub(super) fn remove(&mut self, goal: Goal, number: u32, values: &[f64]) {
        for (rung, value) in self.rungs.iter_mut().zip(values) {
            rung.ranked.remove(&(goal.rank(*value), number));
        }
    }

    /// The rung on which trials are compared: the highest one with enough trials for this number of
    /// dimensions, or the lowest. `None` if there are no rungs.
    pub(super) fn rung_of_comparison(&self, dimensions: usize) -> Option<usize> {
        let has_enough_trials = |rung: &RungRanking| rung.has_enough(dimensions);
        let highest = self.rungs.iter().rposition(has_enough_trials);
        (!self.rungs.is_empty()).then_some(highest.unwrap_or(0))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rungs.is_empty()
    }

    /// The number of trials on the last rung, if there are enough of them.
    pub(super) fn on_last_rung(&self, dimensions: usize) -> Option<usize> {
        let last = self.rungs.last()?;
        last.has_enough(dimensions).then_some(last.ranked.len())
    }

    pub(super) fn count(&self, rung: usize) -> usize {
        self.rungs[rung].ranked.len()
    }

    /// The numbers of the trials on a rung, best first.
    pub(super) fn numbers(&self, rung: usize) -> impl Iterator<Item = u32> {
        self.rungs[rung].ranked.iter().map(|(_, number)| *number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the rung of comparison if the rungs have this many trials. In two dimensions, five
    /// trials are enough.
    #[track_caller]
    fn check(counts: &[u32], expected: Option<usize>) {
        let targets: Vec<u64> = (0..counts.len() as u32).map(|i| 3u64.pow(i)).collect();
        let mut rungs = Rungs::new(&targets);
        for number in 0..counts.iter().copied().max().unwrap_or(0) {
            let reached = counts.iter().filter(|count| number < **count).count();
            rungs.insert(Goal::Maximize, number, &vec![f64::from(number); reached]);
        }
        assert_eq!(rungs.rung_of_comparison(2), expected, "{counts:?}");
        if let Some(rung) = expected {
            let best_first: Vec<u32> = rungs.numbers(rung).collect();
            let all: Vec<u32> = (0..counts[rung]).rev().collect();
            assert_eq!(best_first, all);
            assert_eq!(rungs.count(rung), all.len());
        }
    }

    #[test]
    fn trials_are_compared_on_the_highest_rung_with_enough_of_them() {
        check(&[], None);
        check(&[0, 0], Some(0));
        check(&[4, 2], Some(0));
        check(&[9, 4], Some(0));
        check(&[9, 5], Some(1));
        check(&[20, 9, 5], Some(2));
        check(&[20, 9, 4, 1], Some(1));
    }

    #[test]
    fn a_rung_is_reached_at_its_target() {
        let rungs = Rungs::new(&[1, 3, 9]);
        let reached = [0, 1, 2, 3, 8, 9, 100].map(|at| rungs.reached(at));
        assert_eq!(reached, [0, 1, 1, 2, 2, 3, 3]);
    }
}
