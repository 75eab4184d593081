//! Fits the parameters of the covariance: searches for the most probable ones under their priors,
//! with a fixed number of steps from the means of the priors.
//!
//! Sources: Rasmussen and Williams 2006, Gaussian processes for machine learning, equations 5.8 and
//! 5.9 (marginal likelihood and its gradient); Hvarfner et al. 2024,
//! <https://arxiv.org/abs/2402.02229> (length scales that grow with the square root of the
//! dimension); Igel and Huesken 2003 (iRprop-).

use super::kernel::{extra_difference, matern_slope, position};
use super::matrix::Lower;
use super::rprop::Rprop;
use super::warping::{Warped, Warping};
use crate::sampler::axes::{Axes, Axis, is_inactive};

/// The parameters of a covariance function, all as logarithms.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct KernelParameters {
    /// The weight of each axis: 1 over its squared length scale, relative to the range.
    pub(super) weights: Vec<f64>,
    pub(super) scale: f64,
    pub(super) noise: f64,
    /// For each axis. Those of categories do not change anything.
    pub(super) warpings: Vec<Warping>,
}

/// A normal prior for a logarithm.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogNormalPrior {
    mean: f64,
    deviation: f64,
}

impl LogNormalPrior {
    fn log(self, x: f64) -> f64 {
        let z = (x - self.mean) / self.deviation;
        -0.5 * z * z
    }

    fn slope(self, x: f64) -> f64 {
        -(x - self.mean) / (self.deviation * self.deviation)
    }
}

/// For the weight of an axis in one dimension. In d dimensions its mean is smaller by ln d.
const WEIGHT: LogNormalPrior = LogNormalPrior {
    mean: 0.0,
    deviation: 2.0,
};
/// The values are scaled to a variance of 1.
const SCALE: LogNormalPrior = LogNormalPrior {
    mean: 0.0,
    deviation: 1.0,
};
pub(super) const NOISE: LogNormalPrior = LogNormalPrior {
    mean: -6.0,
    deviation: 2.0,
};
/// For labels (success or failure), where noise represents failures that do not depend on the
/// parameters.
pub(super) const NOISE_OF_LABELS: LogNormalPrior = LogNormalPrior {
    mean: -1.0,
    deviation: 1.0,
};
/// For each of the two parameters of a warping.
const WARPING: LogNormalPrior = LogNormalPrior {
    mean: 0.0,
    deviation: 0.5,
};
/// Axes are only warped if there are at least this many points ...
const WARPING_POINTS_MIN: usize = 20;
/// ... at most this many axes, because each adds two parameters ...
const WARPING_AXES_MAX: usize = 12;
/// ... and if warping increases the log posterior density by more than this. Otherwise it would
/// mostly fit noise.
const WARPING_GAIN_MIN: f64 = 6.0;
/// Number of steps of the search. The best result of all steps is used.
const STEPS: usize = 16;
/// The first step of each logarithm.
const STEP: f64 = 0.5;
/// The same for a fit that starts from the result of another one.
const STEP_CONTINUED: f64 = 0.1;
/// The limits of a step.
const STEP_MIN: f64 = 1e-3;
const STEP_MAX: f64 = 2.0;
/// All logarithms stay between `-BOUND` and `BOUND`.
const BOUND: f64 = 14.0;

/// The data to which a covariance is fitted.
struct FitData<'a> {
    axes: &'a Axes,
    points: &'a [&'a [f64]],
    /// The variance of each value in addition to the noise. Missing ones are 0.
    variances: &'a [f64],
    /// The prior of the noise.
    noise: LogNormalPrior,
    /// The warped axes.
    warped: Vec<usize>,
}

/// The squared difference of each pair of points on each axis. The pairs are sorted like the rows
/// of a lower triangle without its diagonal.
struct Pairs {
    axes: usize,
    /// `[pair][axis]`
    all: Vec<f64>,
    /// `[pair][warped axis][a or b]`: the derivatives by the logarithms of the warping's
    /// parameters.
    slopes: Vec<[f64; 2]>,
}

