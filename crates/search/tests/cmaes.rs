//! CMA-ES on functions with a known optimum, compared with the trials that another implementation
//! needs: `cmaes` 0.13.1 (<https://github.com/CyberAgentAILab/cmaes>), median of nine runs from
//! random points with the same initial width.
#![allow(clippy::unwrap_used)]

use std::collections::VecDeque;

use bonfire_search::{
    Ending, Event, Goal, Parameter, Range, Sampler, SamplerKind, Space, Suggestion, Value,
};

const REAL: Range = Range::Real {
    min: -5.0,
    max: 5.0,
    log: false,
};

fn integers(min: i64, max: i64) -> Range {
    Range::Integer {
        min,
        max,
        log: false,
    }
}

fn bits() -> Range {
    Range::Choice {
        values: vec![Value::Int(0), Value::Int(1)],
        ordered: false,
    }
}

fn space(ranges: Vec<Range>) -> Space {
    let parameter = |(i, range)| Parameter {
        name: format!("x{i:02}"),
        range,
        when: vec![],
    };
    Space::new(ranges.into_iter().enumerate().map(parameter).collect()).unwrap()
}

type Function = fn(&[f64]) -> f64;

/// The number of trials until the value is 1e-9. `workers` trials run at a time, and results arrive
/// in the order of the trials.
fn trials(
    space: &Space,
    function: Function,
    seed: u64,
    workers: usize,
    trials_max: u32,
) -> Option<u32> {
    let mut sampler =
        Sampler::new(SamplerKind::Cmaes, space.clone(), Goal::Minimize, seed).unwrap();
    let mut running = VecDeque::new();
    for number in 0..trials_max {
        let Suggestion::Trial(parameters) = sampler.suggest(number) else {
            return None;
        };
        let x: Vec<f64> = parameters.values().filter_map(Value::as_f64).collect();
        sampler.observe(&Event::Created { number, parameters });
        running.push_back((number, function(&x)));
        if running.len() < workers {
            continue;
        }
        let (number, value) = running.pop_front().unwrap();
        if value <= 1e-9 {
            return Some(number + 1);
        }
        let at = 1;
        let ending = Ending::Completed;
        sampler.observe(&Event::Observed { number, at, value });
        sampler.observe(&Event::Ended { number, ending });
    }
    None
}

/// Checks the median of nine seeds, all of which must find the optimum.
#[track_caller]
fn check(ranges: Vec<Range>, function: Function, workers: usize, trials_max: u32) {
    let space = space(ranges);
    let mut found: Vec<u32> = (1..=9)
        .map(|seed| trials(&space, function, seed, workers, trials_max * 20))
        .map(|trials| trials.expect("finds the optimum"))
        .collect();
    found.sort_unstable();
    assert!(found[4] <= trials_max, "median {} of {found:?}", found[4]);
}

fn sphere(x: &[f64]) -> f64 {
    x.iter().map(|x| (x - 1.3) * (x - 1.3)).sum()
}

fn ellipsoid(x: &[f64]) -> f64 {
    let last = (x.len() - 1) as f64;
    let parts = x.iter().enumerate();
    parts
        .map(|(i, x)| libm::pow(1e6, i as f64 / last) * (x - 1.3) * (x - 1.3))
        .sum()
}

fn rosenbrock(x: &[f64]) -> f64 {
    let valley = |pair: &[f64]| {
        let a = pair[1] - pair[0] * pair[0];
        let b = 1.0 - pair[0];
        100.0 * a * a + b * b
    };
    x.windows(2).map(valley).sum()
}

fn rastrigin(x: &[f64]) -> f64 {
    let wave = |x: &f64| {
        let x = x - 1.3;
        10.0 + x * x - 10.0 * libm::cos(std::f64::consts::TAU * x)
    };
    x.iter().map(wave).sum()
}

/// The minimum is in the corner.
fn slope(x: &[f64]) -> f64 {
    x.iter().map(|x| x + 5.0).sum()
}

/// EllipsoidInt and SphereInt from the paper on the margin: the first half of the coordinates are
/// integers.
fn ellipsoid_int(x: &[f64]) -> f64 {
    let half = x.len() / 2;
    let last = (x.len() - 1) as f64;
    let off = |(i, x): (usize, &f64)| x - if i < half { 2.0 } else { 1.3 };
    let parts = x.iter().enumerate();
    parts
        .map(|part| libm::pow(1e6, part.0 as f64 / last) * off(part) * off(part))
        .sum()
}

