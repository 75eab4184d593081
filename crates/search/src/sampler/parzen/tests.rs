//! Tests of densities and random points.

use super::super::axes::INACTIVE;
use super::*;
use crate::sampler::random::rng;
use crate::{Assignment, Condition, Parameter, Range, Space, Value};

const BANDWIDTH: Bandwidth = Bandwidth {
    scale: 0.2,
    inverse_min: 100.0,
    category_floor: 1.0,
};

fn parameter(name: &str, range: Range, when: &[(&str, i64)]) -> Parameter {
    let when = when.iter().map(|(parent, value)| Condition {
        parameter: (*parent).to_owned(),
        any_of: vec![Value::Int(*value)],
    });
    Parameter {
        name: name.to_owned(),
        range,
        when: when.collect(),
    }
}

fn real() -> Range {
    Range::Real {
        min: 0.0,
        max: 1.0,
        log: false,
    }
}

fn integer(count: i64) -> Range {
    Range::Integer {
        min: 1,
        max: count,
        log: false,
    }
}

fn category(count: i64) -> Range {
    Range::Choice {
        values: (0..count).map(Value::Int).collect(),
        ordered: false,
    }
}

fn axes(parameters: Vec<Parameter>) -> (Space, Axes) {
    #![allow(clippy::unwrap_used)]
    let space = Space::new(parameters).unwrap();
    let axes = Axes::of(&space);
    (space, axes)
}

/// Checks the density at `x`. The expected densities were computed with mpmath to 30 digits.
#[track_caller]
fn check(range: Range, centres: &[f64], weights: &[f64], x: f64, expected: f64) {
    let (_, axes) = axes(vec![parameter("a", range, &[])]);
    let points: Vec<[f64; 1]> = centres.iter().map(|c| [*c]).collect();
    let centres = points.iter().map(|p| &p[..]).collect();
    let parzen = Parzen::new(&axes, centres, weights.to_vec(), &[INACTIVE], BANDWIDTH);
    let found = libm::exp(parzen.log_density(&[x], &mut Vec::new()));
    assert!(
        (found / expected - 1.0).abs() < 1e-12,
        "{found:?} {expected:?}"
    );
}

#[test]
fn known_densities() {
    // A single kernel has the smallest width, 1/2. The prior has the same weight.
    check(real(), &[0.5], &[1.0], 0.5, KNOWN[0]);
    check(real(), &[0.0], &[1.0], 1.0, KNOWN[1]);
    // Two kernels: 1/3 is wider than 0.2 * 2^(-1/5).
    check(real(), &[0.2, 0.9], &[1.5, 0.5], 0.3, KNOWN[2]);
    check(integer(4), &[3.0], &[1.0], 0.0, KNOWN[3]);
    check(integer(4), &[3.0], &[1.0], 3.0, KNOWN[4]);
    // A category: (1 + 1/3) / 2 for the value at the kernel's centre, and 1/6 for each other value.
    // The prior has 1/3.
    check(
        category(3),
        &[1.0],
        &[1.0],
        1.0,
        (2.0 / 3.0 + 1.0 / 3.0) / 2.0,
    );
    check(
        category(3),
        &[1.0],
        &[1.0],
        2.0,
        (1.0 / 6.0 + 1.0 / 3.0) / 2.0,
    );
}

fn with_distances(rows: [[f64; 3]; 3]) -> Range {
    Range::ChoiceWithDistances {
        values: (0..3).map(Value::Int).collect(),
        distance: rows.map(|row| row.to_vec()).to_vec(),
    }
}

#[test]
fn near_values_of_a_category_are_more_likely_than_far_ones() {
    // Equal distances give the same result as none.
    let equal = || with_distances([[0.0, 7.0, 7.0], [7.0, 0.0, 7.0], [7.0, 7.0, 0.0]]);
    let shares = [4.0 / 6.0, 1.0 / 6.0, 1.0 / 6.0];
    for (value, share) in shares.into_iter().enumerate() {
        check(
            equal(),
            &[0.0],
            &[1.0],
            value as f64,
            (share + 1.0 / 3.0) / 2.0,
        );
    }
    // The second value is half as far away as the third, so its exponent is a quarter.
    let real = || with_distances([[0.0, 2.0, 4.0], [2.0, 0.0, 2.0], [4.0, 2.0, 0.0]]);
    let near = libm::sqrt(0.5);
    let sum = 1.0 + near + 0.25;
    for (value, weight) in [1.0, near, 0.25].into_iter().enumerate() {
        check(
            real(),
            &[0.0],
            &[1.0],
            value as f64,
            (weight / sum + 1.0 / 3.0) / 2.0,
        );
    }
}

