//! Searches for the point with the highest acquisition value, such as the expected improvement:
//! random points, then hill climbing from the best of them and from the best trials. Continuous
//! coordinates follow the gradient if there is one. All others are changed one at a time.
//!
//! A point is scored at the values that a trial would get, so no point between two integers gets a
//! score (Garrido-Merchan and Hernandez-Lobato 2020, Dealing with categorical and integer-valued
//! variables in Bayesian optimization with Gaussian processes,
//! <https://doi.org/10.1016/j.neucom.2019.11.004>). Gradients are computed without rounding.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::Rng;

use super::cost::CostModel;
use super::failures::FailureModel;
use super::posterior::Posterior;
use super::region::Region;
use super::rprop::Rprop;
use crate::Assignment;
use crate::sampler::Context;
use crate::sampler::axes::{Axis, INACTIVE, is_inactive};
use crate::sampler::random::rng;
use crate::space::unit;

/// Number of random points, and the maximum number of points that are drawn to get that many if
/// requirements refuse some.
const DRAWS: usize = 100;
const DRAWS_CONSTRAINED: usize = 2_000;
/// Number of climbs that start at random points, and of those that start at trials.
pub(super) const CLIMBS: usize = 3;
/// Maximum number of steps of a climb.
const STEPS: usize = 8;
/// Maximum number of values of a category that are tried in a step. If there are more, they are
/// chosen at random.
const CATEGORY_VALUES: usize = 8;
/// For the gradient ascent: the number of steps, the first step length of a coordinate, and its
/// limits.
const ASCENT: usize = 24;
const ASCENT_STEP: f64 = 0.05;
const ASCENT_STEP_MIN: f64 = 1e-5;
const ASCENT_STEP_MAX: f64 = 0.25;
/// Without a gradient, for a continuous axis: the largest first step, the factor by which steps are
/// shortened if none is better, and the smallest step.
const WIDTH: f64 = 0.1;
const SHRINK: f64 = 0.4;
const WIDTH_MIN: f64 = 1e-3;

/// A new point and its score.
#[derive(Clone, Debug)]
struct Candidate {
    score: f64,
    coordinates: Vec<f64>,
    point: Assignment,
}

/// An acquisition function: scores a point. Higher is better.
pub(super) trait Acquisition {
    fn score(&self, point: &[f64]) -> f64;

    /// The score and its gradient by the continuous coordinates. `None` if there is no gradient.
    fn score_and_gradient(&self, _point: &[f64]) -> Option<(f64, Vec<f64>)> {
        None
    }
}

/// For several objectives, whose score has no gradient.
impl<F: Fn(&[f64]) -> f64> Acquisition for F {
    fn score(&self, point: &[f64]) -> f64 {
        self(point)
    }
}

/// For one objective: the expected improvement times the probability that the trial does not fail,
/// weighed against its cost.
pub(super) struct Improvement<'p> {
    pub(super) posterior: &'p Posterior<'p>,
    pub(super) failures: Option<&'p FailureModel<'p>>,
    pub(super) cost: Option<&'p CostModel<'p>>,
}

impl Acquisition for Improvement<'_> {
    fn score(&self, point: &[f64]) -> f64 {
        let log = self.posterior.log_expected_improvement(point);
        let of_failures = self.failures.map(|failures| failures.log_success(point));
        let of_cost = self.cost.map(|cost| cost.log_weight(point));
        let terms = of_failures.into_iter().chain(of_cost);
        terms.fold(log, |sum, term| sum + term)
    }

    fn score_and_gradient(&self, point: &[f64]) -> Option<(f64, Vec<f64>)> {
        let (mut log, mut gradient) = self.posterior.improvement_and_gradient(point);
        let of_failures = self
            .failures
            .map(|model| model.log_success_and_gradient(point));
        let of_cost = self.cost.map(|model| model.log_weight_and_gradient(point));
        for (term, slopes) in of_failures.into_iter().chain(of_cost) {
            log += term;
            for (sum, slope) in gradient.iter_mut().zip(slopes) {
                *sum += slope;
            }
        }
        Some((log, gradient))
    }
}

