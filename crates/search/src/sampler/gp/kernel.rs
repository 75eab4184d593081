//! The covariance of two points: the Matern 5/2 kernel of a weighted distance over all axes.
//!
//! Each axis adds its weight times a squared difference to the squared distance. On an ordered axis
//! this is the difference of positions, where each of a few ordered values is at the middle of its
//! interval. For a category it is 1 if the values differ. An inactive parameter is treated as one
//! more value of a category. On an ordered axis it is at the middle, but half the range away in an
//! additional dimension. So points have positions in a Euclidean space, and all covariance matrices
//! are valid.
//!
//! Source: Rasmussen and Williams 2006, Gaussian processes for machine learning, equation 4.17.

use super::warping::Warping;
use crate::sampler::axes::{Axes, Axis, is_inactive};

const SQRT_5: f64 = 2.236_067_977_499_79;

/// The position of a coordinate on an ordered axis. An inactive parameter is at the middle.
pub(super) fn position(axis: &Axis, warping: Warping, coordinate: f64) -> f64 {
    if is_inactive(coordinate) {
        0.5
    } else {
        warping.position(axis.position(coordinate))
    }
}

/// What an axis adds to the squared distance besides the difference of positions, before it is
/// multiplied by its weight: the difference between categories, or between an active and an
/// inactive parameter.
pub(super) fn extra_difference(axis: &Axis, a: f64, b: f64) -> f64 {
    match axis {
        Axis::Category {
            distances: None, ..
        } => f64::from(u8::from(a != b)),
        Axis::Category {
            distances: Some(distances),
            ..
        } => distances.squared_difference(a, b),
        _ if is_inactive(a) == is_inactive(b) => 0.0,
        _ => 0.25,
    }
}

/// The squared distance of two points if all axes have weight 1 and none is warped.
pub(super) fn squared_distance(axes: &Axes, a: &[f64], b: &[f64]) -> f64 {
    let pairs = a.iter().zip(b);
    let part = |(axis, (a, b)): (&Axis, (&f64, &f64))| {
        let difference = match axis {
            Axis::Category { .. } => 0.0,
            _ => position(axis, Warping::default(), *a) - position(axis, Warping::default(), *b),
        };
        difference * difference + extra_difference(axis, *a, *b)
    };
    axes.all().iter().zip(pairs).map(part).sum()
}

/// The distance with given weights and warpings. Points are converted to positions in a Euclidean
/// space first, so that many distances can be computed fast.
#[derive(Clone, Debug)]
pub(super) struct Metric<'a> {
    axes: &'a Axes,
    weights: Vec<f64>,
    /// The square roots of the weights.
    roots: Vec<f64>,
    warpings: Vec<Warping>,
}

/// A point in the Euclidean space of a [`Metric`]. Its categories without distances are kept
/// separately, because only their equality counts.
#[derive(Clone, Debug, Default)]
pub(super) struct Embedded {
    pub(super) positions: Vec<f64>,
    categories: Vec<f64>,
}

impl<'a> Metric<'a> {
    pub(super) fn new(axes: &'a Axes, weights: Vec<f64>, warpings: Vec<Warping>) -> Metric<'a> {
        Metric {
            axes,
            warpings,
            roots: weights.iter().map(|w| libm::sqrt(*w)).collect(),
            weights,
        }
    }

    pub(super) fn embed(&self, point: &[f64]) -> Embedded {
        let mut embedded = Embedded::default();
        let axes = self.axes.all().iter().zip(&self.warpings);
        for (((axis, warping), root), x) in axes.zip(&self.roots).zip(point) {
            match axis {
                Axis::Category {
                    distances: None, ..
                } => {
                    embedded.categories.push(*x);
                    continue;
                }
                Axis::Category {
                    distances: Some(distances),
                    ..
                } => embedded
                    .positions
                    .extend(distances.position(*x).map(|x| root * x)),
                _ => embedded.positions.push(root * position(axis, *warping, *x)),
            }
            if self.axes.is_conditional() {
                let inactive = if is_inactive(*x) { 0.5 } else { 0.0 };
                embedded.positions.push(root * inactive);
            }
        }
        embedded
    }

    /// Converts the gradient by [`Embedded::positions`] into the gradient by continuous
    /// coordinates, which is 0 on all other axes.
    pub(super) fn gradient_by_coordinates(&self, point: &[f64], slopes: &[f64]) -> Vec<f64> {
        let mut slopes = slopes.iter();
        let axes = self
            .axes
            .all()
            .iter()
            .zip(&self.warpings)
            .zip(&self.roots)
            .zip(point);
        let slope = |(((axis, warping), root), x): (((&Axis, &Warping), &f64), &f64)| {
            let size = match axis {
                Axis::Category {
                    distances: None, ..
                } => return 0.0,
                Axis::Category {
                    distances: Some(distances),
                    ..
                } => distances.size,
                _ => 1,
            };
            let slope = slopes.by_ref().take(size).last().copied().unwrap_or(0.0);
            if self.axes.is_conditional() {
                slopes.next();
            }
            match axis {
                Axis::Continuous if !is_inactive(*x) => root * slope * warping.slope(*x),
                _ => 0.0,
            }
        };
        axes.map(slope).collect()
    }

    pub(super) fn squared_distance(&self, a: &Embedded, b: &Embedded) -> f64 {
        let mut sum = 0.0;
        for (a, b) in a.positions.iter().zip(&b.positions) {
            sum += (a - b) * (a - b);
        }
        if a.categories.is_empty() {
            return sum;
        }
        let axes = self.axes.all().iter().zip(&self.weights);
        let weights = axes.filter(|(axis, _)| {
            matches!(
                axis,
                Axis::Category {
                    distances: None,
                    ..
                }
            )
        });
        for ((_, weight), (a, b)) in weights.zip(a.categories.iter().zip(&b.categories)) {
            if a != b {
                sum += weight;
            }
        }
        sum
    }
}

/// The correlation for a squared distance.
pub(super) fn matern(squared_distance: f64) -> f64 {
    matern_slope(squared_distance).0
}

/// The correlation, and its derivative by the squared distance.
pub(super) fn matern_slope(squared_distance: f64) -> (f64, f64) {
    let r = SQRT_5 * libm::sqrt(squared_distance);
    let decay = libm::exp(-r);
    (
        (1.0 + r + r * r / 3.0) * decay,
        -5.0 / 6.0 * (1.0 + r) * decay,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Computed with mpmath to 30 digits.
    #[test]
    fn known_correlations() {
        for (squared_distance, expected) in KNOWN {
            let found = matern(squared_distance);
            assert!((found / expected - 1.0).abs() < 1e-14, "{found:?}");
            assert!((matern_slope(squared_distance).0 - found).abs() < 1e-16);
        }
    }

    const KNOWN: [(f64, f64); 5] = [
        (0.0, 1.0),
        (0.04, 0.967_986_119_964_071_4),
        (0.5, 0.702_495_760_153_803_3),
        (2.0, 0.317_283_363_954_043_8),
        (9.0, 0.027_723_421_914_625_81),
    ];

    #[test]
    fn the_slope_is_the_derivative() {
        for squared_distance in [0.01, 0.3, 1.0, 7.0] {
            let step = 1e-6 * squared_distance;
            let numeric =
                (matern(squared_distance + step) - matern(squared_distance - step)) / (2.0 * step);
            let (_, slope) = matern_slope(squared_distance);
            assert!((slope / numeric - 1.0).abs() < 1e-8, "{slope} {numeric}");
        }
    }
}
