//! The margin: each ordered discrete parameter keeps a minimum probability of another value than
//! the one at the mean.
//!
//! Otherwise a distribution that has become narrower than the interval of one value would give only
//! that value for ever.
//!
//! Source: Hamano, Saito, Nomura and Shirakawa 2022, CMA-ES with margin, sections 4.2 and 4.3,
//! <https://arxiv.org/abs/2205.13482>.

use crate::sampler::normal::{probability_below, quantile};

/// The interval of [0, 1] that belongs to the value at the mean.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct ValueRange {
    /// Its lower end, or `None` for the first value.
    pub(super) low: Option<f64>,
    /// Its upper end, or `None` for the last value.
    pub(super) high: Option<f64>,
}

/// The mean and standard deviation closest to the given ones with which the probability of another
/// value is at least `alpha`. `deviation` must be positive.
pub(super) fn correct(mean: f64, deviation: f64, range: ValueRange, alpha: f64) -> (f64, f64) {
    match (range.low, range.high) {
        (None, None) => (mean, deviation),
        (Some(edge), None) | (None, Some(edge)) => {
            let max_distance = deviation * -quantile(alpha);
            let distance = (mean - edge).clamp(-max_distance, max_distance);
            (edge + distance, deviation)
        }
        (Some(low), Some(high)) => {
            let mean = mean.clamp(low, high);
            let below = probability_below((low - mean) / deviation);
            let above = probability_below((mean - high) / deviation);
            let min = alpha / 2.0;
            if below >= min && above >= min {
                return (mean, deviation);
            }
            let within = 1.0 - below - above;
            let below = below.max(min);
            let above = above.max(min);
            let excess = 1.0 - below - above - within;
            let room = below + above + within - 3.0 * min;
            let share = |p: f64| (p + excess / room * (p - min)).clamp(min, 0.5);
            let left = -quantile(share(below));
            let right = -quantile(share(above));
            let deviation = (high - low) / (left + right);
            (low + deviation * left, deviation)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALPHA: f64 = 0.02;

    /// Checks the probabilities of smaller and larger values after the correction.
    #[track_caller]
    fn check(mean: f64, deviation: f64, low: Option<f64>, high: Option<f64>, expected: [f64; 2]) {
        let (mean, deviation) = correct(mean, deviation, ValueRange { low, high }, ALPHA);
        let below = low.map_or(0.0, |low| probability_below((low - mean) / deviation));
        let above = high.map_or(0.0, |high| probability_below((mean - high) / deviation));
        for (found, expected) in [below, above].iter().zip(&expected) {
            assert!((found - expected).abs() < 1e-6, "{found} {expected}");
        }
    }

    #[test]
    fn other_values_keep_a_minimum_probability() {
        let low = Some(0.25);
        let high = Some(0.5);
        check(0.3, 1e-9, low, high, [0.01, 0.01]);
        check(0.26, 0.01, low, high, [0.157_138, 0.01]);
        check(0.49, 0.01, low, high, [0.01, 0.157_138]);
        check(0.1, 1e-6, None, Some(0.25), [0.0, ALPHA]);
        check(0.9, 1e-6, Some(0.75), None, [ALPHA, 0.0]);
    }

    #[test]
    fn distributions_with_enough_probability_do_not_change() {
        let range = ValueRange {
            low: Some(0.25),
            high: Some(0.5),
        };
        assert_eq!(correct(0.4, 0.1, range, ALPHA), (0.4, 0.1));
        let range = ValueRange {
            low: None,
            high: Some(0.5),
        };
        assert_eq!(correct(0.4, 0.1, range, ALPHA), (0.4, 0.1));
        let range = ValueRange {
            low: None,
            high: None,
        };
        assert_eq!(correct(0.4, 1e-9, range, ALPHA), (0.4, 1e-9));
    }
}
