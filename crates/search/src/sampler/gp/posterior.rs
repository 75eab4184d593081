//! The predictions of a Gaussian process.
//!
//! If trials are running, the expected improvement of a point is what it adds to that of the
//! running ones. It is the mean over samples of their results (fantasies), and equals qEI of all
//! points minus qEI of the running ones. Only the new point is optimised, and its expected
//! improvement for each fantasy is exact.
//!
//! Sources: Rasmussen and Williams 2006, Gaussian processes for machine learning, algorithm 2.1;
//! Ament et al. 2023, Unexpected improvements to expected improvement, section 4.2 (qLogEI),
//! <https://arxiv.org/abs/2310.20708>; Wilson, Hutter and Deisenroth 2018, Maximizing acquisition
//! functions for Bayesian optimization, section 3 (greedy maximisation),
//! <https://arxiv.org/abs/1805.10196>.

use super::Output;
use super::kernel::{Embedded, Metric, matern, matern_slope};
use super::matrix::{Lower, dot};
use crate::sampler::axes::Axes;
use crate::sampler::normal::{improvement_slopes, log_improvement};

/// The minimum noise. With less, the covariance matrix would be singular if points are close to
/// each other.
const NOISE_MIN: f64 = 1e-6;

#[derive(Clone, Debug)]
pub(super) struct Posterior<'a> {
    metric: Metric<'a>,
    points: Vec<Embedded>,
    scale: f64,
    /// The variance of the noise in a trial's result.
    pub(super) noise: f64,
    factor: Lower,
    /// The fantasy in which running trials have exactly their predicted results.
    believer: Fantasy,
    /// The mean at each trial in this fantasy, including running trials.
    pub(super) means: Vec<f64>,
    /// Samples of the results of running trials, all equally likely. There is at least one.
    fantasies: Vec<Fantasy>,
}

/// The posterior for one possible set of results of the running trials.
#[derive(Clone, Debug)]
struct Fantasy {
    /// The inverse of the covariance matrix times the values.
    alpha: Vec<f64>,
    /// The lowest mean at a trial.
    best: f64,
}

impl<'a> Posterior<'a> {
    /// - `with_results`: the points of the values in `output`.
    /// - `running`: points of running trials, which have no values yet.
    /// - `draws`: for each fantasy, a standard normal number per running trial. Empty if their
    ///   results are assumed to be as predicted.
    ///
    /// Returns `None` if the covariance matrix is not positive definite.
    pub(super) fn new(
        axes: &'a Axes,
        with_results: &[&[f64]],
        output: &Output,
        running: &[&[f64]],
        draws: &[Vec<f64>],
    ) -> Option<Posterior<'a>> {
        let weights = output.kernel.weights.iter().map(|w| libm::exp(*w));
        let metric = Metric::new(axes, weights.collect(), output.kernel.warpings.clone());
        let scale = libm::exp(output.kernel.scale);
        let noise = libm::exp(output.kernel.noise).max(NOISE_MIN);
        let noise_at = |i: usize| noise + output.variances.get(i).unwrap_or(&0.0);
        let points: Vec<Embedded> = with_results
            .iter()
            .chain(running)
            .map(|p| metric.embed(p))
            .collect();
        let rows: Vec<Vec<f64>> = (0..points.len())
            .map(|i| {
                let others = points[..i]
                    .iter()
                    .map(|p| scale * matern(metric.squared_distance(p, &points[i])));
                others.chain([scale + noise_at(i)]).collect()
            })
            .collect();
        let factor = Lower::factor(rows)?;
        // The values are the Cholesky factor times the whitened values. If standard normal numbers
        // are appended to these, the product contains random values for the running points, with
        // the right distribution.
        let mut whitened = output.values.clone();
        factor.solve(&mut whitened);