struct Search<'s, S, F> {
    context: &'s Context<'s>,
    acquisition: &'s S,
    region: Option<&'s Region>,
    is_new: F,
    rng: ChaCha8Rng,
}

/// Where to search.
#[derive(Clone, Copy, Debug)]
pub(super) struct SearchArea<'s> {
    /// Trials from which climbs start, if there is no trust region.
    pub(super) starts: &'s [&'s [f64]],
    pub(super) region: Option<&'s Region>,
}

/// The new point with the highest score that was found. `None` if there is none.
pub(super) fn search(
    context: &Context<'_>,
    area: SearchArea<'_>,
    acquisition: &impl Acquisition,
    number: u32,
    is_new: impl Fn(&Assignment, &[f64]) -> bool,
) -> Option<Assignment> {
    let mut search = Search {
        context,
        acquisition,
        region: area.region,
        is_new,
        rng: rng(b"bonfire:gp:00001", context.seed, u64::from(number)),
    };

    let draws = if context.is_constrained {
        DRAWS_CONSTRAINED
    } else {
        DRAWS
    };
    let mut drawn: Vec<Candidate> = (0..draws)
        .filter_map(|_| search.draw())
        .take(DRAWS)
        .collect();
    drawn.sort_by(|a, b| b.score.total_cmp(&a.score));
    let starts = match area.region {
        Some(region) => vec![&region.centre[..]],
        None => area.starts.to_vec(),
    };
    let mut starts: Vec<(f64, Vec<f64>)> = starts
        .iter()
        .map(|point| (f64::NEG_INFINITY, point.to_vec()))
        .collect();
    starts.extend(
        drawn
            .iter()
            .take(CLIMBS)
            .map(|c| (c.score, c.coordinates.clone())),
    );

    let mut best = drawn.into_iter().next();
    for (score, from) in starts {
        if let Some(found) = search.climb(score, from)
            && best.as_ref().is_none_or(|best| found.score > best.score)
        {
            best = Some(found);
        }
    }

    best.map(|best| best.point)
}

