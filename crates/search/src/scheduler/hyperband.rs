//! Asynchronous Hyperband: brackets that start at different rungs, each of which is an ASHA.
//!
//! Source: Li et al. 2018, Hyperband: a novel bandit-based approach to hyperparameter optimization,
//! JMLR 18(185), Algorithm 1 (s_max, n and r of a bracket),
//! <https://jmlr.org/papers/v18/16-558.html>; asynchronous brackets as in Li et al. 2020,
//! <https://arxiv.org/abs/1810.05934>, section 3. In the paper one bracket follows another. Here
//! trials are distributed to all brackets in proportion to their sizes, and all brackets run at the
//! same time.

use serde::{Deserialize, Serialize};

use super::RungPlan;
use super::asha::Asha;
use crate::Goal;

/// 2^64 divided by the golden ratio. Its multiples modulo 2^64 are distributed evenly.
const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;
/// Up to this many trials, the trials of each bracket are counted for a plan. For more, the counts
/// are estimated from the sizes.
const COUNTED_MAX: u32 = 1 << 20;

/// A bracket in a round of Hyperband.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bracket {
    /// The units at which its trials are compared, ascending.
    pub rungs: Vec<u64>,
    /// Number of trials at its start.
    pub trials: u64,
}

/// The brackets of a round (s_max, n and r of Algorithm 1), the one with the most rungs first.
///
/// Requires `0 < min <= max` and `eta >= 2`.
pub fn brackets(min: u64, max: u64, eta: u32) -> Vec<Bracket> {
    let rungs = targets(min, max, eta);
    let sizes = sizes(rungs.len(), eta).into_iter().enumerate();
    let bracket = |(first, trials)| Bracket {
        rungs: rungs[first..].to_vec(),
        trials,
    };
    sizes.map(bracket).collect()
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hyperband {
    eta: u32,
    /// The one with the most rungs first. Bracket i does not have the first i rungs.
    pub(super) brackets: Vec<Asha>,
    /// Configurations per bracket in a round of Algorithm 1.
    sizes: Vec<u64>,
}

impl Hyperband {
    /// Requires `0 < min <= max` and `eta >= 2`.
    pub(super) fn new(goal: Goal, min: u64, max: u64, eta: u32) -> Hyperband {
        let round = brackets(min, max, eta);
        Hyperband {
            eta,
            sizes: round.iter().map(|bracket| bracket.trials).collect(),
            brackets: round
                .into_iter()
                .map(|bracket| Asha::with_targets(goal, eta, bracket.rungs))
                .collect(),
        }
    }

    /// The bracket of a trial, which depends only on its number. For each n, the first n trials are
    /// distributed almost exactly in proportion to the sizes.
    pub(super) fn bracket(&self, number: u32) -> usize {
        let total: u64 = self.sizes.iter().fold(0, |sum, n| sum.saturating_add(*n));
        let uniform = u64::from(number).wrapping_mul(GOLDEN);
        let mut position = ((u128::from(uniform) * u128::from(total)) >> 64) as u64;
        for (bracket, size) in self.sizes.iter().enumerate() {
            if position < *size {
                return bracket;
            }
            position -= size;
        }
        0
    }

    /// The number of trials on each rung, summed over all brackets.
    pub(super) fn plan(&self, trials: u32) -> Vec<RungPlan> {
        let counts = self.counts(trials);
        let rungs = self.brackets[0].targets().iter().enumerate();
        rungs
            .map(|(rung, &target)| {
                let reaching = |(bracket, count): (usize, &u32)| {
                    let steps = rung.saturating_sub(bracket) as u32;
                    let divisor = u64::from(self.eta).saturating_pow(steps);
                    (u64::from(*count) / divisor) as u32
                };
                let trials = counts.iter().enumerate().map(reaching).sum();
                RungPlan { target, trials }
            })
            .collect()
    }

    /// How many of the first `trials` trials each bracket gets.
    fn counts(&self, trials: u32) -> Vec<u32> {
        let mut counts = vec![0u32; self.brackets.len()];
        if trials <= COUNTED_MAX {
            for number in 0..trials {
                counts[self.bracket(number)] += 1;
            }
            return counts;
        }
        let total: u128 = self.sizes.iter().map(|n| u128::from(*n)).sum();
        for (count, size) in counts.iter_mut().zip(&self.sizes) {
            *count = (u128::from(trials) * u128::from(*size) / total) as u32;
        }
        counts
    }
}

/// `max / eta^s`, rounded down, for s from the largest that gives at least `min` down to 0.
fn targets(min: u64, max: u64, eta: u32) -> Vec<u64> {
    let eta = u64::from(eta);
    let mut targets: Vec<u64> = std::iter::successors(Some(max), |target| {
        (target / eta >= min).then_some(target / eta)
    })
    .collect();
    targets.reverse();
    targets
}

/// `ceil((s_max + 1) / (s + 1) * eta^s)` for s from s_max down to 0.
fn sizes(brackets: usize, eta: u32) -> Vec<u64> {
    let total = brackets as u64;
    (1..=total)
        .rev()
        .map(|rungs| {
            let power = u64::from(eta).saturating_pow((rungs - 1) as u32);
            total.saturating_mul(power).div_ceil(rungs).min(1 << 40)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Assignment, Event, Promotion, Scheduler, SchedulerKind, Verdict};

    fn hyperband(min: u64, max: u64, eta: u32) -> Hyperband {
        Hyperband::new(Goal::Minimize, min, max, eta)
    }

    /// (trials, units) of each rung of each bracket in one round.
    fn round(hyperband: &Hyperband) -> Vec<Vec<(u64, u64)>> {
        let brackets = hyperband.brackets.iter().zip(&hyperband.sizes);
        brackets
            .map(|(bracket, size)| {
                let rungs = bracket.targets().iter().zip(0..);
                rungs
                    .map(|(r, i)| (size / u64::from(hyperband.eta).pow(i), *r))
                    .collect()
            })
            .collect()
    }

    /// Table 1 of the paper: R = 81, eta = 3.
    #[test]
    fn brackets_are_those_of_table_1() {
        let expected: [&[(u64, u64)]; 5] = [
            &[(81, 1), (27, 3), (9, 9), (3, 27), (1, 81)],
            &[(34, 3), (11, 9), (3, 27), (1, 81)],
            &[(15, 9), (5, 27), (1, 81)],
            &[(8, 27), (2, 81)],
            &[(5, 81)],
        ];
        assert_eq!(round(&hyperband(1, 81, 3)), expected);
    }

    #[test]
    fn rungs_are_counted_from_max_down() {
        for (min, max, eta, expected) in [
            (1, 30, 3, vec![1, 3, 10, 30]),
            (2, 30, 3, vec![3, 10, 30]),
            (5, 5, 2, vec![5]),
            (1, 1, 2, vec![1]),
            (3, 5, 2, vec![5]),
        ] {
            assert_eq!(targets(min, max, eta), expected, "{min} {max} {eta}");
        }
        let wide = hyperband(1, u64::MAX, 2);
        assert_eq!(wide.brackets.len(), 64);
        assert!(wide.bracket(u32::MAX) < 64);
    }

    #[test]
    fn trials_are_always_distributed_in_proportion() {
        let hyperband = hyperband(1, 81, 3);
        assert_eq!(hyperband.bracket(0), 0);
        for rounds in 1..=7 {
            let counts = hyperband.counts(143 * rounds);
            for (count, size) in counts.iter().zip(&hyperband.sizes) {
                let expected = *size as u32 * rounds;
                assert!(
                    count.abs_diff(expected) <= 3,
                    "{counts:?} after {rounds} rounds"
                );
            }
        }
        let estimated = hyperband.counts(COUNTED_MAX + 1);
        let counted = hyperband.counts(COUNTED_MAX);
        assert!(
            estimated
                .iter()
                .zip(&counted)
                .all(|(a, b)| a.abs_diff(*b) <= 8)
        );
    }

    #[test]
    fn the_plan_sums_over_brackets() {
        let plan = hyperband(1, 9, 3).plan(17);
        let plan: Vec<(u64, u32)> = plan.iter().map(|rung| (rung.target, rung.trials)).collect();
        // The brackets have 9, 5 and 3 trials: 9 + 5 + 3 reach 1, 3 + 5 + 3 reach 3, and 1 + 1 + 3
        // reach 9.
        assert_eq!(plan, [(1, 17), (3, 11), (9, 5)]);
    }

    /// Trials of one bracket do not decide about those of another.
    #[test]
    fn trials_are_compared_only_within_their_bracket() {
        let min = 1;
        let max = 9;
        let eta = 3;
        let kind = SchedulerKind::Hyperband { min, max, eta };
        let mut scheduler = Scheduler::new(kind, Goal::Minimize, max).unwrap();
        let hyperband = hyperband(min, max, eta);
        let in_bracket = |bracket: usize| -> Vec<u32> {
            (0..40)
                .filter(|n| hyperband.bracket(*n) == bracket)
                .collect()
        };
        let wide = in_bracket(0);

        let narrow = in_bracket(1);
        for number in wide.iter().take(2).chain(narrow.iter().take(2)) {
            scheduler.observe(&Event::Created {
                number: *number,
                parameters: Assignment::new(),
            });
            let at = scheduler.first_target(*number);
            let value = f64::from(*number);
            let event = Event::Observed {
                number: *number,
                at,
                value,
            };
            assert_eq!(scheduler.observe(&event), Verdict::Pause);
        }

        assert_eq!(scheduler.promotable(), None);
        for (number, target) in [(wide[2], 3), (narrow[2], 9)] {
            let at = scheduler.first_target(number);
            scheduler.observe(&Event::Observed {
                number,
                at,
                value: -1.0,
            });
            assert_eq!(scheduler.promotable(), Some(Promotion { number, target }));
        }

        assert_eq!(scheduler.promote(narrow[2]), Some(9));
        assert_eq!(scheduler.promote(wide[2]), Some(3));
        assert_eq!(scheduler.promotable(), None);
        assert_eq!(scheduler.target(narrow[2]), Some(9));
    }
}