#[test]
fn draws_from_a_category_follow_its_distances() {
    let real = with_distances([[0.0, 2.0, 4.0], [2.0, 0.0, 2.0], [4.0, 2.0, 0.0]]);
    let (_, axes) = axes(vec![parameter("a", real, &[])]);
    let parzen = Parzen::new(&axes, vec![&[0.0]], vec![1.0], &[INACTIVE], BANDWIDTH);
    let mut rng = rng(b"test:test:test:2", 1, 0);
    for kernel in 0..2 {
        let mut counts = [0.0; 3];
        for _ in 0..30_000 {
            counts[parzen.draw(kernel, 0, &mut rng) as usize] += 1.0 / 30_000.0;
        }
        let weights = [[1.0, libm::sqrt(0.5), 0.25], [1.0; 3]][kernel];
        for (count, weight) in counts.iter().zip(weights) {
            let share = weight / weights.iter().sum::<f64>();
            assert!((count - share).abs() < 0.01, "{counts:?}");
        }
    }
}

const KNOWN: [f64; 5] = [
    1.084_368_567_256_816_6,
    0.613_129_348_225_038_4,
    1.194_850_099_686_666_7,
    0.183_704_868_174_385_05,
    0.301_688_133_749_202_7,
];

/// A category, a few ordered values in two branches, and a continuous parameter in one of them.
fn conditional_space() -> (Space, Axes, Vec<[f64; 4]>) {
    let (space, axes) = axes(vec![
        parameter("kind", category(2), &[]),
        parameter("left", integer(3), &[("kind", 0)]),
        parameter("right", real(), &[("kind", 1)]),
        parameter("size", integer(2), &[]),
    ]);
    let none = INACTIVE;
    let centres = vec![
        [0.0, 2.0, none, 0.0],
        [1.0, none, 0.25, 1.0],
        [1.0, none, 0.9, 1.0],
    ];
    (space, axes, centres)
}

#[test]
fn the_density_of_a_conditional_space_adds_up_to_one_and_draws_follow_it() {
    let (space, axes, centres) = conditional_space();
    let points = centres.iter().map(|c| &c[..]).collect();
    let absent = [INACTIVE; 4];
    let parzen = Parzen::new(&axes, points, vec![1.0, 2.0, 1.0], &absent, BANDWIDTH);
    let mut scratch = Vec::new();
    let mut density = |x: [f64; 4]| libm::exp(parzen.log_density(&x, &mut scratch));
    // Left: kind 0 with 3 x 2 points. Right: kind 1 with ten parts of the continuous parameter and
    // 2 values.
    let mut shares = Vec::new();
    for size in 0..2 {
        for left in 0..3 {
            shares.push(density([0.0, f64::from(left), INACTIVE, f64::from(size)]));
        }
        for part in 0..10 {
            let middle = |i: i32| (f64::from(part) + (f64::from(i) + 0.5) / 64.0) / 10.0;
            let positions = (0..64).map(middle);
            let mass: f64 = positions
                .map(|x| density([1.0, INACTIVE, x, f64::from(size)]) / 640.0)
                .sum();
            shares.push(mass);
        }
    }
    let total: f64 = shares.iter().sum();
    assert!((total - 1.0).abs() < 1e-4, "{total}");

    let mut rng = rng(b"test:test:parzen", 1, 2);
    let mut counts = vec![0u32; shares.len()];
    for _ in 0..20_000 {
        let kernel = parzen.select_kernel(unit(rng.next_u64()));
        let mut x = [INACTIVE; 4];
        let point: Assignment = axes.decode(&space, |d| {
            x[d] = parzen.draw(kernel, d, &mut rng);
            x[d]
        });
        assert!(space.contains(&point), "{point:?}");
        let cell = if x[0] == 0.0 {
            x[1] as usize
        } else {
            3 + (x[2] * 10.0) as usize
        };
        counts[x[3] as usize * 13 + cell] += 1;
    }
    let chi2: f64 = counts
        .iter()
        .zip(&shares)
        .map(|(count, share)| {
            let expected = share * 20_000.0;
            (f64::from(*count) - expected) * (f64::from(*count) - expected) / expected
        })
        .sum();
    assert!((6.0..63.0).contains(&chi2), "25 degrees of freedom: {chi2}"); // 0.01 % on either side
}
