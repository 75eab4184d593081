//! NSGA-II: the parameters of a trial are a mix of those of two good trials, with small random
//! changes.
//!
//! There are no generations: the parents of each suggestion are the best [`POPULATION`] trials so
//! far, so nothing has to wait. Parents are compared by their front, then by their distance to
//! neighbours. Trials that do not meet a requirement come last, ordered by their violation.
//!
//! Sources: Deb et al. 2002, A fast and elitist multiobjective genetic algorithm: NSGA-II, sections
//! III and VI, <https://doi.org/10.1109/4235.996017>; one child at a time as in Durillo et al.
//! 2009, On the effect of the steady-state selection scheme in multi-objective genetic algorithms,
//! <https://doi.org/10.1007/978-3-642-01020-0_18>; crossover and mutation from Deb and Agrawal 1995
//! (simulated binary crossover) and Deb and Goyal 1996, with limits as in Deb's code.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::Rng;

use super::Context;
use super::axes::{Axis, is_inactive};
use super::multi_objective::MultiObjective;
use super::random::rng;
use crate::Assignment;
use crate::space::unit;

/// Number of trials that can be parents. As many trials are needed before the first child.
pub(super) const POPULATION: usize = 20;
/// The probability that two parents are crossed, and the probability that a parameter then takes
/// part.
const CROSSOVER_PROBABILITY: f64 = 0.9;
const PARAMETER_PROBABILITY: f64 = 0.5;
/// Distribution indices: with larger values, children are closer to their parents.
const ETA_CROSSOVER: f64 = 20.0;
const ETA_MUTATION: f64 = 20.0;
/// Maximum number of children that are drawn to find a new one, without and with requirements on
/// parameters.
const DRAWS: u32 = 64;
const DRAWS_CONSTRAINED: u32 = 1_024;

/// The first child that is new and differs from both parents, or the last one drawn. `None` if no
/// trial has a value.
pub(super) fn suggest(
    context: &Context<'_>,
    number: u32,
    is_new: impl Fn(&Assignment) -> bool,
) -> Option<Assignment> {
    let parents = parents(context);
    if parents.is_empty() {
        return None;
    }
    let mut rng = rng(b"bonfire:nsga2:01", context.seed, u64::from(number));
    let draws = if context.is_constrained {
        DRAWS_CONSTRAINED
    } else {
        DRAWS
    };
    let mut last = None;
    for _ in 0..draws {
        let mother = parents[tournament(parents.len(), &mut rng)];
        let father = parents[tournament(parents.len(), &mut rng)];
        let (point, coordinates) = child(context, mother, father, &mut rng);
        if is_new(&point) && *coordinates != *mother && *coordinates != *father {
            return Some(point);
        }
        last = Some(point);
    }
    last
}

/// The trials that can be parents, best first.
fn parents<'a>(context: &Context<'a>) -> Vec<&'a [f64]> {
    let trials = MultiObjective::sorted(context, POPULATION).best_first();
    trials
        .iter()
        .take(POPULATION)
        .map(|trial| trial.point)
        .collect()
}

/// Binary tournament: the smaller, and thus better, of two random indices.
fn tournament(count: usize, rng: &mut ChaCha8Rng) -> usize {
    let mut draw = || (unit(rng.next_u64()) * count as f64) as usize;
    draw().min(draw())
}

fn child(
    context: &Context<'_>,
    mother: &[f64],
    father: &[f64],
    rng: &mut ChaCha8Rng,
) -> (Assignment, Vec<f64>) {
    let active = mother.iter().filter(|x| !is_inactive(**x)).count();
    let mutation_probability = 1.0 / active.max(1) as f64;
    let is_crossed = unit(rng.next_u64()) < CROSSOVER_PROBABILITY;
    context.axes.decode_with_coordinates(context.space, |d| {
        let axis = &context.axes.all()[d];
        let mut x = match (mother[d], father[d]) {
            (a, b) if is_inactive(a) && is_inactive(b) => axis.sample(unit(rng.next_u64())),
            (a, b) if is_inactive(a) => b,
            (a, b) if is_inactive(b) || !is_crossed => a,
            (a, _) if unit(rng.next_u64()) >= PARAMETER_PROBABILITY => a,
            (a, b) => cross(axis, a, b, rng),
        };
        if unit(rng.next_u64()) < mutation_probability {
            x = mutate(axis, x, rng);
        }
        x
    })
}

/// Simulated binary crossover: one of its two children, at random. For a category, the value of a
/// random parent.
fn cross(axis: &Axis, a: f64, b: f64, rng: &mut ChaCha8Rng) -> f64 {
    let lower_child = rng.next_u64() >> 63 == 0;
    if let Axis::Category { .. } = axis {
        return if lower_child { a } else { b };
    }
    let a = axis.position(a);
    let b = axis.position(b);
    let low = a.min(b);
    let high = a.max(b);
    let draw = unit(rng.next_u64());
    if high - low < 1e-14 {
        return axis.coordinate(if lower_child { a } else { b });
    }
    let margin = if lower_child { low } else { 1.0 - high };
    let beta = 1.0 + 2.0 * margin / (high - low);
    let alpha = 2.0 - libm::pow(beta, -(ETA_CROSSOVER + 1.0));
    let power = 1.0 / (ETA_CROSSOVER + 1.0);
    let spread = if draw <= 1.0 / alpha {
        libm::pow(draw * alpha, power)
    } else {
        libm::pow(1.0 / (2.0 - draw * alpha), power)
    };
    let half = 0.5 * spread * (high - low);
    let middle = 0.5 * (low + high);
    let position = if lower_child {
        middle - half
    } else {
        middle + half
    };
    axis.coordinate(position.clamp(0.0, 1.0))
}

