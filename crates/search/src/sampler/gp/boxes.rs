//! Computes the expected hypervolume improvement of a point whose objectives are independent normal
//! variables: the region that no point of the front dominates is divided into boxes, and the
//! improvements in all boxes are added.
//!
//! The volume that a point gains in a box is a product with one factor per objective: how far the
//! value is below the upper limit of the box, at most the size of the box. The values are
//! independent, so the expected product is the product of the expectations, each of which is the
//! difference of two expected improvements. All of them are computed as logarithms, so that nothing
//! underflows far from the front.
//!
//! Sources: Yang et al. 2019, Efficient computation of expected hypervolume improvement using box
//! decomposition algorithms, section 4 (the boxes, 2n + 1 of them),
//! <https://doi.org/10.1007/s10898-019-00798-7>; Daulton et al. 2020, Differentiable expected
//! hypervolume improvement, equation 2, <https://arxiv.org/abs/2006.05078>; logarithms as in Ament
//! et al. 2023, <https://arxiv.org/abs/2310.20708>.

use crate::OBJECTIVES_MAX;
use crate::sampler::normal::log_improvement;
use crate::sampler::parzen::log_sum;
use crate::volume::{Losses, by_last};

/// The mean and the standard deviation of a normal variable.
pub(super) type Normal = (f64, f64);

/// The region up to a reference point that no point of the front dominates, divided into boxes.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Boxes {
    objectives: usize,
    /// The limits of the boxes for each objective. The first is minus infinity.
    limits: [Vec<f64>; OBJECTIVES_MAX],
    boxes: Vec<BoxBounds>,
}

/// The upper and the lower limits of a box, as indices into `limits`. The second objective has no
/// lower limit.
#[derive(Clone, Copy, Debug, PartialEq)]
struct BoxBounds {
    upper: [usize; OBJECTIVES_MAX],
    lower: [usize; OBJECTIVES_MAX],
}

/// A box whose end in the last objective is not known yet. The strips form the region below a
/// staircase in the first two objectives.
#[derive(Clone, Copy, Debug)]
struct Strip {
    left: f64,
    right: f64,
    top: f64,
    /// Where the box begins in the last objective.
    from: f64,
}

impl Boxes {
    /// All points must be finite and below the reference. With two objectives, the third value is 0
    /// and its reference 1.
    pub(super) fn of(front: &[Losses], reference: &Losses, objectives: usize) -> Boxes {
        let mut points = front.to_vec();
        points.sort_unstable_by(by_last);
        let lowest = f64::NEG_INFINITY;
        let mut open = vec![Strip {
            left: lowest,
            right: reference[0],
            top: reference[1],
            // With two objectives, the third value of all points is 0.
            from: if objectives > 2 { lowest } else { 0.0 },
        }];
        let mut closed: Vec<(Strip, f64)> = Vec::new();
        for [x, y, z] in points {
            add_point(&mut open, &mut closed, x, y, z);
        }
        closed.extend(open.into_iter().map(|strip| (strip, reference[2])));
        // A box that ends where it begins is empty.
        closed.retain(|(strip, to)| strip.from < *to);
        Boxes::index_limits(&closed, objectives)
    }

    /// Replaces the limits of the boxes by indices.
    fn index_limits(closed: &[(Strip, f64)], objectives: usize) -> Boxes {
        let limits = [
            ascending(
                closed
                    .iter()
                    .flat_map(|(strip, _)| [strip.left, strip.right]),
            ),
            ascending(closed.iter().map(|(strip, _)| strip.top)),
            ascending(closed.iter().flat_map(|(strip, to)| [strip.from, *to])),
        ];
        let index = |objective: usize, limit: f64| {
            let limits: &Vec<f64> = &limits[objective];
            limits.partition_point(|other| *other < limit)
        };
        let box_bounds = |(strip, to): &(Strip, f64)| BoxBounds {
            upper: [index(0, strip.right), index(1, strip.top), index(2, *to)],
            lower: [index(0, strip.left), 0, index(2, strip.from)],
        };
        let boxes = closed.iter().map(box_bounds).collect();
        Boxes {
            objectives,
            limits,
            boxes,
        }
    }

    /// The logarithm of the expected hypervolume improvement. Minus infinity only if even the
    /// logarithm overflows.
    pub(super) fn log_expected_improvement(&self, normals: &[Normal]) -> f64 {
        let below = |objective: usize| -> Vec<f64> {
            let Some((mean, deviation)) = normals.get(objective) else {
                return Vec::new();
            };
            let log = |limit: &f64| match *limit {
                f64::NEG_INFINITY => f64::NEG_INFINITY,
                limit => libm::log(*deviation) + log_improvement((limit - mean) / deviation),
            };
            self.limits[objective].iter().map(log).collect()
        };
        let below = [below(0), below(1), below(2)];
        let mut logs = Vec::with_capacity(self.boxes.len());
        for box_bounds in &self.boxes {
            let mut log = 0.0;
            for objective in 0..self.objectives {
                let below = &below[objective];
                let upper = box_bounds.upper[objective];
                let lower = box_bounds.lower[objective];
                log += log_difference(below[upper], below[lower]);
            }
            logs.push(log);
        }
        log_sum(&logs)
    }
}

/// Processes a point that dominates a part of the open strips from `z` on: closes these strips, and
/// opens at most two for the parts that are left.
fn add_point(open: &mut Vec<Strip>, closed: &mut Vec<(Strip, f64)>, x: f64, y: f64, z: f64) {
    let first = open.partition_point(|strip| strip.right <= x);
    let count = open[first..]
        .iter()
        .take_while(|strip| strip.top > y)
        .count();
    if count == 0 {
        return;
    }
    let last = first + count;
    let left = open[first];
    let right = open[last - 1].right;
    closed.extend(open[first..last].iter().map(|strip| (*strip, z)));
    let mut opened = Vec::new();
    if left.left < x {
        opened.push(Strip {
            right: x,
            from: z,
            ..left
        });
    }
    opened.push(Strip {
        left: x,
        right,
        top: y,
        from: z,
    });
    open.splice(first..last, opened);
}

