//! Predicts the result of a point in the unit of the objective, and finds the trials that are most
//! similar to it under the Gaussian process.

use super::Model;
use super::posterior::Posterior;
use crate::sampler::Context;
use crate::sampler::normal::quantile;
use crate::{Expected, Neighbour};

/// Number of quantiles that represent the distribution of the result.
const QUANTILES: u32 = 200;
/// A standard normal number is between `-Z_90` and `Z_90` with a probability of 90 %.
const Z_90: f64 = 1.644_853_626_951_472_7;
/// The share of the existing results that the interval must contain.
const COVERAGE: f64 = 0.95;
/// Number of similar trials.
const NEIGHBOURS: usize = 3;

/// Returns `None` if the covariance is degenerate, or if all values are the same, for which the
/// process has no prediction.
pub(in crate::sampler) fn explain(
    context: &Context<'_>,
    model: &Model<'_>,
    point: &[f64],
) -> Option<(Expected, Vec<Neighbour>)> {
    let output = model.outputs.first()?;
    let posterior = Posterior::new(context.axes, &model.points, output, &[], &[])?;
    let (mean, variance) = posterior.predict(point);
    // The standard deviation of a result, which includes noise.
    let deviation = libm::sqrt(variance + posterior.noise);
    let trials = &model.trials;
    let losses = trials.iter().map(|trial| trial.loss);
    let losses_by_value = LossesByValue::new(output.values.iter().copied().zip(losses));
    let best = losses_by_value
        .best()
        .filter(|_| losses_by_value.has_different_losses())?;

    let share = |i: u32| (f64::from(i) + 0.5) / f64::from(QUANTILES);
    let losses =
        (0..QUANTILES).map(|i| losses_by_value.loss(mean + deviation * quantile(share(i))));
    let gains: Vec<f64> = losses.map(|loss| (best - loss).max(0.0)).collect();
    let failures = model.failures.as_ref();
    let success = failures.map_or(1.0, |failures| libm::exp(failures.log_success(point)));
    let better = gains.iter().filter(|gain| **gain > 0.0).count();
    // Maps a value of the process to the unit of the objective. `Goal::loss` converts in both
    // directions.
    let value = |at: f64| context.goal.loss(losses_by_value.loss(at));
    let residuals = (0..trials.len()).filter(|i| trials[*i].loss.is_some());
    let half_width = deviation
        * deviations_of_interval(
            residuals
                .map(|i| posterior.standardised_residual(i))
                .collect(),
        );
    let limits = [-half_width, half_width].map(|by| value(mean + by));
    let expected = Expected {
        value: value(mean),
        low: limits[0].min(limits[1]),
        high: limits[0].max(limits[1]),
        chance: success * better as f64 / f64::from(QUANTILES),
        improvement: success * gains.iter().sum::<f64>() / f64::from(QUANTILES),
    };

    let mut neighbours: Vec<Neighbour> = trials
        .iter()
        .filter_map(|trial| {
            Some(Neighbour {
                number: trial.number,
                likeness: posterior.correlation(trial.point, point),
                value: context.goal.loss(trial.loss?),
            })
        })
        .collect();
    neighbours.sort_by(|a, b| {
        let by_likeness = b.likeness.total_cmp(&a.likeness);
        by_likeness.then(a.number.cmp(&b.number))
    });
    neighbours.truncate(NEIGHBOURS);
    Some((expected, neighbours))
}

/// Half the width of the interval that contains 90 % of the next results, in standard deviations.
/// It is chosen so that the interval contains 95 % of the existing results, each predicted from all
/// others. The standard deviation alone is too small: the parameters are fitted to the same
/// results, and the next point is one for which the process is too optimistic.
/// `tests/prediction_intervals.rs` measures the share.
///
/// Based on the jackknife (Barber et al. 2021, Predictive inference with the jackknife+, section 1,
/// <https://doi.org/10.1214/20-AOS1965>), with residuals divided by their standard deviations.
fn deviations_of_interval(mut residuals: Vec<f64>) -> f64 {
    residuals.sort_by(f64::total_cmp);
    let count = residuals.len();
    let rank = libm::ceil(COVERAGE * (count + 1) as f64) as usize;
    let covering = residuals.get(rank.min(count).saturating_sub(1));
    covering.copied().unwrap_or(Z_90).max(Z_90)
}

/// Converts transformed values of the process back to losses, by linear interpolation between the
/// trials.
struct LossesByValue {
    /// The transformed value and the loss of each trial, ascending.
    pairs: Vec<(f64, f64)>,
}

impl LossesByValue {
    fn new(pairs: impl Iterator<Item = (f64, Option<f64>)>) -> LossesByValue {
        let with_loss = pairs.filter_map(|(value, loss)| Some((value, loss?)));
        let mut pairs: Vec<(f64, f64)> = with_loss.collect();
        pairs.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.total_cmp(&b.1)));
        LossesByValue { pairs }
    }

    fn best(&self) -> Option<f64> {
        let losses = self.pairs.iter().map(|(_, loss)| *loss);
        losses.reduce(f64::min)
    }

    fn has_different_losses(&self) -> bool {
        let mut losses = self.pairs.iter().map(|(_, loss)| *loss);
        let first = losses.next();
        losses.any(|loss| Some(loss) != first)
    }

    /// The loss for a transformed value. Beyond the best and the worst trial, the line from the
    /// median through that trial is continued.
    fn loss(&self, value: f64) -> f64 {
        let above = self.pairs.partition_point(|(at, _)| *at <= value);
        let line = |from: (f64, f64), to: (f64, f64)| {
            let distance = to.0 - from.0;
            let share = if distance > 0.0 {
                (value - from.0) / distance
            } else {
                0.0
            };
            from.1 + (to.1 - from.1) * share
        };
        match (above.checked_sub(1), self.pairs.get(above)) {
            (None, None) => f64::NAN,
            (None, Some(best)) => line(*best, self.pairs[self.pairs.len() / 2]),
            (Some(worst), None) => line(self.pairs[self.pairs.len() / 2], self.pairs[worst]),
            (Some(below), Some(next)) => line(self.pairs[below], *next),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(pairs: &[(f64, Option<f64>)], expected: &[(f64, f64)]) {
        let losses_by_value = LossesByValue::new(pairs.iter().copied());
        for (value, loss) in expected {
            let found = losses_by_value.loss(*value);
            assert!((found - loss).abs() < 1e-12, "{value}: {found} {loss}");
        }
    }

    #[test]
    fn losses_are_interpolated() {
        let pairs = [
            (0.0, Some(10.0)),
            (-1.0, Some(4.0)),
            (2.0, Some(90.0)),
            (3.0, None),
        ];
        check(
            &pairs,
            &[
                (-1.0, 4.0),
                (-0.5, 7.0),
                (0.0, 10.0),
                (1.0, 50.0),
                (2.0, 90.0),
                (9.0, 370.0),
                (-2.0, -2.0),
            ],
        );
        check(&[(0.5, Some(3.0))], &[(0.5, 3.0), (-7.0, 3.0), (7.0, 3.0)]);
        assert_eq!(LossesByValue::new(std::iter::empty()).best(), None);
        assert!(
            !LossesByValue::new([(0.5, Some(3.0)), (0.1, Some(3.0)), (0.0, None)].into_iter())
                .has_different_losses()
        );
        assert!(
            LossesByValue::new([(0.5, Some(3.0)), (0.1, Some(2.0))].into_iter())
                .has_different_losses()
        );
    }
}