/// SphereOneMax: the first half are bits, which should all be 1.
fn sphere_one_max(x: &[f64]) -> f64 {
    let (bits, reals) = x.split_at(x.len() / 2);
    bits.len() as f64 - bits.iter().sum::<f64>() + sphere(reals)
}

#[test]
fn it_needs_about_as_many_trials_as_another_implementation() {
    check(vec![REAL; 5], sphere, 1, 940); // 783 + 20 %
    check(vec![REAL; 10], sphere, 1, 1_916); // 1,597
    check(vec![REAL; 20], sphere, 1, 3_572); // 2,977
    check(vec![REAL; 5], rosenbrock, 1, 2_644); // 2,203
    check(vec![REAL; 10], rosenbrock, 1, 6_436); // 5,363
    check(vec![REAL; 5], ellipsoid, 1, 1_852); // 1,543
    check(vec![REAL; 10], ellipsoid, 1, 5_004); // 4,170
}

#[test]
fn restarts_escape_from_local_optima() {
    check(vec![REAL; 3], rastrigin, 1, 8_000);
}

#[test]
fn an_optimum_in_a_corner_is_found_exactly() {
    check(vec![REAL; 5], slope, 1, 150);
    check(vec![REAL; 20], slope, 1, 600);
}

/// With rounding alone, an integer can get stuck at the wrong value: figure 3 of the paper on the
/// margin.
#[test]
fn spaces_with_integers_and_reals_are_solved() {
    let halves = |first: &Range, n: usize| [vec![first.clone(); n / 2], vec![REAL; n / 2]].concat();
    check(halves(&integers(-5, 5), 10), ellipsoid_int, 1, 5_000);
    check(halves(&integers(-200, 200), 6), ellipsoid_int, 1, 5_000);
    check(halves(&integers(0, 1), 20), sphere_one_max, 1, 5_000);
    check(halves(&bits(), 20), sphere_one_max, 1, 5_000);
}

/// With many running trials, none waits for a generation, and trials from an older distribution do
/// no harm.
#[test]
fn parallel_workers_find_the_optimum() {
    check(vec![REAL; 5], sphere, 8, 1_600);
    check(vec![REAL; 5], sphere, 64, 7_000);
    check(vec![REAL; 5], rosenbrock, 8, 4_000);
}

/// With more than 64 dimensions, the covariance is a diagonal.
#[test]
fn more_than_64_dimensions_are_searched_with_a_diagonal_covariance() {
    let space = space(vec![REAL; 70]);
    let found = trials(&space, sphere, 1, 1, 20_000);
    assert!(found.is_some(), "more than 20,000");
}

/// A random number that depends on seed and trial. The sum of twelve uniform numbers is nearly
/// normal with a standard deviation of 1.
fn noise(seed: u64, number: u32) -> f64 {
    let draw = |i: u64| {
        let mut hash = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ u64::from(number) << 8 ^ i;
        for _ in 0..2 {
            hash = (hash ^ hash >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            hash = (hash ^ hash >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        }
        ((hash ^ hash >> 31) >> 11) as f64 / (1u64 << 53) as f64
    };
    (0..12).map(draw).sum::<f64>() - 6.0
}

/// The values without noise in the last tenth of 2,000 trials, when the reported values have noise
/// with a standard deviation of 3. Returns the third quartile over 21 seeds.
fn value_after_noisy_search(function: Function) -> f64 {
    let space = space(vec![REAL; 5]);
    let of = |seed| {
        let mut sampler =
            Sampler::new(SamplerKind::Cmaes, space.clone(), Goal::Minimize, seed).unwrap();
        let mut last = 0.0;
        for number in 0..2_000 {
            let Suggestion::Trial(parameters) = sampler.suggest(number) else {
                panic!("a continuous space does not end");
            };
            let x: Vec<f64> = parameters.values().filter_map(Value::as_f64).collect();
            let value = function(&x);
            last += if number < 1_800 { 0.0 } else { value / 200.0 };
            sampler.observe(&Event::Created { number, parameters });
            let at = 1;
            let ending = Ending::Completed;
            let value = value + 3.0 * noise(seed, number);
            sampler.observe(&Event::Observed { number, at, value });
            sampler.observe(&Event::Ended { number, ending });
        }
        last
    };
    let mut found: Vec<f64> = (1..=21).map(of).collect();
    found.sort_by(f64::total_cmp);
    found[15]
}

/// Without learning rates that adapt to noise, a search restarts again and again. The values would
/// be above 800 and above 50.
#[test]
fn noise_is_averaged_with_adaptive_learning_rates() {
    for function in [rosenbrock as Function, rastrigin] {
        let value = value_after_noisy_search(function);
        assert!(value < 20.0, "{value}");
    }
}
