//! Transforms losses for a Gaussian process: limits outliers, enlarges the differences between good
//! values, and scales the result to mean 0 and variance 1.
//!
//! Source: Song et al. 2024, The Vizier Gaussian process bandit algorithm, appendix B (half-rank
//! and logarithmic warping), <https://arxiv.org/abs/2408.11527>.

use crate::sampler::normal::quantile;

/// How much the differences between good values are enlarged (s in [`warp`]).
const STRETCH: f64 = 1.5;
/// The variance of a transformed loss that is only a forecast, if its error is as large as the
/// spread of the good losses, or larger.
const FORECAST_VARIANCE_MAX: f64 = 2.0;

/// Transforms losses. `None` is a failed trial and counts as the worst. Smaller is better, before
/// and after.
///
/// - Losses above the median are replaced by the upper half of a Gaussian with the same spread as
///   the lower half. So only the ranks of bad trials matter. Equal losses stay equal.
/// - Then a value at u between the best (0) and the worst (1) becomes ln(1 + (s - 1) u) / ln s.
pub(super) fn warp(losses: &[Option<f64>]) -> Vec<f64> {
    let (mut values, _) = scaled(losses);
    let median = median(&values);
    replace_bad_by_rank(&mut values, median);
    stretch_good(&mut values);
    standardise(&mut values);
    values
}

/// Transforms the losses of one of several objectives. Most losses are only scaled, because the
/// front depends on their differences. Only losses that are worse than both the median and
/// `acceptable`, and worse than their rank suggests, are replaced according to their rank.
pub(super) fn limit_outliers(losses: &[Option<f64>], acceptable: f64) -> Vec<f64> {
    let (mut values, scale) = scaled(losses);
    let pivot = median(&values).max(acceptable / scale);
    let mut limited = values.clone();
    replace_bad_by_rank(&mut limited, pivot);
    for (value, limited) in values.iter_mut().zip(limited) {
        *value = value.min(limited);
    }
    standardise(&mut values);
    values
}

/// The variances of the results of [`warp`], for losses with these standard deviations.
pub(super) fn variances(losses: &[Option<f64>], deviations: impl Iterator<Item = f64>) -> Vec<f64> {
    let (mut values, scale) = scaled(losses);
    values.sort_by(f64::total_cmp);
    let spread = spread_below(&values, median(&values));
    let variance = |deviation: f64| {
        if deviation == 0.0 {
            return 0.0;
        }
        let share = (deviation / scale / spread).min(1.0);
        FORECAST_VARIANCE_MAX * share * share
    };
    deviations.map(variance).collect()
}

/// Losses divided by the largest absolute one, so that very large losses do not overflow, and that
/// number. A failed trial gets the worst loss.
fn scaled(losses: &[Option<f64>]) -> (Vec<f64>, f64) {
    let successful = || losses.iter().flatten();
    let largest = successful().fold(0.0, |a, b| f64::max(a, b.abs()));
    let worst = successful().fold(f64::NEG_INFINITY, |a, b| a.max(*b));
    let scale = if largest > 0.0 { largest } else { 1.0 };
    let value =
        |loss: &Option<f64>| loss.unwrap_or(if worst.is_finite() { worst } else { 0.0 }) / scale;
    (losses.iter().map(value).collect(), scale)
}

/// 0 if there are no values.
fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or(0.0)
}

/// Replaces values above `pivot`, which is at least the median, by the upper half of a Gaussian
/// with the spread of the values below it.
fn replace_bad_by_rank(values: &mut [f64], pivot: f64) {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let count = sorted.len() as f64;
    let spread = spread_below(&sorted, pivot);
    for value in values.iter_mut().filter(|v| **v > pivot) {
        let smaller = sorted.partition_point(|v| v < value);
        let smaller_or_equal = sorted.partition_point(|v| v <= value);
        // The mean rank of equal values.
        let share = (smaller + smaller_or_equal) as f64 / 2.0 / count;
        *value = pivot + spread * quantile(share.clamp(0.5, 1.0 - 0.25 / count));
    }
}

/// The root mean square of the distances from `pivot` to the values below it. 1 if there are none.
fn spread_below(sorted: &[f64], pivot: f64) -> f64 {
    let better = sorted.iter().filter(|v| **v < pivot);
    let squares: Vec<f64> = better.map(|v| (v - pivot) * (v - pivot)).collect();
    if squares.is_empty() {
        1.0
    } else {
        libm::sqrt(squares.iter().sum::<f64>() / squares.len() as f64)
    }
}