impl FitData<'_> {
    /// Converts the parameters of the search, which are in the order of [`priors`].
    fn kernel(&self, x: &[f64]) -> KernelParameters {
        let d = self.axes.len();
        let mut warpings = vec![Warping::default(); d];
        for (k, &[a, b]) in self.warped.iter().zip(x[d + 2..].as_chunks().0) {
            warpings[*k] = Warping { a, b };
        }
        KernelParameters {
            weights: x[..d].to_vec(),
            scale: x[d],
            noise: x[d + 1],
            warpings,
        }
    }

    fn pairs(&self, warpings: &[Warping]) -> Pairs {
        let d = self.axes.len();
        let mut positions: Vec<Warped> = Vec::with_capacity(self.points.len() * d);
        let mut changes = vec![false; d];
        for k in &self.warped {
            changes[*k] = true;
        }

        for point in self.points {
            let axes = self.axes.all().iter().zip(warpings).zip(&changes);
            for (((axis, warping), changes), x) in axes.zip(*point) {
                positions.push(match axis {
                    Axis::Category { .. } => Warped::default(),
                    _ if *changes && !is_inactive(*x) => warping.warped(axis.position(*x)),
                    _ => Warped {
                        position: position(axis, Warping::default(), *x),
                        ..Warped::default()
                    },
                });
            }
        }

        let mut all = Vec::new();
        let mut slopes = Vec::new();
        for (i, a) in self.points.iter().enumerate() {
            for (j, b) in self.points[..i].iter().enumerate() {
                let here = &positions[i * d..(i + 1) * d];
                let there = &positions[j * d..(j + 1) * d];
                for (k, axis) in self.axes.all().iter().enumerate() {
                    let difference = here[k].position - there[k].position;
                    all.push(difference * difference + extra_difference(axis, a[k], b[k]));
                }
                for k in &self.warped {
                    let here = here[*k];
                    let there = there[*k];
                    let factor = 2.0 * (here.position - there.position);
                    slopes.push([
                        factor * (here.by_a - there.by_a),
                        factor * (here.by_b - there.by_b),
                    ]);
                }
            }
        }

        Pairs {
            axes: d,
            all,
            slopes,
        }
    }
}

impl Pairs {
    fn get(&self, pair: usize) -> &[f64] {
        &self.all[pair * self.axes..(pair + 1) * self.axes]
    }

    fn slopes(&self, pair: usize, warped: usize) -> &[[f64; 2]] {
        &self.slopes[pair * warped..(pair + 1) * warped]
    }
}

/// The most probable parameters for these points and values, with a prior for the noise.
pub(super) fn fit(
    axes: &Axes,
    points: &[&[f64]],
    values: &[f64],
    noise: LogNormalPrior,
) -> KernelParameters {
    fit_uncertain(axes, points, values, &[], noise)
}

/// Same as [`fit`], for values that have known `variances` in addition to the noise.
pub(super) fn fit_uncertain(
    axes: &Axes,
    points: &[&[f64]],
    values: &[f64],
    variances: &[f64],
    noise: LogNormalPrior,
) -> KernelParameters {
    let plain = FitData {
        axes,
        variances,
        noise,
        points,
        warped: Vec::new(),
    };
    let plain_fit = maximise_posterior(&plain, values, None);
    // Axes with a few ordered values are not warped, because the user has chosen their spacing.
    let is_continuous = |d: &usize| axes.all()[*d] == Axis::Continuous;
    let warped: Vec<usize> = (0..axes.len()).filter(is_continuous).collect();
    if points.len() < WARPING_POINTS_MIN || axes.len() > WARPING_AXES_MAX || warped.is_empty() {
        return plain.kernel(&plain_fit.1);
    }
    let warping = FitData { warped, ..plain };
    let warped_fit = maximise_posterior(&warping, values, Some(&plain_fit.1));
    if warped_fit.0 > plain_fit.0 + WARPING_GAIN_MIN {
        warping.kernel(&warped_fit.1)
    } else {
        plain.kernel(&plain_fit.1)
    }
}

/// Searches for the parameters with the highest posterior density. Returns the logarithm of the
/// density, and the parameters.
///
/// - `from`: parameters at which the search starts. By default these are the means of the priors.
fn maximise_posterior(data: &FitData<'_>, values: &[f64], from: Option<&[f64]>) -> (f64, Vec<f64>) {
    let priors = priors(data);
    let mut x: Vec<f64> = priors.iter().map(|prior| prior.mean).collect();
    if let Some(from) = from {
        x[..from.len()].copy_from_slice(from);
    }
    let mut best = (f64::NEG_INFINITY, x.clone());
    let step = if from.is_some() { STEP_CONTINUED } else { STEP };
    let mut rprop = Rprop::new(x.len(), step, STEP_MIN, STEP_MAX);
    for _ in 0..STEPS {
        let Some((log, gradient)) = posterior(data, values, &priors, &x) else {
            break;
        };
        if log > best.0 {
            best = (log, x.clone());
        }
        for (x, by) in x.iter_mut().zip(rprop.next(gradient)) {
            *x = (*x + by).clamp(-BOUND, BOUND);
        }
    }
    best
}