impl<S: Acquisition, F: Fn(&Assignment, &[f64]) -> bool> Search<'_, S, F> {
    /// A random point in the trust region or in the whole space. `None` if it is not new.
    fn draw(&mut self) -> Option<Candidate> {
        if let Some(region) = self.region {
            let at = region.draw(self.context.axes, &mut self.rng);
            return self.candidate(&at, None);
        }
        let no_coordinates = vec![INACTIVE; self.context.axes.len()];
        self.candidate(&no_coordinates, None)
    }

    /// The point `from` with one coordinate changed. Active parameters without a coordinate get a
    /// random one. `None` if the point is not new.
    fn candidate(&mut self, from: &[f64], change: Option<(usize, f64)>) -> Option<Candidate> {
        let axes = self.context.axes;
        let rng = &mut self.rng;
        let (point, coordinates) = axes.decode_rounded(self.context.space, |d| match change {
            Some((changed, to)) if changed == d => to,
            _ if is_inactive(from[d]) => axes.all()[d].sample(unit(rng.next_u64())),
            _ => from[d],
        });
        let is_new = (self.is_new)(&point, &coordinates);
        is_new.then(|| Candidate {
            score: self.acquisition.score(&coordinates),
            coordinates,
            point,
        })
    }

    /// The best point of the climb, or `None` if no step is better than the start.
    fn climb(&mut self, score: f64, from: Vec<f64>) -> Option<Candidate> {
        let has_continuous_axis = self.context.axes.all().contains(&Axis::Continuous);
        if has_continuous_axis && self.acquisition.score_and_gradient(&from).is_some() {
            self.climb_by_gradient(score, from)
        } else {
            self.climb_by_axis(score, from)
        }
    }

    /// Changes one axis at a time.
    fn climb_by_axis(&mut self, mut score: f64, mut from: Vec<f64>) -> Option<Candidate> {
        let mut best = None;
        let mut width = WIDTH;
        let has_continuous_axis = self.context.axes.all().contains(&Axis::Continuous);
        for _ in 0..STEPS {
            match self.step(&from, width) {
                Some(step) if step.score > score => {
                    score = step.score;
                    from.clone_from(&step.coordinates);
                    best = Some(step);
                }
                _ if has_continuous_axis && width > WIDTH_MIN => width *= SHRINK,
                _ => break,
            }
        }
        best
    }

    /// Alternates between following the gradient on continuous axes and changing the other axes one
    /// at a time.
    fn climb_by_gradient(&mut self, mut score: f64, mut from: Vec<f64>) -> Option<Candidate> {
        let mut best = None;
        for _ in 0..STEPS {
            let ascended = self.ascend(&from);
            let Some(ascended) = self.candidate(&ascended, None) else {
                // The best point along the gradient is not allowed or not new, so a new point near
                // the start is searched.
                let found = self.climb_by_axis(score, from);
                return found.or(best);
            };
            if ascended.score > score {
                score = ascended.score;
                from.clone_from(&ascended.coordinates);
                best = Some(ascended);
            }
            match self.step(&from, 0.0) {
                Some(step) if step.score > score => {
                    score = step.score;
                    from.clone_from(&step.coordinates);
                    best = Some(step);
                }
                _ => break,
            }
        }
        best
    }

    /// The best point along the gradient, which changes all continuous coordinates at once.
    fn ascend(&self, from: &[f64]) -> Vec<f64> {
        let mut x = from.to_vec();
        let mut best = (f64::NEG_INFINITY, x.clone());
        let mut rprop = Rprop::new(x.len(), ASCENT_STEP, ASCENT_STEP_MIN, ASCENT_STEP_MAX);
        for _ in 0..ASCENT {
            let Some((score, gradient)) = self.acquisition.score_and_gradient(&x) else {
                break;
            };
            if score > best.0 {
                best = (score, x.clone());
            }
            for (d, by) in rprop.next(gradient).into_iter().enumerate() {
                if by != 0.0 {
                    let (low, high) = self.bounds(d);
                    x[d] = (x[d] + by).clamp(low, high);
                }
            }
        }
        best.1
    }

    /// The best point that differs in one coordinate.
    fn step(&mut self, from: &[f64], width: f64) -> Option<Candidate> {
        let mut best: Option<Candidate> = None;
        for d in 0..from.len() {
            if is_inactive(from[d])
                || (width == 0.0 && self.context.axes.all()[d] == Axis::Continuous)
            {
                continue;
            }
            for to in self.neighbours(d, from[d], width) {
                let Some(found) = self.candidate(from, Some((d, to))) else {
                    continue;
                };
                if best.as_ref().is_none_or(|best| found.score > best.score) {
                    best = Some(found);
                }
            }
        }
        best
    }

    /// The coordinates of an axis that are one step away.
    ///
    /// - `width`: the longest step on a continuous axis, within the trust region. If the axis has
    ///   discrete values, the neighbouring ones are always included, because shorter steps would
    ///   not change the value.
    fn neighbours(&mut self, d: usize, at: f64, width: f64) -> Vec<f64> {
        let axes = self.context.axes;
        let space = self.context.space;
        let (low, high) = self.bounds(d);
        let axis = &axes.all()[d];
        let rng = &mut self.rng;

        match axis {
            Axis::Category { count, .. } if *count <= CATEGORY_VALUES => (0..*count)
                .map(|value| value as f64)
                .filter(|value| *value != at)
                .collect(),
            Axis::Category { .. } => (0..CATEGORY_VALUES)
                .map(|_| axis.sample(unit(rng.next_u64())))
                .collect(),
            Axis::Ordered { edges } => [-2.0, -1.0, 1.0, 2.0]
                .into_iter()
                .map(|by| at + by)
                .filter(|to| (0.0..(edges.len() - 1) as f64).contains(to))
                .collect(),
            Axis::Continuous => {
                let mut positions: Vec<f64> = axes.neighbours(space, d, at).collect();
                for by in [-width, width] {
                    let to = (at + by * unit(rng.next_u64())).clamp(low, high);
                    let to = axes.rounded(space, d, to);
                    if to != at && !positions.contains(&to) {
                        positions.push(to);
                    }
                }
                positions
            }
        }
    }

    /// The limits between which an axis is searched.
    fn bounds(&self, d: usize) -> (f64, f64) {
        self.region.map_or((0.0, 1.0), |region| region.bounds(d))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::{Goal, Parameter, Range, Sampler, SamplerKind, Space, Value};

    /// A sampler for a continuous parameter and an integer from 1 to `count`.
    fn sampler(count: i64) -> Sampler {
        let min = -2.0;
        let max = 3.0;
        let log = false;
        let parameter = |name: &str, range| Parameter {
            name: name.into(),
            range,
            when: vec![],
        };
        let real = parameter("a", Range::Real { min, max, log });
        let min = 1;
        let max = count;
        let integer = parameter("n", Range::Integer { min, max, log });
        let space = Space::new(vec![real, integer]).unwrap();
        Sampler::new(SamplerKind::Gp, space, Goal::Minimize, 5).unwrap()
    }

    /// A parabola with its maximum at `top`, which need not be the position of a value. Records the
    /// scored points.
    struct Parabola {
        top: [f64; 2],
        has_gradient: bool,
        scored: RefCell<Vec<Vec<f64>>>,
    }

    impl Parabola {
        fn value(&self, point: &[f64]) -> f64 {
            let pairs = point.iter().zip(self.top);
            -pairs.map(|(x, top)| (x - top) * (x - top)).sum::<f64>()
        }
    }

    impl Acquisition for Parabola {
        fn score(&self, point: &[f64]) -> f64 {
            self.scored.borrow_mut().push(point.to_vec());
            self.value(point)
        }

        fn score_and_gradient(&self, point: &[f64]) -> Option<(f64, Vec<f64>)> {
            let gradient = point.iter().zip(self.top).map(|(x, top)| 2.0 * (top - x));
            self.has_gradient
                .then(|| (self.value(point), gradient.collect()))
        }
    }

    /// Checks the integer of the best point if the points with the integers `tried` are not new,
    /// and the maximum is at the position of `top`.
    #[track_caller]
    fn check(count: i64, top: f64, start: i64, tried: &[i64], has_gradient: bool, expected: i64) {
        let sampler = sampler(count);
        let context = sampler.context();
        let position = |n: f64| (n - 0.5) / count as f64;
        let parabola = Parabola {
            top: [1.0, position(top)],
            has_gradient,
            scored: RefCell::default(),
        };
        let start = [1.0, position(start as f64)];
        let area = SearchArea {
            starts: &[&start],
            region: None,
        };
        let is_new = |point: &Assignment, coordinates: &[f64]| {
            let is_taken = tried.iter().any(|n| point["n"] == Value::Int(*n));
            !is_taken && coordinates != start
        };
        let found = search(&context, area, &parabola, 0, is_new).unwrap();
        assert_eq!(found["n"], Value::Int(expected), "{found:?}");
        for point in parabola.scored.borrow().iter() {
            let n = point[1] * count as f64 + 0.5;
            let distance = (n - libm::round(n)).abs();
            assert!(distance < 1e-6, "{n} of {count} is no integer");
        }
    }

    #[test]
    fn only_values_that_a_trial_can_have_are_scored() {
        for has_gradient in [true, false] {
            check(64, 40.3, 12, &[], has_gradient, 40);
            check(64, 40.3, 40, &[40], has_gradient, 41);
            check(64, 40.3, 41, &[40, 41], has_gradient, 39);
        }
    }

    #[test]
    fn climbs_reach_neighbouring_integers() {
        check(100_000, 50_003.0, 50_000, &[], false, 50_003);
        check(100_000, 50_003.0, 50_003, &[50_003], true, 50_004);
    }
}
