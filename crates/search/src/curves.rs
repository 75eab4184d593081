//! The learning curves of a sweep's trials, reduced to what a forecast needs: two values for each
//! rung that a trial has reached.
//!
//! Values are stored as ranks ([`Goal::rank`]), so that equal histories give equal states.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::cohort::Cohorts;
use crate::{Event, Goal};

/// The number of trials on a rung that are used: those with the highest numbers, so that the order
/// of their results does not matter. This limits the cost of a forecast.
const RECENT_MAX: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Curves {
    goal: Goal,
    /// The units of training at each rung, ascending. The last one is a full training.
    targets: Vec<u64>,
    /// For each rung, the newest trials that have reached it.
    recent: Vec<BTreeSet<u32>>,
    trials: BTreeMap<u32, Curve>,
    #[serde(default)]
    pub(crate) cohorts: Cohorts,
    /// By trial and rung, the cohorts other than 0.
    #[serde(default)]
    late: BTreeMap<(u32, usize), u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Curve {
    /// The units of training at the last value.
    last: u64,
    /// The rank of the best value.
    best: u64,
    /// The rank of the best value up to half of each rung's units, for the rungs whose half the
    /// trial has passed.
    halfway: Vec<u64>,
    /// The rank of the best value up to each rung that the trial has reached.
    at_rungs: Vec<u64>,
}

/// A learning curve at a rung.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Progress {
    /// The best loss so far. Smaller is better, whatever the goal.
    pub(crate) loss: f64,
    /// By how much it fell in the second half of the training so far.
    pub(crate) gain: f64,
}

impl Curves {
    /// `targets` must be ascending and not empty.
    pub(crate) fn new(goal: Goal, targets: Vec<u64>) -> Curves {
        Curves {
            goal,
            recent: vec![BTreeSet::new(); targets.len()],
            targets,
            trials: BTreeMap::new(),
            cohorts: Cohorts::One,
            late: BTreeMap::new(),
        }
    }

    pub(crate) fn targets(&self) -> &[u64] {
        &self.targets
    }

    /// Adds the value of an event, if it has one that is newer than the trial's last. Infinite
    /// values count as NaN.
    ///
    /// Returns the highest rung that the trial has reached with this value, if it has reached a new
    /// one.
    pub(crate) fn observe(&mut self, event: &Event) -> Option<usize> {
        let number = event.number();
        let (at, rank) = event.rank(self.goal)?;
        let is_infinite = Goal::Minimize.value(rank).is_infinite();
        let rank = if is_infinite { u64::MAX } else { rank };
        if self.trials.get(&number).is_some_and(|old| at <= old.last) {
            return None;
        }
        let curve = self.trials.entry(number).or_insert(Curve {
            last: at,
            best: rank,
            halfway: Vec::new(),
            at_rungs: Vec::new(),
        });
        let halves_passed = self.targets.partition_point(|target| target / 2 < at);
        curve.halfway.resize(halves_passed, curve.best);
        curve.last = at;
        curve.best = curve.best.min(rank);
        let before = curve.at_rungs.len();
        let reached = self.targets.partition_point(|target| *target <= at);
        curve.at_rungs.resize(reached, curve.best);
        for rung in before..reached {
            let cohort = self.cohorts.of(self.targets[rung], at);
            if cohort > 0 {
                self.late.insert((number, rung), cohort);
            }
            let recent = &mut self.recent[rung];
            recent.insert(number);
            if recent.len() > RECENT_MAX {
                recent.pop_first();
            }
        }
        (reached > before).then(|| reached - 1)
    }

    pub(crate) fn forget(&mut self, number: u32) {
        self.trials.remove(&number);
        self.late.retain(|(trial, _), _| *trial != number);
        for recent in &mut self.recent {
            recent.remove(&number);
        }
    }

    /// The newest trials that have reached a rung.
    pub(crate) fn recent(&self, rung: usize) -> impl Iterator<Item = u32> {
        self.recent[rung].iter().copied()
    }

    pub(crate) fn cohort(&self, number: u32, rung: usize) -> u64 {
        self.late.get(&(number, rung)).copied().unwrap_or(0)
    }

    /// The highest rung that a trial has reached.
    pub(crate) fn highest_rung(&self, number: u32) -> Option<usize> {
        self.trials.get(&number)?.at_rungs.len().checked_sub(1)
    }

    /// The rank of a trial's best value up to a rung. See [`Event::rank`].
    pub(crate) fn rank(&self, number: u32, rung: usize) -> Option<u64> {
        self.trials.get(&number)?.at_rungs.get(rung).copied()
    }

    /// `None` if the trial has not reached the rung, or has no finite value that meets the
    /// requirements up to there.
    pub(crate) fn progress(&self, number: u32, rung: usize) -> Option<Progress> {
        let loss_of = |rank: &u64| Some(Goal::Minimize.value(*rank)).filter(|v| v.is_finite());
        let curve = self.trials.get(&number)?;
        let loss = loss_of(curve.at_rungs.get(rung)?)?;
        let halfway = curve.halfway.get(rung).and_then(loss_of);
        let gain = halfway.map_or(0.0, |halfway| halfway - loss);
        Some(Progress { loss, gain })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the loss and the gain on the rungs at 2, 5 and 12 after these values.
    #[track_caller]
    fn check(goal: Goal, values: &[(u64, f64)], expected: [Option<(f64, f64)>; 3]) {
        let mut curves = Curves::new(goal, vec![2, 5, 12]);
        for &(at, value) in values {
            let number = 7;
            curves.observe(&Event::Observed { number, at, value });
        }
        let found = [0, 1, 2].map(|rung| curves.progress(7, rung).map(|p| (p.loss, p.gain)));
        assert_eq!(found, expected);
    }

    #[test]
    fn a_rung_has_the_best_loss_and_its_gain_since_half_the_training() {
        let values = [(1, 9.0), (2, 7.0), (3, 4.0), (4, 3.0), (5, 6.0), (6, 1.0)];
        let expected = [Some((7.0, 2.0)), Some((3.0, 4.0)), None];
        check(Goal::Minimize, &values, expected);
        check(Goal::Maximize, &values.map(|(at, v)| (at, -v)), expected);
    }

    #[test]
    fn one_value_may_reach_several_rungs() {
        let expected = [Some((4.0, 0.0)), Some((4.0, 0.0)), Some((1.0, 3.0))];
        check(Goal::Minimize, &[(10, 4.0), (20, 1.0)], expected);
    }

    #[test]
    fn repeated_values_and_those_that_are_not_finite_do_not_count() {
        let values = [
            (1, f64::NEG_INFINITY),
            (2, f64::NAN),
            (2, 1.0),
            (5, 3.0),
            (4, 0.0),
        ];
        check(Goal::Minimize, &values, [None, Some((3.0, 0.0)), None]);
    }

    #[test]
    fn only_the_newest_trials_of_a_rung_are_used() {
        let mut curves = Curves::new(Goal::Minimize, vec![2, 5]);
        for number in 0..200 {
            let at = 2;
            let value = 1.0;
            let reached = curves.observe(&Event::Observed { number, at, value });
            assert_eq!(reached, Some(0));
        }
        assert!(curves.recent(0).eq(72..200));
    }
}