/// The priors of all parameters: the weights of the axes, the scale, the noise, and the warpings.
fn priors(data: &FitData<'_>) -> Vec<LogNormalPrior> {
    let dimensions = data.axes.len();
    let warped = data.warped.len();
    let mean = WEIGHT.mean - libm::log(dimensions.max(1) as f64);
    let mut priors = vec![LogNormalPrior { mean, ..WEIGHT }; dimensions];
    priors.extend([SCALE, data.noise]);
    priors.extend(vec![WARPING; 2 * warped]);
    priors
}

/// The logarithm of the posterior density except for a constant, and its gradient. `None` if the
/// covariance matrix is not positive definite.
///
/// - `x`: the same parameters as in [`priors`].
fn posterior(
    data: &FitData<'_>,
    values: &[f64],
    priors: &[LogNormalPrior],
    x: &[f64],
) -> Option<(f64, Vec<f64>)> {
    let (mut log, mut gradient) = likelihood(data, values, x)?;
    for ((slope, prior), x) in gradient.iter_mut().zip(priors).zip(x) {
        log += prior.log(*x);
        *slope += prior.slope(*x);
    }
    Some((log, gradient))
}

/// The logarithm of the marginal likelihood except for a constant, and its gradient by the
/// logarithms `x`.
fn likelihood(data: &FitData<'_>, values: &[f64], x: &[f64]) -> Option<(f64, Vec<f64>)> {
    let n = values.len();
    let d = data.axes.len();
    let w = data.warped.len();
    let pairs = data.pairs(&data.kernel(x).warpings);
    let weights: Vec<f64> = x[..d].iter().map(|x| libm::exp(*x)).collect();
    let scale = libm::exp(x[d]);
    let noise = libm::exp(x[d + 1]);
    let mut rows: Vec<Vec<f64>> = Vec::with_capacity(n);
    let mut slopes = Vec::with_capacity(n * n / 2);

    for i in 0..n {
        let mut row = Vec::with_capacity(i + 1);
        for _ in 0..i {
            let differences = pairs.get(slopes.len()).iter().zip(&weights);
            let (value, slope) = matern_slope(differences.map(|(d, w)| d * w).sum());
            row.push(scale * value);
            slopes.push(scale * slope);
        }
        row.push(scale + noise + data.variances.get(i).unwrap_or(&0.0));
        rows.push(row);
    }

    let covariances = rows.clone();
    let factor = Lower::factor(rows)?;
    let mut alpha = values.to_vec();
    factor.solve(&mut alpha);
    let misfit: f64 = alpha.iter().map(|a| a * a).sum();
    factor.solve_transposed(&mut alpha);
    let inverse = factor.inverse();

    // Half the trace of (alpha alpha^T - K^-1) dK, over the lower triangle.
    let mut gradient = vec![0.0; d + 2];
    let mut by_warping = vec![[0.0; 2]; w];
    let mut pair = 0;
    for i in 0..n {
        for j in 0..i {
            let share = alpha[i] * alpha[j] - inverse[i][j];
            gradient[d] += share * covariances[i][j];
            let share = share * slopes[pair];
            for (gradient, difference) in gradient.iter_mut().zip(pairs.get(pair)) {
                *gradient += share * difference;
            }
            for (sum, slope) in by_warping.iter_mut().zip(pairs.slopes(pair, w)) {
                sum[0] += share * slope[0];
                sum[1] += share * slope[1];
            }
            pair += 1;
        }
        let share = alpha[i] * alpha[i] - inverse[i][i];
        gradient[d] += 0.5 * share * scale;
        gradient[d + 1] += 0.5 * share * noise;
    }

    for (gradient, weight) in gradient.iter_mut().zip(&weights) {
        *gradient *= weight;
    }

    for (k, slopes) in data.warped.iter().zip(by_warping) {
        gradient.extend(slopes.map(|slope| slope * weights[*k]));
    }

    Some((-0.5 * misfit - 0.5 * factor.log_determinant(), gradient))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{Parameter, Range, Space};

    fn axes(count: usize) -> Axes {
        let parameter = |i| Parameter {
            name: format!("p{i}"),
            range: Range::Real {
                min: 0.0,
                max: 1.0,
                log: false,
            },
            when: vec![],
        };
        Axes::of(&Space::new((0..count).map(parameter).collect()).unwrap())
    }

    /// For two trials with a distance of half the range. Expected values were computed with mpmath
    /// to 30 digits.
    #[test]
    fn the_likelihood_and_its_gradient_match_high_precision() {
        let axes = axes(1);
        let data = FitData {
            variances: &[],
            axes: &axes,
            points: &[&[0.2], &[0.7]],
            noise: NOISE,
            warped: vec![],
        };
        let (log, gradient) = likelihood(&data, &[1.0, -0.5], &[1.0, 0.5, -2.0]).unwrap();
        assert!((log + 1.148_176_928_389_081_3).abs() < 1e-14, "{log:?}");
        let expected = [
            0.213_928_483_300_894_45,
            -0.247_322_134_624_603_67,
            0.023_058_903_495_701_755,
        ];
        for (found, expected) in gradient.iter().zip(expected) {
            assert!((found - expected).abs() < 1e-14, "{found:?} {expected:?}");
        }
    }

    #[test]
    fn the_gradient_is_the_derivative_with_warpings() {
        let axes = axes(2);
        let points: [&[f64]; 4] = [&[0.2, 0.4], &[0.7, 0.9], &[0.0, 0.3], &[1.0, 0.8]];
        let data = FitData {
            variances: &[0.3, 0.0, 0.1],
            axes: &axes,
            points: &points,
            noise: NOISE,
            warped: vec![0, 1],
        };
        let values = [1.0, -0.5, 0.3, -0.8];
        let x = [1.0, 0.2, 0.5, -2.0, 0.3, -0.2, -0.6, 0.1];
        let (_, gradient) = likelihood(&data, &values, &x).unwrap();
        for i in 0..x.len() {
            let at = |by: f64| {
                let mut x = x;
                x[i] += by;
                likelihood(&data, &values, &x).unwrap().0
            };
            let numeric = (at(1e-6) - at(-1e-6)) / 2e-6;
            assert!(
                (gradient[i] - numeric).abs() < 1e-7,
                "{i}: {gradient:?} {numeric}"
            );
        }
    }

    /// If the values change mostly at the lower end, that end is stretched. For a parabola the axis
    /// hardly changes.
    #[test]
    fn an_axis_is_warped_if_values_change_mostly_at_one_end() {
        let positions: Vec<[f64; 1]> = (0..30).map(|i| [f64::from(i) / 29.0]).collect();
        let points: Vec<&[f64]> = positions.iter().map(|p| &p[..]).collect();
        let warping = |value: fn(f64) -> f64| {
            let values: Vec<f64> = positions.iter().map(|p| value(p[0])).collect();
            fit(&axes(1), &points, &values, NOISE).warpings[0]
        };
        let steep = warping(|x| 0.7 * libm::log(x + 0.01) + 1.0);
        assert!(steep.position(0.1) > 0.2, "{steep:?}");
        let parabola = warping(|x| 12.0 * (x - 0.4) * (x - 0.4) - 1.0);
        assert!((parabola.position(0.1) - 0.1).abs() < 0.02, "{parabola:?}");
    }

    /// The values depend only on the first of two axes, so its weight must be much larger. There is
    /// no noise.
    #[test]
    fn axes_with_an_effect_have_larger_weights() {
        let positions: Vec<[f64; 2]> = (0..25)
            .map(|i| [f64::from(i % 5) / 4.0, f64::from(i / 5) / 4.0])
            .collect();
        let points: Vec<&[f64]> = positions.iter().map(|p| &p[..]).collect();
        let values: Vec<f64> = positions.iter().map(|p| 4.0 * p[0] * p[0] - 1.5).collect();
        let kernel = fit(&axes(2), &points, &values, NOISE);
        assert!(kernel.weights[0] > kernel.weights[1] + 2.0, "{kernel:?}");
        assert!(kernel.noise < -4.0, "{kernel:?}");
    }
}