/// Ascending without duplicates, beginning with minus infinity.
fn ascending(limits: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut limits: Vec<f64> = [f64::NEG_INFINITY].into_iter().chain(limits).collect();
    limits.sort_unstable_by(f64::total_cmp);
    limits.dedup();
    limits
}

/// ln(exp(a) - exp(b)). `a` must be at least `b`, except for rounding errors.
fn log_difference(a: f64, b: f64) -> f64 {
    if b == f64::NEG_INFINITY {
        return a;
    }
    if b >= a {
        return f64::NEG_INFINITY;
    }
    let below = b - a;
    // Mächler 2012, Accurately computing log(1 - exp(-|a|)).
    if below > -std::f64::consts::LN_2 {
        a + libm::log(-libm::expm1(below))
    } else {
        a + libm::log1p(-libm::exp(below))
    }
}

#[cfg(test)]
mod tests {
    use rand_chacha::rand_core::Rng;

    use super::*;
    use crate::sampler::random::rng;
    use crate::space::unit;
    use crate::volume::volume;

    #[track_caller]
    fn check(front: &[Losses], reference: Losses, normals: &[Normal], expected: f64) {
        let boxes = Boxes::of(front, &reference, normals.len());
        assert!(boxes.boxes.len() <= 2 * front.len() + 1, "{boxes:?}");
        let found = boxes.log_expected_improvement(normals);
        let error = (found - expected).abs() / expected.abs().max(1.0);
        assert!(error < 1e-12, "{normals:?}: {found:?} {expected:?}");
    }

    /// Computed with mpmath to 60 digits and more, by inclusion and exclusion of what each point
    /// dominates, and again by quadrature of the distribution functions.
    #[test]
    fn two_objectives_match_high_precision() {
        let front = [[0.0, 3.0, 0.0], [2.5, 0.5, 0.0], [1.0, 1.5, 0.0]];
        for (normals, expected) in [
            ([(1.0, 0.5), (1.0, 0.8)], 0.348_280_821_680_452_1),
            ([(3.0, 1.0), (2.5, 0.25)], -5.371_951_936_204_944),
            ([(-1.0, 0.5), (-1.0, 0.25)], 2.708_333_541_644_884_5),
            ([(30.0, 0.5), (1.0, 0.5)], -1_364.693_949_392_063),
        ] {
            check(&front, [4.0, 4.0, 1.0], &normals, expected);
        }
    }

    #[test]
    fn three_objectives_match_high_precision() {
        let front = [
            [0.0, 3.0, 1.0],
            [1.0, 1.5, 2.0],
            [2.5, 0.5, 1.5],
            [3.0, 3.0, 0.0],
            [2.0, 2.0, 0.5],
        ];
        for (normals, expected) in [
            (
                [(1.0, 0.5), (1.0, 0.8), (1.0, 0.5)],
                1.650_880_373_176_037_7,
            ),
            (
                [(2.0, 1.0), (2.5, 0.25), (1.5, 2.0)],
                0.274_146_070_646_537_3,
            ),
            (
                [(-1.0, 0.5), (-1.0, 0.25), (-1.0, 1.0)],
                4.389_212_784_324_562,
            ),
            ([(5.0, 0.5), (9.0, 0.5), (1.0, 0.5)], -67.162_741_200_308_09),
        ] {
            check(&front, [4.0, 4.0, 3.0], &normals, expected);
        }
    }

    #[test]
    fn without_a_front_the_improvements_are_multiplied() {
        let improvement = |limit: f64, (mean, deviation): Normal| {
            libm::log(deviation) + log_improvement((limit - mean) / deviation)
        };
        let normals = [(0.3, 0.5), (1.0, 2.0), (0.0, 0.1)];
        let expected = improvement(1.0, normals[0]) + improvement(2.0, normals[1]);
        check(&[], [1.0, 2.0, 1.0], &normals[..2], expected);
        let expected = expected + improvement(-0.5, normals[2]);
        check(&[], [1.0, 2.0, -0.5], &normals, expected);
    }

    /// If the values are nearly certain, the expected improvement is the volume that they add.
    #[test]
    fn a_certain_point_gains_the_volume_that_it_adds() {
        let mut rng = rng(b"test:test:test:1", 5, 0);
        let mut with_gain = 0;
        for case in 0..200 {
            let objectives = 2 + case % 2;
            let mut draw = || {
                let mut point = [0.0; OBJECTIVES_MAX];
                for x in &mut point[..objectives] {
                    // Ties are likely.
                    *x = libm::floor(unit(rng.next_u64()) * 8.0) / 8.0;
                }
                point
            };
            let front: Vec<Losses> = (0..case / 20).map(|_| draw()).collect();
            let value = draw();
            let reference = [1.0; OBJECTIVES_MAX];
            let with = [&front[..], &[value]].concat();
            let gain = volume(&with, &reference) - volume(&front, &reference);
            let normals = value.map(|x| (x, 1e-9));
            let boxes = Boxes::of(&front, &reference, objectives);
            let found = libm::exp(boxes.log_expected_improvement(&normals[..objectives]));
            assert!(
                (found - gain).abs() < 1e-7,
                "{front:?} {value:?}: {found} {gain}"
            );
            with_gain += usize::from(gain > 0.0);
        }
        assert!((40..190).contains(&with_gain), "{with_gain}");
    }
}
