//! The normal distribution of the ordered parameters, and its update by a generation.
//!
//! A position is `mean + sigma * scale * B D z` with a standard normal vector z. B D is a square
//! root of the covariance (see `covariance.rs`). `scale` is changed by the margin (see `margin.rs`)
//! and is 1 for continuous parameters.
//!
//! Sources: Hansen 2016 (<https://arxiv.org/abs/1604.00772>), with negative weights. Positions that
//! were drawn from an earlier distribution are treated as injected ones, whose steps are limited in
//! length (Hansen 2011, <https://arxiv.org/abs/1110.4181>, equation 4).

use serde::{Deserialize, Serialize};

use super::covariance::Covariance;
use super::learning_rate::AdaptiveRates;
use super::weights::Weights;

/// If the ratio of the largest to the smallest eigenvalue is larger, the distribution is
/// degenerate.
const CONDITION_MAX: f64 = 1e14;

/// How far, in standard deviations, the mean may leave a continuous range, so that points at the
/// edge of the range are sampled often.
const MEAN_OVERSHOOT_DEVIATIONS: f64 = 1.0;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Gaussian {
    pub(super) mean: Vec<f64>,
    pub(super) sigma: f64,
    pub(super) scale: Vec<f64>,
    covariance: Covariance,
    /// The evolution paths for the step size and for the covariance.
    path_sigma: Vec<f64>,
    path_c: Vec<f64>,
    /// Number of generations that have updated the distribution.
    updates: u32,
}

/// A position that a trial has tried.
#[derive(Clone, Copy, Debug)]
pub(super) struct TriedPosition<'a> {
    pub(super) position: &'a [f64],
    /// Whether it was drawn from the current distribution, and not from an earlier one.
    pub(super) is_current: bool,
}