fn stretch_good(values: &mut [f64]) {
    let best = values.iter().fold(f64::INFINITY, |a, b| a.min(*b));
    let worst = values.iter().fold(f64::NEG_INFINITY, |a, b| a.max(*b));
    if worst > best {
        for value in values.iter_mut() {
            let u = (*value - best) / (worst - best);
            *value = libm::log1p(u * (STRETCH - 1.0)) / libm::log(STRETCH);
        }
    }
}

/// Scales values to mean 0 and variance 1. Returns the previous mean and standard deviation.
pub(super) fn standardise(values: &mut [f64]) -> (f64, f64) {
    let count = values.len() as f64;
    let mean = values.iter().sum::<f64>() / count;
    let variance = values.iter().map(|v| (v - mean) * (v - mean)).sum::<f64>() / count;
    let deviation = if variance > 1e-300 {
        libm::sqrt(variance)
    } else {
        1.0
    };
    for value in values.iter_mut() {
        *value = (*value - mean) / deviation;
    }
    (mean, deviation)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that the warped values keep the order of `losses` and have mean 0.
    #[track_caller]
    fn check(losses: &[Option<f64>]) -> Vec<f64> {
        let values = warp(losses);
        let loss = |i: usize| losses[i].unwrap_or(f64::INFINITY);
        let worst = losses
            .iter()
            .flatten()
            .fold(f64::NEG_INFINITY, |a, b| a.max(*b));
        for i in 0..losses.len() {
            assert!(values[i].is_finite(), "{losses:?} {values:?}");
            for j in 0..losses.len() {
                let a = loss(i).min(worst);
                let b = loss(j).min(worst);
                if a < b {
                    assert!(values[i] <= values[j], "{losses:?} {values:?}");
                } else if a == b {
                    assert_eq!(values[i], values[j]);
                }
            }
        }
        let mean = values.iter().sum::<f64>() / values.len() as f64;
        assert!(mean.abs() < 1e-9, "{mean}");
        values
    }

    #[track_caller]
    fn check_limited(losses: &[f64], acceptable: f64) -> Vec<f64> {
        let all: Vec<Option<f64>> = losses.iter().copied().map(Some).collect();
        let values = limit_outliers(&all, acceptable);
        for (i, a) in losses.iter().enumerate() {
            assert!(values[i].is_finite(), "{losses:?} {values:?}");
            for (j, b) in losses.iter().enumerate() {
                assert!(a > b || values[i] <= values[j], "{losses:?} {values:?}");
            }
        }
        values
    }

    #[test]
    fn with_several_objectives_only_outliers_change() {
        let losses = [0.0, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 1e9];
        let values = check_limited(&losses, 3.0);
        let step = values[1] - values[0];
        let even = values[..7]
            .windows(2)
            .all(|pair| (pair[1] - pair[0] - step).abs() < 1e-6);
        assert!(even && values[7] - values[6] < 4.0 * step, "{values:?}");
        let without_outlier = check_limited(&losses[..7], 3.0);
        let step = without_outlier[1] - without_outlier[0];
        let near = |pair: &[f64]| (0.7..1.4).contains(&((pair[1] - pair[0]) / step));
        assert!(without_outlier.windows(2).all(near), "{without_outlier:?}");
        check_limited(&losses, 1e300);
        check_limited(&losses, f64::NEG_INFINITY);
        check_limited(&[1e308, -1e308, 0.0, 1e-300], 0.0);
        check_limited(&[2.0; 5], 2.0);
    }

    #[test]
    fn the_variance_of_a_forecast_grows_with_its_error_up_to_a_limit() {
        let losses = [Some(4.0), Some(4.0), Some(8.0), Some(16.0), None];
        let found = variances(&losses, [0.0, 2.0, 4.0, 100.0, 0.0].into_iter());
        assert_eq!(found, [0.0, 0.5, 2.0, 2.0, 0.0]);
    }

    #[test]
    fn warping_keeps_the_order_and_limits_outliers() {
        let values = check(&[Some(1.0), Some(2.0), Some(3.0), Some(4.0), Some(1e6), None]);
        assert!(values[5] - values[3] < 2.5, "{values:?}");
        check(&[Some(1e308), Some(-1e308), Some(0.0), None]);
        check(&[Some(5e-324), Some(0.0)]);
        check(&[None, None]);
        check(&[Some(0.0)]);
        assert_eq!(check(&[Some(2.0); 5]), [0.0; 5]);
        check(&[Some(1.0), Some(1.0), Some(1.0), Some(2.0), Some(7.0)]);
    }
}
