//! Successive halving for trials that cannot pause: a trial continues at a rung if it is among the
//! best `1 / eta` of all trials that have reached this rung so far. Otherwise it is stopped.
//!
//! Source: Li et al. 2020, A system for massively parallel hyperparameter tuning,
//! <https://arxiv.org/abs/1810.05934>, in the variant without promotions, which Ray Tune and Syne
//! Tune call stopping.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{RungPlan, StopReason, Verdict};
use crate::cohort::Cohorts;
use crate::{Event, Goal};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Stopping {
    goal: Goal,
    eta: u32,
    rungs: Vec<StoppingRung>,
    live: BTreeMap<u32, Track>,
    ended: BTreeSet<u32>,
    #[serde(default)]
    pub(super) cohorts: Cohorts,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct StoppingRung {
    /// Units of training.
    at: u64,
    /// The ranks of the trials' best values up to this rung, best first.
    ranks: Vec<u64>,
    /// The same for the other cohorts.
    #[serde(default)]
    late: BTreeMap<u64, Vec<u64>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Track {
    /// The units of its last value.
    last: Option<u64>,
    /// The rank of the best value so far.
    best: Option<u64>,
    /// The number of rungs that it has passed.
    passed: usize,
    stopped: Option<StopReason>,
}

impl Stopping {
    /// Rungs at `min`, `min * eta`, ... below `max`.
    pub(super) fn new(goal: Goal, min: u64, max: u64, eta: u32) -> Stopping {
        let units = std::iter::successors(Some(min), |at| at.checked_mul(eta.into()));
        let rungs = units.take_while(|at| *at < max).map(|at| StoppingRung {
            at,
            ranks: Vec::new(),
            late: BTreeMap::new(),
        });
        Stopping {
            goal,
            eta,
            rungs: rungs.collect(),
            live: BTreeMap::new(),
            ended: BTreeSet::new(),
            cohorts: Cohorts::One,
        }
    }

    pub(super) fn is_live(&self, number: u32) -> bool {
        self.live.contains_key(&number)
    }

    /// The expected number of trials on each rung, if good and bad trials come in random order.
    /// Trials end after `budget` units.
    pub(super) fn plan(&self, mut trials: u32, budget: u64) -> Vec<RungPlan> {
        let mut plan = Vec::new();
        for target in self.rungs.iter().map(|rung| rung.at).chain([budget]) {
            plan.push(RungPlan { target, trials });
            let first = trials.min(self.eta - 1); // these always continue
            trials = first + (trials - first) / self.eta;
        }
        plan
    }

    pub(super) fn observe(&mut self, event: &Event) -> Verdict {
        match event {
            Event::Created { number, .. } => {
                if !self.ended.contains(number) {
                    self.live.entry(*number).or_default();
                }
                Verdict::Continue
            }
            Event::Observed { number, at, value } => self.take_value(*number, *at, *value),
            Event::Ended { number, .. } => {
                self.live.remove(number);
                self.ended.insert(*number);
                Verdict::Continue
            }
            // `Scheduler::observe` replaces them by `Observed`.
            Event::Violated { .. } | Event::ObservedAll { .. } | Event::Timed { .. } => {
                Verdict::Continue
            }
        }
    }

    fn take_value(&mut self, number: u32, at: u64, value: f64) -> Verdict {
        if self.ended.contains(&number) {
            return Verdict::Continue;
        }

        let track = self.live.entry(number).or_default();
        if let Some(reason) = &track.stopped {
            return Verdict::Stop {
                reason: reason.clone(),
            };
        }

        if track.last.is_some_and(|last| at <= last) {
            return Verdict::Continue;
        }

        track.last = Some(at);
        let rank = self.goal.rank(value);
        let best = track.best.map_or(rank, |best| best.min(rank));
        track.best = Some(best);
        while let Some(rung) = self.rungs.get_mut(track.passed)
            && rung.at <= at
        {
            track.passed += 1;
            let ranks = match self.cohorts.of(rung.at, at) {
                0 => &mut rung.ranks,
                cohort => rung.late.entry(cohort).or_default(),
            };
            let better = ranks.partition_point(|other| *other < best);
            ranks.insert(better, best);
            let trials = u32::try_from(ranks.len()).unwrap_or(u32::MAX);
            // The first trials always continue, because there are too few to compare them with.
            let kept = trials / self.eta;
            if kept > 0 && better >= kept as usize {
                let best = self.goal.value(best);
                let reason = StopReason::BelowRung {
                    at: rung.at,
                    best: (!best.is_nan()).then_some(best),
                    kept,
                    trials,
                };
                track.stopped = Some(reason.clone());
                return Verdict::Stop { reason };
            }
        }

        Verdict::Continue
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Ending;

    /// Checks which trials are stopped if they report these values after `at` units, one after the
    /// other.
    #[track_caller]
    fn check(at: u64, values: &[f64], stopped: &[u32]) {
        let mut scheduler = Stopping::new(Goal::Minimize, 1, 9, 3);
        let mut found = Vec::new();
        for (number, value) in (0..).zip(values) {
            let event = Event::Observed {
                number,
                at,
                value: *value,
            };
            let verdict = scheduler.observe(&event);
            assert_eq!(scheduler.observe(&event), verdict, "observed again");
            if matches!(verdict, Verdict::Stop { .. }) {
                found.push(number);
            }
        }
        assert_eq!(found, stopped, "{values:?}");
    }

    #[test]
    fn a_third_of_the_trials_on_a_rung_continues() {
        check(1, &[5.0, 6.0], &[]);
        check(1, &[5.0, 6.0, 7.0], &[2]);
        check(1, &[5.0, 6.0, 4.0], &[]);
        check(1, &[5.0, 6.0, 4.0, 4.5, 3.0, 3.5], &[3]);
        check(1, &[1.0, 2.0, f64::NAN], &[2]);
        // No trial is stopped at `max`, because it ends there anyway.
        check(9, &[1.0, 2.0, 3.0], &[2]);
        let mut last = Stopping::new(Goal::Minimize, 9, 9, 3);
        let value = |number| Event::Observed {
            number,
            at: 9,
            value: f64::from(number),
        };
        assert!((0..9).all(|number| last.observe(&value(number)) == Verdict::Continue));
    }

    #[test]
    fn a_trial_that_has_ended_is_not_stopped_again() {
        let mut scheduler = Stopping::new(Goal::Maximize, 1, 9, 2);
        for number in [0, 1] {
            let at = 1;
            let value = f64::from(number);
            scheduler.observe(&Event::Observed { number, at, value });
        }
        let ending = Ending::Pruned;
        scheduler.observe(&Event::Ended { number: 0, ending });
        let late = Event::Observed {
            number: 0,
            at: 3,
            value: -9.0,
        };
        assert_eq!(scheduler.observe(&late), Verdict::Continue);
        assert!(scheduler.is_live(1) && !scheduler.is_live(0));
    }
}