impl Gaussian {
    pub(super) fn new(mean: Vec<f64>, sigma: f64) -> Gaussian {
        let n = mean.len();
        Gaussian {
            mean,
            sigma,
            scale: vec![1.0; n],
            covariance: Covariance::identity(n),
            path_sigma: vec![0.0; n],
            path_c: vec![0.0; n],
            updates: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.mean.len()
    }

    /// The position for standard normal numbers, `widen` times as far from the mean.
    pub(super) fn position(&self, normal: &[f64], widen: f64) -> Vec<f64> {
        let step = self.covariance.spread(normal);
        let position = |j: usize| self.mean[j] + widen * self.sigma * self.scale[j] * step[j];
        (0..self.len()).map(position).collect()
    }

    /// The standard deviation of one coordinate.
    pub(super) fn deviation(&self, j: usize) -> f64 {
        self.sigma * self.scale[j] * self.covariance.deviation(j)
    }

    /// Sets the mean and the standard deviation of one coordinate.
    pub(super) fn set(&mut self, j: usize, mean: f64, deviation: f64) {
        self.mean[j] = mean;
        let current = self.deviation(j);
        if deviation != current {
            self.scale[j] *= deviation / current;
        }
    }

    /// Shrinks sigma until no standard deviation is above `max`.
    pub(super) fn limit_deviation(&mut self, max: f64) {
        let widest = (0..self.len())
            .map(|j| self.deviation(j))
            .fold(0.0, f64::max);
        if widest > max {
            self.sigma *= max / widest;
        }
    }

    /// New adaptive learning rates for this distribution.
    pub(super) fn rates(&self) -> AdaptiveRates {
        AdaptiveRates::new(self.len(), self.covariance.matrix().len())
    }

    /// How widely a coordinate is still searched: its standard deviation, or its component of the
    /// evolution path if that is larger.
    pub(super) fn search_width(&self, j: usize) -> f64 {
        let path = self.sigma * self.scale[j] * self.path_c[j].abs();
        self.deviation(j).max(path)
    }

    /// Whether a number is not finite, or the eigenvalues differ too much.
    pub(super) fn is_degenerate(&self) -> bool {
        let finite = |values: &[f64]| values.iter().all(|x| x.is_finite());
        let roots = self.covariance.roots();
        let smallest = roots.iter().copied().fold(f64::INFINITY, f64::min);
        let largest = roots.iter().copied().fold(0.0, f64::max);
        let is_finite_and_positive = finite(&self.mean)
            && finite(&self.scale)
            && finite(&self.path_sigma)
            && finite(&self.path_c)
            && self.sigma.is_finite()
            && self.sigma > 0.0;
        !(is_finite_and_positive
            && smallest > 0.0
            && largest * largest <= CONDITION_MAX * smallest * smallest)
    }

    /// Moves the distribution towards the better positions of a generation.
    ///
    /// - `ranked`: the positions, best first.
    /// - `rates`: adapted learning rates, if used.
    /// - `bounded`: whether the mean of this coordinate is kept near [0, 1].
    pub(super) fn update(
        &mut self,
        ranked: &[TriedPosition<'_>],
        rates: Option<&mut AdaptiveRates>,
        bounded: impl Fn(usize) -> bool,
    ) {
        let n = self.len();
        let w = Weights::new(n, ranked.len(), self.covariance.is_diagonal());
        self.updates += 1;
        // The longest step to a position from an earlier distribution. Longer ones are shortened.
        let bound = (n as f64).sqrt() + 2.0 * n as f64 / (n as f64 + 2.0);
        let steps: Vec<(Vec<f64>, f64)> =
            ranked.iter().map(|tried| self.step(tried, bound)).collect();
        let mut mean_step = vec![0.0; n];
        for ((step, _), weight) in steps.iter().zip(&w.weights) {
            if *weight > 0.0 {
                for j in 0..n {
                    mean_step[j] += weight * step[j];
                }
            }
        }
        let mut mean = self.mean.clone();
        for j in 0..n {
            let step_size = self.sigma * self.scale[j];
            mean[j] += step_size * mean_step[j];
            if bounded(j) {
                let overshoot = MEAN_OVERSHOOT_DEVIATIONS * self.deviation(j);
                mean[j] = mean[j].clamp(-overshoot, 1.0 + overshoot);
            }
            mean_step[j] = (mean[j] - self.mean[j]) / step_size;
        }
        let whitened = self.covariance.whiten(&mean_step);
        let keep = 1.0 - w.c_sigma;
        let gain = (w.c_sigma * (2.0 - w.c_sigma) * w.mu_eff).sqrt();
        for (path, whitened) in self.path_sigma.iter_mut().zip(&whitened) {
            *path = keep * *path + gain * whitened;
        }
        let length = norm(&self.path_sigma);
        let bias_correction = 1.0 - libm::pow(keep, 2.0 * f64::from(self.updates));
        let h_sigma = length / bias_correction.sqrt() < (1.4 + 2.0 / (n as f64 + 1.0)) * w.chi;
        let h_sigma = f64::from(u8::from(h_sigma));
        let gain = h_sigma * (w.c_c * (2.0 - w.c_c) * w.mu_eff).sqrt();
        for (path, step) in self.path_c.iter_mut().zip(&mean_step) {
            *path = (1.0 - w.c_c) * *path + gain * step;
        }
        let growth = (w.c_sigma / w.d_sigma * (length / w.chi - 1.0)).clamp(-1.0, 1.0);
        let sigma = self.sigma * libm::exp(growth);

        let stall_correction = (1.0 - h_sigma) * w.c_1 * w.c_c * (2.0 - w.c_c);
        let total: f64 = w.weights.iter().sum();
        let mut parts: Vec<(f64, &[f64])> = steps
            .iter()
            .zip(&w.weights)
            .map(|((step, length), weight)| {
                let factor = if *weight >= 0.0 {
                    1.0
                } else {
                    n as f64 / (length * length).max(1e-12)
                };
                (w.c_mu * weight * factor, &step[..])
            })
            .collect();
        parts.push((w.c_1, &self.path_c));
        let kept = 1.0 + stall_correction - w.c_1 - w.c_mu * total;
        let covariance = self.covariance.updated(kept, &parts);
        match rates {
            None => {
                self.mean = mean;
                self.sigma = sigma;
                self.covariance.set(covariance);
            }
            Some(rates) => self.apply_with_rates(rates, &whitened, (mean, sigma), covariance),
        }
    }

    /// The step from the mean in units of sigma and scale, and its Mahalanobis length. Steps to
    /// points of earlier distributions are shortened to `bound`.
    fn step(&self, tried: &TriedPosition<'_>, bound: f64) -> (Vec<f64>, f64) {
        let unit = |j: usize| (tried.position[j] - self.mean[j]) / (self.sigma * self.scale[j]);
        let mut step: Vec<f64> = (0..self.len()).map(unit).collect();
        let length = norm(&self.covariance.whiten(&step));
        if tried.is_current || length <= bound {
            return (step, length);
        }
        for part in &mut step {
            *part *= bound / length;
        }
        (step, bound)
    }

    /// Applies the update with the adapted learning rates, see `learning_rate.rs`.
    fn apply_with_rates(
        &mut self,
        rates: &mut AdaptiveRates,
        whitened: &[f64],
        updated: (Vec<f64>, f64),
        covariance: Vec<f64>,
    ) {
        let (mean, sigma) = updated;
        let variance_ratio = (sigma / self.sigma) * (sigma / self.sigma);
        let before = self.covariance.matrix();
        let change: Vec<f64> = covariance
            .iter()
            .zip(&before)
            .map(|(a, b)| variance_ratio * a - b)
            .collect();
        let learning_rates = rates.update(whitened, &self.covariance.whiten_matrix(&change));
        for (current, mean) in self.mean.iter_mut().zip(&mean) {
            *current += learning_rates.mean * (mean - *current);
        }
        let updated_covariance = before
            .iter()
            .zip(&change)
            .map(|(b, c)| b + learning_rates.covariance * c);
        self.covariance.set(updated_covariance.collect());
        // Normalises the covariance to determinant 1 and puts the factor into sigma.
        let factor = self.covariance.normalize();
        self.sigma *= factor * learning_rates.sigma;
    }
}

fn norm(vector: &[f64]) -> f64 {
    vector.iter().map(|x| x * x).sum::<f64>().sqrt()
}

#[cfg(test)]
mod tests {
    use super::super::covariance::FULL_MAX;
    use super::*;

    /// Ten updates that minimise the sum of the coordinates, with deterministic points. Every
    /// second point counts as drawn from an earlier distribution.
    fn updated_covariance(n: usize, rates: bool) -> Gaussian {
        let mut gaussian = Gaussian::new(vec![0.5; n], 0.2);
        let mut adaptive = rates.then(|| gaussian.rates());
        for generation in 0..10 {
            let position = |i: usize| {
                let normal = |j: usize| libm::sin((generation * 97 + i * 31 + j * 7) as f64) * 1.4;
                gaussian.position(&(0..n).map(normal).collect::<Vec<f64>>(), 1.0)
            };
            let mut positions: Vec<Vec<f64>> = (0..8).map(position).collect();
            let sum = |position: &[f64]| position.iter().sum::<f64>();
            positions.sort_by(|a, b| sum(a).total_cmp(&sum(b)));
            let tried: Vec<TriedPosition<'_>> = positions
                .iter()
                .enumerate()
                .map(|(i, position)| TriedPosition {
                    position,
                    is_current: i % 2 == 0,
                })
                .collect();
            gaussian.update(&tried, adaptive.as_mut(), |_| true);
        }
        gaussian
    }

    #[track_caller]
    fn check(n: usize, rates: bool) {
        let mut gaussian = updated_covariance(n, rates);
        assert!(!gaussian.is_degenerate());
        assert_eq!(gaussian.covariance.is_diagonal(), n > FULL_MAX);
        assert!(gaussian.mean.iter().sum::<f64>() < 0.5 * n as f64);
        // `whiten` undoes `spread` up to a rotation, so the length stays the same.
        let z: Vec<f64> = (0..n).map(|j| libm::cos(j as f64)).collect();
        let whitened = gaussian.covariance.whiten(&gaussian.covariance.spread(&z));
        assert!((norm(&whitened) / norm(&z) - 1.0).abs() < 1e-9);
        // Deviations are those of the covariance, and can be set and bounded.
        let matrix = gaussian.covariance.matrix();
        let variance = matrix[if n > FULL_MAX { 1 } else { n + 1 }];
        let expected = gaussian.sigma * variance.sqrt();
        assert!((gaussian.deviation(1) / expected - 1.0).abs() < 1e-12);
        gaussian.set(1, 0.25, 3.0);
        assert!((gaussian.deviation(1) - 3.0).abs() < 1e-12);
        gaussian.limit_deviation(1.0);
        assert!((gaussian.deviation(1) - 1.0).abs() < 1e-12);
        assert_eq!(gaussian.mean[1], 0.25);
    }

    #[test]
    fn updates_keep_the_distribution_valid() {
        check(2, false);
        check(7, false);
        check(7, true);
        check(65, false);
        check(65, true);
    }

    #[test]
    fn nan_mean_and_invalid_covariance_are_degenerate() {
        let mut gaussian = updated_covariance(3, false);
        gaussian.mean[0] = f64::NAN;
        assert!(gaussian.is_degenerate());
        let mut gaussian = updated_covariance(3, false);
        gaussian.covariance.set(vec![-1.0; 9]);
        assert!(gaussian.is_degenerate());
    }
}