/// Polynomial mutation. A category gets a random value. One of a few ordered values moves at least
/// to a neighbour, since a smaller change would have no effect.
fn mutate(axis: &Axis, x: f64, rng: &mut ChaCha8Rng) -> f64 {
    let draw = unit(rng.next_u64());
    if let Axis::Category { .. } = axis {
        return axis.sample(draw);
    }
    let position = axis.position(x);
    let power = ETA_MUTATION + 1.0;
    let step = if draw < 0.5 {
        let rest = (1.0 - 2.0 * draw) * libm::pow(1.0 - position, power);
        libm::pow(2.0 * draw + rest, 1.0 / power) - 1.0
    } else {
        let rest = (2.0 * draw - 1.0) * libm::pow(position, power);
        1.0 - libm::pow(2.0 * (1.0 - draw) + rest, 1.0 / power)
    };
    let to = axis.coordinate((position + step).clamp(0.0, 1.0));
    match axis {
        Axis::Ordered { edges } if to == x => {
            let last = (edges.len() - 2) as f64;
            let down = x == last || (draw < 0.5 && x > 0.0);
            (if down { x - 1.0 } else { x + 1.0 }).clamp(0.0, last)
        }
        _ => to,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ordered_axis(count: usize) -> Axis {
        let edges = (0..=count).map(|i| i as f64 / count as f64).collect();
        Axis::Ordered { edges }
    }

    /// Whether an axis has this coordinate.
    fn has_coordinate(axis: &Axis, x: f64) -> bool {
        match axis {
            Axis::Category { count, .. } => x.fract() == 0.0 && (0.0..*count as f64).contains(&x),
            Axis::Ordered { edges } => {
                x.fract() == 0.0 && (0.0..(edges.len() - 1) as f64).contains(&x)
            }
            Axis::Continuous => (0.0..=1.0).contains(&x),
        }
    }

    /// Draws children of two coordinates, and mutants of the first one. Checks that the axis has
    /// all of them.
    #[track_caller]
    fn check(axis: &Axis, a: f64, b: f64) -> (Vec<f64>, Vec<f64>) {
        let mut rng = rng(b"test:test:test:1", 2, 0);
        let children: Vec<f64> = (0..2_000).map(|_| cross(axis, a, b, &mut rng)).collect();
        let mutants: Vec<f64> = (0..2_000).map(|_| mutate(axis, a, &mut rng)).collect();
        for x in children.iter().chain(&mutants) {
            assert!(has_coordinate(axis, *x), "{axis:?} {a} {b}: {x}");
        }
        (children, mutants)
    }

    #[test]
    fn children_and_mutants_are_on_the_axis() {
        for (a, b) in [
            (0.0, 1.0),
            (0.5, 0.5),
            (0.3, 0.30001),
            (1.0, 1.0),
            (0.9, 0.2),
        ] {
            check(&Axis::Continuous, a, b);
        }
        for count in [1, 2, 3, 32] {
            let last = (count - 1) as f64;
            for (a, b) in [(0.0, last), (last, last), (last, 0.0)] {
                let (_, mutants) = check(&ordered_axis(count), a, b);
                let unchanged = mutants.iter().filter(|x| **x == a).count();
                assert!(count == 1 || unchanged == 0, "{count} {unchanged}");
                check(
                    &Axis::Category {
                        count,
                        distances: None,
                    },
                    a,
                    b,
                );
            }
        }
    }

    /// As in the paper: the mean of the children is that of the parents, and half of them are
    /// between them, half outside.
    #[test]
    fn children_are_spread_like_their_parents() {
        let (children, mutants) = check(&Axis::Continuous, 0.4, 0.6);
        let mean = children.iter().sum::<f64>() / children.len() as f64;
        assert!((mean - 0.5).abs() < 0.01, "{mean}");
        let between = children.iter().filter(|x| (0.4..0.6).contains(*x)).count();
        assert!((900..1_100).contains(&between), "{between}");
        let near = children
            .iter()
            .filter(|x| (**x - 0.4).abs().min((**x - 0.6).abs()) < 0.02);
        assert!(near.count() > 1_800);
        // |x| has the density (eta + 1) (1 - x)^eta, whose mean is 1 / (eta + 2).
        let moved = mutants.iter().map(|x| (x - 0.4).abs()).sum::<f64>() / 2_000.0;
        assert!((moved - 1.0 / 22.0).abs() < 0.004, "{moved}");
    }

    #[test]
    fn a_tournament_prefers_better_trials() {
        let mut rng = rng(b"test:test:test:2", 2, 0);
        let mut wins = [0; 4];
        (0..16_000).for_each(|_| wins[tournament(4, &mut rng)] += 1);
        for (rank, expected) in [7_000, 5_000, 3_000, 1_000].into_iter().enumerate() {
            let difference: i32 = wins[rank] - expected;
            assert!(difference.abs() < 300, "{wins:?}");
        }
    }
}
