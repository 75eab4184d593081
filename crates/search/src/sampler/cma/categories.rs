//! The distributions of parameters without an order: a probability for each value, independent of
//! the other parameters.
//!
//! An order would be arbitrary, and one-hot encoding would add a dimension to the covariance for
//! each value. So the probabilities are learned separately from the Gaussian, from the same ranking
//! of trials. No probability falls below a minimum.
//!
//! Source: Hamano et al. 2024, CatCMA, sections 4.1 and 4.4, <https://arxiv.org/abs/2405.09962>,
//! with a fixed learning rate. It depends on the number of values as the rate of the covariance
//! depends on the number of dimensions.

use serde::{Deserialize, Serialize};

/// Probabilities by parameter and value.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Categories {
    probabilities: Vec<Vec<f64>>,
}

impl Categories {
    pub(super) fn uniform(counts: impl Iterator<Item = usize>) -> Categories {
        let even = |count: usize| vec![1.0 / count.max(1) as f64; count];
        Categories {
            probabilities: counts.map(even).collect(),
        }
    }

    /// The value of parameter `i` for a uniformly random number in [0, 1).
    pub(super) fn value(&self, i: usize, uniform: f64) -> usize {
        let mut below = 0.0;
        let probabilities = &self.probabilities[i];
        let found = probabilities.iter().position(|probability| {
            below += probability;
            uniform < below
        });
        found.unwrap_or(probabilities.len() - 1)
    }

    /// Moves the probabilities towards the values of the better trials.
    ///
    /// - `ranked`: the values of a generation, best first.
    /// - `alpha`: the minimum probability of not drawing the most likely value.
    pub(super) fn update(
        &mut self,
        ranked: &[Vec<usize>],
        weights: &[f64],
        mu_eff: f64,
        alpha: f64,
    ) {
        let degrees_of_freedom: usize = self
            .probabilities
            .iter()
            .map(|probabilities| probabilities.len() - 1)
            .sum();
        let rate = mu_eff / (mu_eff + degrees_of_freedom as f64 + 2.0);
        for (i, probabilities) in self.probabilities.iter_mut().enumerate() {
            for probability in probabilities.iter_mut() {
                *probability *= 1.0 - rate;
            }
            for (values, weight) in ranked.iter().zip(weights) {
                if *weight > 0.0 {
                    probabilities[values[i]] += rate * weight;
                }
            }
            keep_min(probabilities, alpha);
        }
    }
}

/// Raises each probability to its minimum, which is `alpha` divided by the number of other values,
/// at the expense of the larger ones.
fn keep_min(probabilities: &mut [f64], alpha: f64) {
    let other_values = probabilities.len().saturating_sub(1).max(1) as f64;
    let min = (alpha / other_values).min(1.0 / probabilities.len().max(1) as f64);
    for probability in probabilities.iter_mut() {
        *probability = probability.max(min);
    }
    let total: f64 = probabilities.iter().sum();
    let above: f64 = probabilities
        .iter()
        .map(|probability| probability - min)
        .sum();
    if above > 0.0 {
        let excess = (total - 1.0) / above;
        for probability in probabilities.iter_mut() {
            *probability -= excess * (*probability - min);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the probabilities of a parameter with three values after 200 generations with the
    /// same ranking.
    #[track_caller]
    fn check(ranked: &[usize], expected: [f64; 3]) {
        let mut categories = Categories::uniform([3].into_iter());
        let ranked: Vec<Vec<usize>> = ranked.iter().map(|value| vec![*value]).collect();
        for _ in 0..200 {
            categories.update(&ranked, &[0.75, 0.25, -0.5], 1.6, 0.1);
        }
        for (found, expected) in categories.probabilities[0].iter().zip(&expected) {
            assert!(
                (found - expected).abs() < 1e-6,
                "{:?}",
                categories.probabilities
            );
        }
        let total: f64 = categories.probabilities[0].iter().sum();
        assert!((total - 1.0).abs() < 1e-12);
    }

    #[test]
    fn good_values_become_likely_and_no_value_impossible() {
        check(&[1, 1, 0], [0.05, 0.9, 0.05]);
        check(&[1, 2, 0], [0.05, 32.0 / 45.0, 10.75 / 45.0]);
    }

    #[test]
    fn values_are_drawn_by_their_probabilities() {
        let mut categories = Categories::uniform([2].into_iter());
        categories.probabilities[0] = vec![0.25, 0.75];
        let drawn = [0.0, 0.24, 0.25, 0.999_999].map(|uniform| categories.value(0, uniform));
        assert_eq!(drawn, [0, 0, 1, 1]);
    }
}