        let fantasy = |draws: &[f64]| {
            let whitened = [&whitened[..], draws].concat();
            let running_values =
                (with_results.len()..points.len()).map(|i| factor.row_times(i, &whitened));
            let mut values = output.values.clone();
            values.extend(running_values);
            let mut alpha = whitened;
            factor.solve_transposed(&mut alpha);
            let means: Vec<f64> = values
                .iter()
                .zip(&alpha)
                .enumerate()
                .map(|(i, (y, a))| y - noise_at(i) * a)
                .collect();
            let best = means.iter().copied().fold(f64::INFINITY, f64::min);
            (Fantasy { alpha, best }, means)
        };
        let (believer, means) = fantasy(&vec![0.0; running.len()]);

        let fantasies = if running.is_empty() || draws.is_empty() {
            vec![believer.clone()]
        } else {
            draws.iter().map(|draws| fantasy(draws).0).collect()
        };

        Some(Posterior {
            metric,
            points,
            scale,
            noise,
            factor,
            believer,
            means,
            fantasies,
        })
    }

    /// The mean and the variance of the function at a point, without noise. Running trials are
    /// assumed to have their predicted results.
    pub(super) fn predict(&self, point: &[f64]) -> (f64, f64) {
        let mut k = self.covariances(&self.metric.embed(point));
        let mean = dot(&k, &self.believer.alpha);
        self.factor.solve(&mut k);
        (mean, self.variance(&k))
    }

    fn covariances(&self, position: &Embedded) -> Vec<f64> {
        let covariance =
            |p: &Embedded| self.scale * matern(self.metric.squared_distance(p, position));
        self.points.iter().map(covariance).collect()
    }

    fn variance(&self, whitened: &[f64]) -> f64 {
        (self.scale - dot(whitened, whitened)).max(1e-12 * self.scale)
    }

    /// Same as [`Posterior::log_expected_improvement`], with its gradient by the continuous
    /// coordinates. The gradient is 0 on all other axes.
    pub(super) fn improvement_and_gradient(&self, point: &[f64]) -> (f64, Vec<f64>) {
        let at = PointGradients::of(self, point);
        let deviation = libm::sqrt(at.variance);
        let means = self.means_of(&at.covariances);
        let z = |(fantasy, mean): (&Fantasy, f64)| (fantasy.best - mean) / deviation;
        let z: Vec<f64> = self.fantasies.iter().zip(means).map(z).collect();
        let logs: Vec<f64> = z.iter().map(|z| log_improvement(*z)).collect();
        let log = log_mean(&logs);
        // The derivatives by the covariance with each trial, and by the standard deviation. Each
        // fantasy has a weight in proportion to its improvement.
        let mut by_values = vec![0.0; self.points.len()];
        let mut by_deviation = 0.0;
        for ((fantasy, z), fantasy_log) in self.fantasies.iter().zip(z).zip(&logs) {
            let share = libm::exp(fantasy_log - log) / self.fantasies.len() as f64;
            let (by_mean, by_deviation_of_fantasy) = improvement_slopes(z);
            let by_mean = share * (by_mean / deviation);
            for (sum, alpha) in by_values.iter_mut().zip(&fantasy.alpha) {
                *sum += by_mean * alpha;
            }
            by_deviation += share * (by_deviation_of_fantasy / deviation);
        }
        let gradient = at.by_coordinates(&by_values, by_deviation);
        (libm::log(deviation) + log, gradient)
    }

    /// The value of a function of the mean and the variance at a point, and its gradient by the
    /// continuous coordinates, which is 0 on all other axes. `function` returns the value and its
    /// derivatives by the mean and the variance.
    pub(super) fn function_and_gradient(
        &self,
        point: &[f64],
        function: impl Fn(f64, f64) -> (f64, f64, f64),
    ) -> (f64, Vec<f64>) {
        let at = PointGradients::of(self, point);
        let mean = dot(&at.covariances, &self.believer.alpha);
        let (value, by_mean, by_variance) = function(mean, at.variance);
        let by_values: Vec<f64> = self
            .believer
            .alpha
            .iter()
            .map(|alpha| by_mean * alpha)
            .collect();
        let by_deviation = 2.0 * libm::sqrt(at.variance) * by_variance;
        (value, at.by_coordinates(&by_values, by_deviation))
    }

    /// The mean for each fantasy at a point with these covariances.
    fn means_of(&self, covariances: &[f64]) -> impl Iterator<Item = f64> {
        let fantasies = self.fantasies.iter();
        fantasies.map(|fantasy| dot(covariances, &fantasy.alpha))
    }

    /// The mean at trial `i`, predicted from the other trials only. `value` is the value of the
    /// trial.
    pub(super) fn leave_one_out_mean(&self, i: usize, value: f64) -> f64 {
        value - self.believer.alpha[i] / self.precision(i)
    }

    /// The absolute difference between the value of trial `i` and its prediction from the other
    /// trials, in standard deviations of that prediction.
    pub(super) fn standardised_residual(&self, i: usize) -> f64 {
        libm::fabs(self.believer.alpha[i]) / libm::sqrt(self.precision(i))
    }

    /// 1 over the variance of the prediction of trial `i` from the others, which is the entry on
    /// the diagonal of the inverse covariance matrix.
    fn precision(&self, i: usize) -> f64 {
        let mut whitened = vec![0.0; self.points.len()];
        whitened[i] = 1.0;
        self.factor.solve(&mut whitened);
        dot(&whitened, &whitened)
    }

    /// The correlation of the function's values at two points, from 0 to 1.
    pub(super) fn correlation(&self, a: &[f64], b: &[f64]) -> f64 {
        let [a, b] = [a, b].map(|point| self.metric.embed(point));
        matern(self.metric.squared_distance(&a, &b))
    }

    /// The logarithm of the expected improvement of a point, beyond that of the running trials: the
    /// mean over all fantasies, each relative to its lowest mean.
    pub(super) fn log_expected_improvement(&self, point: &[f64]) -> f64 {
        let mut k = self.covariances(&self.metric.embed(point));
        let means: Vec<f64> = self.means_of(&k).collect();
        self.factor.solve(&mut k);
        let deviation = libm::sqrt(self.variance(&k));
        let fantasies = self.fantasies.iter().zip(means);
        let logs: Vec<f64> = fantasies
            .map(|(fantasy, mean)| log_improvement((fantasy.best - mean) / deviation))
            .collect();
        libm::log(deviation) + log_mean(&logs)
    }
}

