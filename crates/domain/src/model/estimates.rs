//! Means of results with several seeds, and the difference of two such means with its interval.
//!
//! Source for seeds that are not paired: Welch 1947, <https://doi.org/10.1093/biomet/34.1-2.28>.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use statrs::distribution::{ContinuousCDF, StudentsT};

/// A smaller standard error, as a share of the means, is that of rounding, and not of the seeds.
const ROUNDING: f64 = f32::EPSILON as f64;

/// Results by their seeds.
pub type BySeed = BTreeMap<u64, f64>;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    pub mean: f64,
    /// The standard deviation of a sample. `None` for one seed.
    pub deviation: Option<f64>,
    pub seeds: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Difference {
    pub value: f64,
    /// The 95 % confidence interval. `None` if a side has one seed, or the seeds change nothing.
    pub interval: Option<(f64, f64)>,
    /// Whether both sides have the same seeds.
    pub paired: bool,
}

impl Summary {
    /// `None` without values.
    pub fn of(values: impl Iterator<Item = f64> + Clone) -> Option<Summary> {
        let first = values.clone().next()?;
        let seeds = values.clone().count();
        // Differences from the first value keep the mean of equal values exact.
        let mean = first + values.clone().map(|value| value - first).sum::<f64>() / seeds as f64;
        let squares: f64 = values.map(|value| (value - mean) * (value - mean)).sum();
        let deviation = (seeds > 1).then(|| (squares / (seeds - 1) as f64).sqrt());
        Some(Summary {
            mean,
            deviation,
            seeds,
        })
    }

    /// The variance of the mean, and its degrees of freedom.
    fn error(self) -> Option<(f64, f64)> {
        let seeds = self.seeds as f64;
        Some((self.deviation? * self.deviation? / seeds, seeds - 1.0))
    }
}

impl Difference {
    /// `other` minus `first`. `None` if one has no results.
    pub fn between(first: &BySeed, other: &BySeed) -> Option<Difference> {
        let of_first = Summary::of(first.values().copied())?;
        let of_other = Summary::of(other.values().copied())?;
        let paired = first.keys().eq(other.keys());
        let error = if paired {
            Summary::of(
                other
                    .values()
                    .zip(first.values())
                    .map(|(other, first)| other - first),
            )?
            .error()
        } else {
            of_first
                .error()
                .zip(of_other.error())
                .map(|((a, of_a), (b, of_b))| {
                    (a + b, (a + b) * (a + b) / (a * a / of_a + b * b / of_b))
                })
        };

        let value = of_other.mean - of_first.mean;
        let rounding = ROUNDING * of_first.mean.abs().max(of_other.mean.abs());
        let interval = error
            .filter(|(variance, _)| variance.sqrt() > rounding)
            .and_then(|(variance, freedom)| {
                let margin =
                    StudentsT::new(0.0, 1.0, freedom).ok()?.inverse_cdf(0.975) * variance.sqrt();
                Some((value - margin, value + margin))
            });
        Some(Difference {
            value,
            interval,
            paired,
        })
    }

    /// Whether the interval leaves out zero. `None` without an interval.
    pub fn is_clear(&self) -> Option<bool> {
        self.interval.map(|(low, high)| low > 0.0 || high < 0.0)
    }
}

#[cfg(test)]
mod tests {
    use statrs::distribution::Normal;

    use super::*;
    use crate::id::Digest;

    /// A seeded value of the standard normal distribution.
    fn normal(key: [u64; 3]) -> f64 {
        let hex = Digest::of(&key.map(u64::to_le_bytes).concat()).hex();
        let bits = u32::from_str_radix(&hex[..8], 16).unwrap_or_default();
        Normal::standard().inverse_cdf((f64::from(bits) + 0.5) / 2_f64.powi(32))
    }

    #[test]
    fn with_equal_true_means_the_interval_misses_zero_in_a_twentieth_of_the_runs() {
        const RUNS: u64 = 4_000;
        // The seeds of the second side, and how much noise a seed gives to both sides.
        for (seeds, shared) in [(0..5, 0.0), (0..5, 3.0), (5..13, 0.0)] {
            let misses = |run: &u64| {
                let value = |side, spread: f64, seed| {
                    (
                        seed,
                        spread * normal([*run, side, seed]) + shared * normal([*run, 2, seed]),
                    )
                };
                let first = (0..5).map(|seed| value(0, 1.0, seed)).collect();
                let other = seeds.clone().map(|seed| value(1, 2.0, seed)).collect();
                Difference::between(&first, &other).and_then(|found| found.is_clear()) == Some(true)
            };
            let share = (0..RUNS).filter(misses).count() as f64 / RUNS as f64;
            assert!(
                (0.04..0.06).contains(&share),
                "{seeds:?}, {shared}: {share}"
            );
        }
    }

    #[test]
    fn one_seed_and_seeds_that_change_nothing_give_no_interval() {
        let several = BySeed::from([(1, 0.1), (2, 0.3)]);
        let equal = BySeed::from([(1, 0.5), (2, 0.5)]);
        let other_equal = BySeed::from([(3, 0.7), (4, 0.7)]);
        for (first, other, has_interval) in [
            (&several, &BySeed::from([(1, 0.9)]), false),
            (&equal, &other_equal, false),
            (&several, &BySeed::from([(1, 0.8), (2, 1.0)]), false),
            (&several, &equal, true),
            (&several, &other_equal, true),
        ] {
            let found = Difference::between(first, other);
            assert_eq!(found.map(|one| one.interval.is_some()), Some(has_interval));
        }
    }
}
