//! A trust region. It limits the search if there are many parameters, or so many trials that the
//! whole space has been explored.
//!
//! It is a cube around the best trial. Its side doubles after a number of successive improvements,
//! halves after a number of trials without improvement, and is reset when it has become small. The
//! side depends only on the trials in the order of their numbers, whichever algorithm suggested
//! them.
//!
//! Source: Eriksson et al. 2019, Scalable global optimization via local Bayesian optimization
//! (TuRBO), section 3, <https://arxiv.org/abs/1910.01739>. Unlike there, all sides have the same
//! length, which gave better results than sides in proportion to length scales, and half as many
//! failures are tolerated, because each costs a training.

use rand_chacha::rand_core::Rng;

use super::TRIALS_MAX;
use crate::sampler::Context;
use crate::sampler::axes::{Axes, Axis, is_inactive};
use crate::space::unit;

/// With fewer parameters the whole space is searched, which gives better results, until there are
/// more than [`TRIALS_MAX`] trials.
const DIMENSIONS_MIN: usize = 15;
/// The number of first trials, which cover the space and do not change the side.
const STARTUP: usize = 10;
/// The side, where that of the whole space is 1: at the start, and its limits.
const SIDE: f64 = 0.8;
const SIDE_MIN: f64 = 1.0 / 128.0;
const SIDE_MAX: f64 = 1.6;
/// This many successive improvements double the side.
const SUCCESSES: u32 = 3;
/// Half as many successive failures as there are parameters halve the side, but at least this many.
const FAILURES_MIN: u32 = 4;
/// An improvement must be at least this share of the absolute best value.
const IMPROVEMENT_MIN: f64 = 1e-3;
/// The average number of coordinates in which a random point differs from the centre.
const CHANGED_COORDINATES: f64 = 20.0;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Region {
    pub(super) centre: Vec<f64>,
    side: f64,
}

impl Region {
    /// Returns `None` if the whole space is searched, or if no trial has a value.
    pub(super) fn of(context: &Context<'_>) -> Option<Region> {
        let is_long = context.history.comparable() > TRIALS_MAX;
        if context.axes.len() < DIMENSIONS_MIN && !is_long {
            return None;
        }
        let newest = context.history.newest_comparable(context.goal);
        let losses: Vec<Option<f64>> = newest.map(|trial| trial.loss).collect();
        let side = side(losses.into_iter().rev(), context.axes.len());
        let best = context.history.best(context.goal).next()?;
        best.loss.map(|_| Region {
            centre: best.point.to_vec(),
            side,
        })
    }

    /// The limits between which a continuous axis is searched.
    pub(super) fn bounds(&self, d: usize) -> (f64, f64) {
        match self.centre[d] {
            at if is_inactive(at) => (0.0, 1.0),
            at => self.interval(at),
        }
    }

    /// The part of an axis around `position` that is in the region.
    fn interval(&self, position: f64) -> (f64, f64) {
        let half_side = self.side / 2.0;
        (
            (position - half_side).max(0.0),
            (position + half_side).min(1.0),
        )
    }

    /// A random point in the region. Parameters that are inactive at the centre stay so.
    pub(super) fn draw(&self, axes: &Axes, rng: &mut impl Rng) -> Vec<f64> {
        let share = CHANGED_COORDINATES / axes.len() as f64;
        let mut point = self.centre.clone();
        for (at, axis) in point.iter_mut().zip(axes.all()) {
            if is_inactive(*at) || unit(rng.next_u64()) >= share {
                continue;
            }
            let uniform = unit(rng.next_u64());
            *at = match axis {
                Axis::Category { .. } => axis.sample(uniform),
                Axis::Ordered { .. } | Axis::Continuous => {
                    let (low, high) = self.interval(axis.position(*at));
                    axis.coordinate(low + (high - low) * uniform)
                }
            };
        }
        point
    }
}

/// The side after trials with these losses, in order.
fn side(losses: impl Iterator<Item = Option<f64>>, dimensions: usize) -> f64 {
    let failures_max = (dimensions as u32 / 2).max(FAILURES_MIN);
    let mut best = f64::INFINITY;
    let mut side = SIDE;
    let mut successes = 0;
    let mut failures = 0;

    for (i, loss) in losses.enumerate() {
        let loss = loss.unwrap_or(f64::INFINITY);
        let is_better = if best.is_finite() {
            loss < best - IMPROVEMENT_MIN * best.abs()
        } else {
            loss.is_finite()
        };
        best = best.min(loss);

        if i < STARTUP {
            continue;
        }

        (successes, failures) = if is_better {
            (successes + 1, 0)
        } else {
            (0, failures + 1)
        };

        if successes == SUCCESSES {
            side = f64::min(side * 2.0, SIDE_MAX);
            successes = 0;
        } else if failures == failures_max {
            side /= 2.0;
            failures = 0;
        }

        if side < SIDE_MIN {
            side = SIDE;
        }
    }

    side
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(losses: &[Option<f64>], expected: f64) {
        let losses = [&[Some(9.0); STARTUP][..], losses].concat();
        assert_eq!(side(losses.into_iter(), 20), expected);
    }

    #[test]
    fn improvements_double_the_side_and_failures_halve_it() {
        check(&[], SIDE);
        let improving = |count: u32| (0..count).map(|i| Some(8.0 - f64::from(i)));
        let constant = |count: usize| vec![Some(9.0); count];
        check(&improving(2).collect::<Vec<_>>(), SIDE);
        check(&improving(3).collect::<Vec<_>>(), SIDE_MAX);
        check(&improving(6).collect::<Vec<_>>(), SIDE_MAX);
        check(&constant(9), SIDE);
        check(&constant(10), SIDE / 2.0);
        check(&[None; 10], SIDE / 2.0);
        // An improvement by less than a thousandth does not count.
        check(&[Some(8.999); 10], SIDE / 2.0);
        let mixed: Vec<_> = constant(9)
            .into_iter()
            .chain(improving(1))
            .chain(constant(9))
            .collect();
        check(&mixed, SIDE);
    }

    #[test]
    fn a_small_region_is_reset() {
        // From 0.8 to 1/128 it halves six times.
        check(&[Some(9.0); 69], SIDE / 64.0);
        check(&[Some(9.0); 70], SIDE);
    }
}
