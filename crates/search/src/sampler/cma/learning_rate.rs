//! Learning rates that adapt to the signal-to-noise ratio of updates: if the objective is noisy or
//! has many optima, only a part of each update is applied.
//!
//! Source: Nomura, Akimoto and Ono 2023, CMA-ES with learning rate adaptation, algorithm 1 and
//! section 4.3, <https://arxiv.org/abs/2304.03473>.

use serde::{Deserialize, Serialize};

// The names of the constants are those of the paper.
const ALPHA: f64 = 1.4;
const BETA_MEAN: f64 = 0.1;
const BETA_COVARIANCE: f64 = 0.03;
const GAMMA: f64 = 0.1;

/// The state from which the learning rates follow.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct AdaptiveRates {
    mean: AdaptiveRate,
    covariance: AdaptiveRate,
}

/// The parts of the changes of the mean and the covariance to apply, and a factor for the step
/// size.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct LearningRates {
    pub(super) mean: f64,
    pub(super) covariance: f64,
    pub(super) sigma: f64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct AdaptiveRate {
    rate: f64,
    /// The moving average of the changes.
    average: Vec<f64>,
    /// The moving average of their squared lengths.
    average_square: f64,
}

impl AdaptiveRates {
    /// For a mean and a covariance with this many entries.
    pub(super) fn new(mean: usize, covariance: usize) -> AdaptiveRates {
        AdaptiveRates {
            mean: AdaptiveRate::new(mean),
            covariance: AdaptiveRate::new(covariance),
        }
    }

    /// Adapts the rates to a change, which is given relative to the distribution, and returns them.
    pub(super) fn update(&mut self, mean: &[f64], covariance: &[f64]) -> LearningRates {
        let before = self.mean.rate;
        self.mean.update(mean, 1.0, BETA_MEAN);
        let scale = std::f64::consts::FRAC_1_SQRT_2;
        self.covariance.update(covariance, scale, BETA_COVARIANCE);
        LearningRates {
            mean: self.mean.rate,
            covariance: self.covariance.rate,
            sigma: before / self.mean.rate,
        }
    }
}

impl AdaptiveRate {
    fn new(entries: usize) -> AdaptiveRate {
        AdaptiveRate {
            rate: 1.0,
            average: vec![0.0; entries],
            average_square: 0.0,
        }
    }

    fn update(&mut self, change: &[f64], factor: f64, beta: f64) {
        let mut square = 0.0;
        let mut signal = 0.0;
        for (average, part) in self.average.iter_mut().zip(change) {
            let part = factor * part;
            *average = (1.0 - beta) * *average + beta * part;
            square += part * part;
            signal += *average * *average;
        }
        self.average_square = (1.0 - beta) * self.average_square + beta * square;
        let noise = self.average_square - signal;
        let ratio = (signal - beta / (2.0 - beta) * self.average_square) / noise;
        let direction = (ratio / (ALPHA * self.rate) - 1.0).clamp(-1.0, 1.0);
        if direction.is_finite() {
            let step = (GAMMA * self.rate).min(beta) * direction;
            self.rate = (self.rate * libm::exp(step)).min(1.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the rate after 400 changes.
    #[track_caller]
    fn check(change: impl Fn(u32) -> f64, min: f64, max: f64) {
        let mut rates = AdaptiveRates::new(1, 1);
        for i in 0..400 {
            let change = change(i);
            let learning_rates = rates.update(&[change], &[change]);
            assert!(learning_rates.mean > 0.0 && learning_rates.mean <= 1.0);
        }
        let rate = rates.mean.rate;
        assert!((min..=max).contains(&rate), "{rate}");
    }

    #[test]
    fn noise_lowers_the_rate_and_a_trend_keeps_it() {
        check(|_| 1.0, 1.0, 1.0);
        check(|i| if i % 2 == 0 { 1.0 } else { -1.0 }, 0.0, 0.2);
        check(|_| 0.0, 1.0, 1.0);
    }
}
