//! Decides when a run has ended and how the next one starts (BIPOP-CMA-ES). Runs with large and
//! with small generations alternate, so that both kinds use about as many trials.
//!
//! Source: Hansen 2009, Benchmarking a BI-population CMA-ES on the BBOB-2009 function testbed,
//! section 2, <https://doi.org/10.1145/1570256.1570333>; the end of a run as in its section 2 and
//! in Hansen 2016, appendix B.3.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

/// Maximum number of times that the size of generations is doubled.
const DOUBLINGS_MAX: u32 = 9;

/// The kind of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Regime {
    First,
    /// Its generations are twice as large as those of the last large run.
    Large,
    /// The size of its generations and its initial step size are random.
    Small,
}

/// How a run starts.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) regime: Regime,
    /// Trials per generation.
    pub(super) size: usize,
    /// The initial step size, relative to that of the first run.
    pub(super) width: f64,
    /// Maximum number of trials of the run.
    pub(super) trials_max: Option<u64>,
}

/// The restarts so far.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Restarts {
    pub(super) count: u32,
    /// How many times the size of generations has been doubled.
    doublings: u32,
    /// The number of trials that all large runs, all small runs, and the last large run have used.
    spent_large: u64,
    spent_small: u64,
    spent_last_large: u64,
}

impl Restarts {
    /// Plans the next run, after a run that used `spent` trials.
    ///
    /// - `default`: the size of the first run's generations.
    /// - `draw`: returns random numbers in [0, 1).
    pub(super) fn next(
        &mut self,
        ended: Plan,
        spent: u64,
        default: usize,
        mut draw: impl FnMut() -> f64,
    ) -> Plan {
        self.count = self.count.saturating_add(1);
        match ended.regime {
            Regime::First => {}
            Regime::Large => {
                self.spent_large += spent;
                self.spent_last_large = spent;
            }
            Regime::Small => self.spent_small += spent,
        }
        if self.doublings == 0 || self.spent_large <= self.spent_small {
            self.doublings = (self.doublings + 1).min(DOUBLINGS_MAX);
            return Plan {
                regime: Regime::Large,
                size: default << self.doublings,
                width: 1.0,
                trials_max: None,
            };
        }
        let ratio = 0.5 * libm::pow(2.0, f64::from(self.doublings));
        let a = draw();
        let b = draw();
        let size = libm::floor(default as f64 * libm::pow(ratio, a * a)) as usize;
        Plan {
            regime: Regime::Small,
            size: size.max(default),
            width: libm::pow(10.0, -2.0 * b),
            trials_max: Some((self.spent_last_large / 2).max(1)),
        }
    }
}

/// The best losses of the last generations, from which follows whether a run has converged.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct RecentLosses {
    /// The best loss of each of the newest generations, oldest first.
    recent: VecDeque<f64>,
    /// The best loss of the run.
    best: Option<f64>,
    /// Generations since the best loss was found.
    since_best: u32,
}

impl RecentLosses {
    /// Adds the best and the worst loss of a generation.
    pub(super) fn add(&mut self, best: f64, worst: f64, n: usize, size: usize) -> Trend {
        if self.best.is_none_or(|best_so_far| best < best_so_far) {
            self.best = Some(best);
            self.since_best = 0;
        } else {
            self.since_best = self.since_best.saturating_add(1);
        }
        let window = 10 + (30 * n).div_ceil(size.max(1));
        self.recent.push_back(best);
        while self.recent.len() > window {
            self.recent.pop_front();
        }
        let low = self.recent.iter().copied().fold(best, f64::min);
        let high = self.recent.iter().copied().fold(worst, f64::max);
        let flat = high - low <= 1e-13 * low.abs().max(high.abs());
        if flat && self.recent.len() == window {
            Trend::Flat
        } else if self.since_best as usize >= 40 + 2 * window {
            self.since_best = 0;
            Trend::Stagnant
        } else {
            Trend::Improving
        }
    }
}

/// Whether a run still finds better losses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trend {
    Improving,
    /// All losses are practically equal.
    Flat,
    /// Losses differ, but there has been no new best loss for a long time. After it is returned,
    /// counting starts again.
    Stagnant,
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Plan = Plan {
        regime: Regime::First,
        size: 10,
        width: 1.0,
        trials_max: None,
    };

    #[test]
    fn large_and_small_runs_take_turns_by_their_cost() {
        let mut restarts = Restarts::default();
        let mut next = |plan, spent| restarts.next(plan, spent, 10, || 0.5);
        let doublings = next(FIRST, 1_000);
        assert_eq!(
            (doublings.regime, doublings.size, doublings.trials_max),
            (Regime::Large, 20, None)
        );
        let small = next(doublings, 2_000);
        assert_eq!(
            (small.regime, small.size, small.trials_max),
            (Regime::Small, 10, Some(1_000))
        );
        assert!((small.width - 0.1).abs() < 1e-15);
        let again = next(small, 900);
        assert_eq!(again.regime, Regime::Small);
        let doublings = next(again, 1_100);
        assert_eq!((doublings.regime, doublings.size), (Regime::Large, 40));
        let small = next(doublings, 100);
        assert_eq!(
            (small.regime, small.size, small.trials_max),
            (Regime::Small, 11, Some(50))
        );
    }

    /// Checks in which generation a run in 2 dimensions with these losses first stops improving,
    /// and how.
    #[track_caller]
    fn check(best: impl Fn(u32) -> f64, expected: Option<(u32, Trend)>) {
        let mut progress = RecentLosses::default();
        let trends = (0..1_000).map(|i| (i, progress.add(best(i), best(i), 2, 6)));
        let stopped = trends
            .into_iter()
            .find(|(_, trend)| *trend != Trend::Improving);
        assert_eq!(stopped, expected);
    }

    #[test]
    fn a_run_ends_without_progress() {
        check(|_| 3.0, Some((19, Trend::Flat))); // 10 + 30 * 2 / 6 generations
        check(|i| f64::from(i % 2), Some((80, Trend::Stagnant))); // none better for 40 + 2 * 20
        check(|i| -f64::from(i), None);
        check(|i| libm::pow(0.8, f64::from(i)), None);
    }
}
