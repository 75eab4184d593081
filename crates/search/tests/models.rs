//! Searches of samplers with models on functions with a known optimum.
//!
//! Most functions, and the values to be reached on them, come from the tests of TPE's authors:
//! hyperopt, `hyperopt/tests/test_tpe.py`, class `TestOpt`, with the functions in `test_domains.py`
//! (<https://github.com/hyperopt/hyperopt>) and the thresholds after 50 trials of its first
//! version. Branin's was added later, with 200 trials. Hyperopt checks one search; here the median
//! of several is checked.
// A test fails with a panic, and so do its helpers.
#![allow(clippy::unwrap_used)]

use std::f64::consts::PI;

use bonfire_search::{
    Assignment, Ending, Event, Goal, Parameter, Range, Sampler, SamplerKind, Space, Suggestion,
    Value,
};

use crate::test_functions;

fn real(name: &str, min: f64, max: f64, log: bool) -> Parameter {
    Parameter {
        name: name.to_owned(),
        range: Range::Real { min, max, log },
        when: vec![],
    }
}

fn number(point: &Assignment, name: &str) -> f64 {
    point[name].as_f64().unwrap()
}

type Loss = fn(&Assignment) -> f64;

/// The best value of some trials.
fn best(
    kind: SamplerKind,
    space: &Space,
    value: fn(&Assignment) -> f64,
    trials: u32,
    seed: u64,
) -> f64 {
    let mut sampler = Sampler::new(kind, space.clone(), Goal::Minimize, seed).unwrap();
    let mut best = f64::INFINITY;
    for number in 0..trials {
        let Suggestion::Trial(parameters) = sampler.suggest(number) else {
            panic!("a continuous space does not end");
        };
        let value = value(&parameters);
        best = best.min(value);
        sampler.observe(&Event::Created { number, parameters });
        let at = 1;
        let ending = Ending::Completed;
        sampler.observe(&Event::Observed { number, at, value });
        sampler.observe(&Event::Ended { number, ending });
    }
    best
}

/// The best values of searches with different seeds, sorted.
fn best_values(kind: SamplerKind, space: &Space, value: Loss, trials: u32, seeds: u64) -> Vec<f64> {
    let mut best_values: Vec<f64> = (1..=seeds)
        .map(|seed| best(kind, space, value, trials, seed))
        .collect();
    best_values.sort_by(f64::total_cmp);
    best_values
}

/// Checks that the median of the best values is below hyperopt's threshold, and that its distance
/// from the optimum is at most a third of that of random points, unless these reach the threshold
/// too.
#[track_caller]
fn check(parameters: Vec<Parameter>, value: Loss, trials: u32, threshold: f64, minimum: f64) {
    let space = Space::new(parameters).unwrap();
    let random_median = best_values(SamplerKind::Random, &space, value, trials, 21)[10];
    let threshold = threshold.min(minimum + (random_median - minimum) / 3.0);
    for (kind, seeds) in [
        (SamplerKind::Tpe, 21),
        (SamplerKind::Gp, 5),
        (SamplerKind::Auto, 5),
    ] {
        let best_values = best_values(kind, &space, value, trials, seeds);
        let median = best_values[best_values.len() / 2];
        assert!(
            median < threshold,
            "{kind:?}: {median} is not below {threshold}, of {best_values:?}"
        );
        assert!(best_values[0] >= minimum, "{kind:?}: {best_values:?}");
    }
}

#[test]
fn quadratic() {
    let value = |p: &Assignment| (number(p, "x") - 3.0) * (number(p, "x") - 3.0);
    check(vec![real("x", -5.0, 5.0, false)], value, 50, 0.01, 0.0);
}

/// A spike, and a long slope that leads away from it. Hyperopt notes that its own TPE fails here,
/// and later added special settings. This TPE finds the spike in 54 of 101 searches, and random
/// points do in 52.
#[test]
fn distractor() {
    let value = |p: &Assignment| {
        let x = number(p, "x");
        -1.0 / (1.0 + libm::exp(-x)) - 2.0 * libm::exp(-(x + 10.0) * (x + 10.0))
    };
    let space = Space::new(vec![real("x", -15.0, 15.0, false)]).unwrap();
    for (kind, seeds) in [
        (SamplerKind::Tpe, 101),
        (SamplerKind::Gp, 9),
        (SamplerKind::Auto, 9),
    ] {
        let best_values = best_values(kind, &space, value, 50, seeds);
        let hits = best_values.iter().filter(|value| **value < -1.85).count();
        assert!(2 * hits > best_values.len(), "{kind:?}: {hits} of {seeds}");
    }
}

#[test]
fn gauss_wave() {
    let curve = Parameter {
        range: Range::Choice {
            values: vec![Value::Int(0), Value::Int(1)],
            ordered: false,
        },
        ..real("curve", 0.0, 1.0, false)
    };
    let value = |p: &Assignment| {
        let t = number(p, "x") + PI * number(p, "curve");
        -(libm::sin(t) + 2.0 * libm::exp(-(t / 5.0) * (t / 5.0)))
    };
    check(
        vec![real("x", -20.0, 20.0, false), curve],
        value,
        50,
        -2.0,
        -2.8354,
    );
}

#[test]
fn branin() {
    let value = |p: &Assignment| test_functions::branin(number(p, "x"), number(p, "y"));
    let plane = vec![real("x", -5.0, 10.0, false), real("y", 0.0, 15.0, false)];
    check(plane, value, 50, 0.7, test_functions::BRANIN_MIN);
}

/// The minima of the functions, as given by Surjanovic and Bingham
/// (<https://www.sfu.ca/~ssurjano/optimization.html>).
#[test]
fn known_minima() {
    for (x, y) in [(-PI, 12.275), (PI, 2.275), (9.42478, 2.475)] {
        let value = test_functions::branin(x, y);
        assert!((value - test_functions::BRANIN_MIN).abs() < 1e-6, "{value}");
    }
    let minimum = [0.20169, 0.150011, 0.476874, 0.275332, 0.311652, 0.6573];
    let value = test_functions::hartmann(&minimum);
    assert!(
        (value - test_functions::HARTMANN_MIN).abs() < 1e-5,
        "{value}"
    );
}

/// In hyperopt, the range is a lognormal distribution with a standard deviation of 2. Here it
/// covers three standard deviations on both sides.
#[test]
fn a_quadratic_over_orders_of_magnitude() {
    let value = |p: &Assignment| {
        let x = number(p, "x");
        (0.1 * (x - 10.0) * (x - 10.0)).min(10.0)
    };
    let line = vec![real("x", libm::exp(-6.0), libm::exp(6.0), true)];
    check(line, value, 50, 0.01, 0.0);
}