/// The covariances and the variance at a point, with what is needed for gradients.
struct PointGradients<'p> {
    posterior: &'p Posterior<'p>,
    point: &'p [f64],
    position: Embedded,
    /// The covariance with each trial, and its derivative by the squared distance.
    covariances: Vec<f64>,
    by_squared_distance: Vec<f64>,
    /// The inverse of the covariance matrix times these covariances.
    solved: Vec<f64>,
    variance: f64,
}

impl<'p> PointGradients<'p> {
    fn of(posterior: &'p Posterior<'_>, point: &'p [f64]) -> PointGradients<'p> {
        let position = posterior.metric.embed(point);
        let mut covariances = Vec::new();
        let mut by_squared_distance = Vec::new();
        for other in &posterior.points {
            let (value, slope) = matern_slope(posterior.metric.squared_distance(other, &position));
            covariances.push(posterior.scale * value);
            by_squared_distance.push(posterior.scale * slope);
        }
        let mut solved = covariances.clone();
        posterior.factor.solve(&mut solved);
        let variance = posterior.variance(&solved);
        posterior.factor.solve_transposed(&mut solved);
        PointGradients {
            posterior,
            point,
            position,
            covariances,
            by_squared_distance,
            solved,
            variance,
        }
    }

    /// The gradient by the continuous coordinates, from the derivatives by each covariance (with
    /// constant variance) and by the standard deviation.
    fn by_coordinates(&self, by_covariances: &[f64], by_deviation: f64) -> Vec<f64> {
        // The derivative of the standard deviation is that of the variance, divided by twice the
        // standard deviation.
        let deviation = libm::sqrt(self.variance);
        let mut by_position = vec![0.0; self.position.positions.len()];
        for (i, slope) in self.by_squared_distance.iter().enumerate() {
            let by_squared_distance =
                slope * (by_covariances[i] - by_deviation * self.solved[i] / deviation);
            let pairs = self
                .position
                .positions
                .iter()
                .zip(&self.posterior.points[i].positions);
            for (sum, (here, there)) in by_position.iter_mut().zip(pairs) {
                *sum += 2.0 * by_squared_distance * (here - there);
            }
        }
        let metric = &self.posterior.metric;
        metric.gradient_by_coordinates(self.point, &by_position)
    }
}

/// The logarithm of the mean of `exp(log)` over all logs.
fn log_mean(logs: &[f64]) -> f64 {
    let largest = logs.iter().fold(f64::NEG_INFINITY, |a, b| a.max(*b));
    if largest == f64::NEG_INFINITY {
        return largest;
    }
    let sum: f64 = logs.iter().map(|log| libm::exp(log - largest)).sum();
    largest + libm::log(sum / logs.len() as f64)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::fit::KernelParameters;
    use super::super::warping::Warping;
    use super::*;
    use crate::sampler::normal::quantile;
    use crate::{Parameter, Range, Space};

    fn axes() -> Axes {
        let range = Range::Real {
            min: 0.0,
            max: 1.0,
            log: false,
        };
        let parameter = Parameter {
            name: "a".into(),
            range,
            when: vec![],
        };
        Axes::of(&Space::new(vec![parameter]).unwrap())
    }

    fn output(values: &[f64]) -> Output {
        let kernel = KernelParameters {
            weights: vec![1.0],
            warpings: vec![Warping::default()],
            scale: 0.5,
            noise: -2.0,
        };
        Output::measured(values.to_vec(), kernel)
    }

    #[test]
    fn an_uncertain_value_moves_the_prediction_less() {
        let axes = axes();
        let mean = |variance| {
            let mut output = output(&[1.0]);
            output.variances = vec![variance];
            let posterior = Posterior::new(&axes, &[&[0.2]], &output, &[], &[]).unwrap();
            assert!((posterior.means[0] - posterior.predict(&[0.2]).0).abs() < 1e-12);
            posterior.means[0]
        };
        let scale = libm::exp(0.5);
        let noise = libm::exp(-2.0);
        for variance in [0.0, 2.0] {
            assert!((mean(variance) - scale / (scale + noise + variance)).abs() < 1e-12);
        }
    }

    /// A process with two trials. Expected values were computed with mpmath to 30 digits.
    #[test]
    fn predictions_match_high_precision() {
        let axes = axes();
        let points = [&[0.2][..], &[0.7]];
        let output = output(&[1.0, -0.5]);
        let posterior = Posterior::new(&axes, &points, &output, &[], &[]).unwrap();
        let (mean, variance) = posterior.predict(&[0.4]);
        assert!((mean - KNOWN.0).abs() < 1e-13, "{mean:?}");
        assert!((variance - KNOWN.1).abs() < 1e-13, "{variance:?}");
    }

    const KNOWN: (f64, f64) = (0.398_144_383_699_853_3, 0.160_835_084_729_702_24);

    /// Fantasies for a single running trial, at equal distances in probability.
    fn fantasy_draws(count: u32) -> Vec<Vec<f64>> {
        let share = |i: u32| (f64::from(i) + 0.5) / f64::from(count);
        (0..count).map(|i| vec![quantile(share(i))]).collect()
    }

    #[test]
    fn the_gradient_is_the_derivative() {
        let axes = axes();
        let points = [&[0.2][..], &[0.7]];
        let output = output(&[1.0, -0.5]);
        for (running, draws) in [(&[][..], 0), (&[&[0.9][..]], 0), (&[&[0.9][..]], 16)] {
            let draws = fantasy_draws(draws);
            let posterior = Posterior::new(&axes, &points, &output, running, &draws).unwrap();
            for x in [0.01, 0.3, 0.69, 0.75, 0.99] {
                let (score, gradient) = posterior.improvement_and_gradient(&[x]);
                assert_eq!(score, posterior.log_expected_improvement(&[x]));
                let at = |x: f64| posterior.log_expected_improvement(&[x]);
                let numeric = (at(x + 1e-6) - at(x - 1e-6)) / 2e-6;
                assert!(
                    (gradient[0] - numeric).abs() < 1e-6,
                    "{x}: {gradient:?} {numeric}"
                );
            }
        }
    }

    #[test]
    fn a_running_trial_with_its_predicted_result_keeps_means_and_lowers_variances() {
        let axes = axes();
        let points = [&[0.2][..], &[0.7]];
        let output = output(&[1.0, -0.5]);
        let alone = Posterior::new(&axes, &points, &output, &[], &[]).unwrap();
        let believer = Posterior::new(&axes, &points, &output, &[&[0.9]], &[]).unwrap();
        for x in [0.0, 0.5, 0.85, 1.0] {
            let (mean, variance) = alone.predict(&[x]);
            let (same, less) = believer.predict(&[x]);
            assert!((mean - same).abs() < 1e-12, "{x}: {mean} {same}");
            assert!(less < variance, "{x}: {variance} {less}");
        }
        let (finished, running) = believer.means.split_at(2);
        for (mean, alone) in finished.iter().zip(&alone.means) {
            assert!((mean - alone).abs() < 1e-12);
        }
        assert!((running[0] - alone.predict(&[0.9]).0).abs() < 1e-12);
    }

    /// The expected improvement with a running trial is the mean of the expected improvements after
    /// each of its possible results.
    #[test]
    fn the_improvement_is_the_mean_over_the_results_of_a_running_trial() {
        let axes = axes();
        let points = [&[0.2][..], &[0.7]];
        let values = [1.0, -0.5];
        let output_of = output;
        let output = output_of(&values);
        let alone = Posterior::new(&axes, &points, &output, &[], &[]).unwrap();
        let (mean, variance) = alone.predict(&[0.75]);
        let deviation = libm::sqrt(variance + libm::exp(output.kernel.noise));
        let finished: Vec<Posterior<'_>> = fantasy_draws(400)
            .into_iter()
            .map(|draw| {
                let value = mean + deviation * draw[0];
                let output = output_of(&[values[0], values[1], value]);
                let points = [points[0], points[1], &[0.75]];
                Posterior::new(&axes, &points, &output, &[], &[]).unwrap()
            })
            .collect();
        let draws = fantasy_draws(400);
        let posterior = Posterior::new(&axes, &points, &output, &[&[0.75]], &draws).unwrap();
        for (x, expected) in WITH_RUNNING_TRIAL {
            let found = posterior.log_expected_improvement(&[x]);
            let gains = finished.iter().map(|p| p.log_expected_improvement(&[x]));
            let mean = log_mean(&gains.collect::<Vec<_>>());
            assert!((found - mean).abs() < 1e-9, "{x}: {found} {mean}");
            assert!((found - expected).abs() < 0.02, "{x}: {found} {expected}");
        }
    }

    /// The log expected improvement at some positions, computed with mpmath by quadrature over the
    /// running trial's value.
    const WITH_RUNNING_TRIAL: [(f64, f64); 4] = [
        (0.1, -7.667_649_535_848_895),
        (0.6, -3.380_819_424_668_147),
        (0.72, -2.537_185_401_065_661),
        (0.9, -1.314_286_450_638_733),
    ];
}
