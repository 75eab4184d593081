//! How long a unit of training takes, for searches that are limited by time.
//!
//! A separate Gaussian process is fitted to the logarithms of the times so far, and the expected
//! improvement is divided by a power of the predicted time.
//!
//! Sources: Snoek, Larochelle and Adams 2012, section 3.2, <https://arxiv.org/abs/1206.2944>;
//! Guinet, Perrone and Archambeau 2020 (the power), <https://arxiv.org/abs/2011.11456>.

use super::output::standardise;
use super::posterior::Posterior;
use super::{FIT_MAX, Output, fit};
use crate::sampler::Context;

/// With 1, a search would stay among cheap configurations even if the best one is expensive.
const POWER: f64 = 0.5;

#[derive(Clone, Debug)]
pub(super) struct CostModel<'a> {
    posterior: Posterior<'a>,
    /// Turns a standardised prediction into a term of the logarithm of the acquisition value.
    factor: f64,
}

impl<'a> CostModel<'a> {
    /// `None` if too few times are known, or the covariance is degenerate.
    pub(super) fn of(context: &Context<'a>) -> Option<CostModel<'a>> {
        let newest = context.seconds.iter().rev();
        let timed = newest.filter_map(|(number, seconds)| {
            let trial = context.history.result_of(context.goal, *number)?;
            Some((trial.point, libm::log(*seconds)))
        });
        let (points, mut values): (Vec<&[f64]>, Vec<f64>) = timed.take(FIT_MAX).unzip();
        if points.len() < 2 {
            return None;
        }

        let (_, deviation) = standardise(&mut values);
        let kernel = fit::fit(context.axes, &points, &values, fit::NOISE);
        let output = Output::measured(values, kernel);
        Some(CostModel {
            posterior: Posterior::new(context.axes, &points, &output, &[], &[])?,
            factor: -POWER * deviation,
        })
    }

    /// The logarithm of the weight of a point's expected improvement.
    pub(super) fn log_weight(&self, point: &[f64]) -> f64 {
        self.factor * self.posterior.predict(point).0
    }

    /// Same as [`CostModel::log_weight`], with its gradient by the continuous coordinates.
    pub(super) fn log_weight_and_gradient(&self, point: &[f64]) -> (f64, Vec<f64>) {
        let weight = |mean: f64, _| (self.factor * mean, self.factor, 0.0);
        self.posterior.function_and_gradient(point, weight)
    }
}
