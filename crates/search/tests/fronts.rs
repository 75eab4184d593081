//! Searches with several objectives, on functions whose Pareto front is known.
#![allow(clippy::unwrap_used)]

// The tests use only a part of the example's code.
#[expect(dead_code)]
#[path = "../examples/fronts/tasks.rs"]
mod tasks;

use bonfire_search::{
    Ending, Event, Goal, Parameter, Range, Sampler, SamplerKind, Space, Suggestion, Value, front,
    hypervolume,
};

const BOTH: [Goal; 2] = [Goal::Minimize, Goal::Minimize];

fn cube(count: usize, min: f64, max: f64) -> Space {
    let parameter = |i| Parameter {
        name: format!("x{i:02}"),
        range: Range::Real {
            min,
            max,
            log: false,
        },
        when: vec![],
    };
    Space::new((0..count).map(parameter).collect()).unwrap()
}

/// T1 of Zitzler, Deb and Thiele 2000. Its front is 1 - sqrt(x) from 0 to 1.
fn zdt1(x: &[f64]) -> [f64; 2] {
    let g = 1.0 + 9.0 * x[1..].iter().sum::<f64>() / (x.len() - 1) as f64;
    [x[0], g * (1.0 - libm::sqrt(x[0] / g))]
}

/// The volume that its front dominates up to (1.1, 1.1): the strip above its end, the part above
/// it, and the strip to the right.
const ZDT1_VOLUME: f64 = 0.1 + 2.0 / 3.0 + 0.11;

/// Fonseca and Fleming 1995, with three variables.
fn fonseca(x: &[f64]) -> [f64; 2] {
    let root = 1.0 / libm::sqrt(x.len() as f64);
    let part = |sign: f64| {
        let squares = x.iter().map(|x| (x + sign * root) * (x + sign * root));
        1.0 - libm::exp(-squares.sum::<f64>())
    };
    [part(-1.0), part(1.0)]
}

type Functions = fn(&[f64]) -> [f64; 2];

/// The values of some trials, one after the other.
fn values(
    kind: SamplerKind,
    space: &Space,
    functions: Functions,
    seed: u64,
    trials: u32,
) -> Vec<[f64; 2]> {
    let sampler = Sampler::new(kind, space.clone(), Goal::Minimize, seed).unwrap();
    let mut sampler = sampler.with_objectives(&BOTH).unwrap();
    let mut found = Vec::new();
    for number in 0..trials {
        let Suggestion::Trial(parameters) = sampler.suggest(number) else {
            panic!("a continuous space does not end");
        };
        let x: Vec<f64> = parameters.values().filter_map(Value::as_f64).collect();
        let values = functions(&x);
        found.push(values);
        sampler.observe(&Event::Created { number, parameters });
        let at = 1;
        let ending = Ending::Completed;
        let values = values.to_vec();
        sampler.observe(&Event::ObservedAll { number, at, values });
        sampler.observe(&Event::Ended { number, ending });
    }
    found
}

fn volume(points: &[[f64; 2]]) -> f64 {
    let points: Vec<&[f64]> = points.iter().map(|point| &point[..]).collect();
    hypervolume(&BOTH, &points, &[1.1, 1.1])
}

/// The mean volume up to (1.1, 1.1) over three seeds.
fn mean_volume(kind: SamplerKind, space: &Space, functions: Functions, trials: u32) -> f64 {
    let volumes = (1..=3).map(|seed| volume(&values(kind, space, functions, seed, trials)));
    volumes.sum::<f64>() / 3.0
}

/// ZDT1 with 30 variables, as in the paper. There, the front is on average 0.0335 from the true one
/// after 25,000 evaluations (table II). Here a fifth of these is enough.
#[test]
fn nsga2_finds_the_front_of_zdt1() {
    let found = values(SamplerKind::Nsga2, &cube(30, 0.0, 1.0), zdt1, 1, 5_000);
    let share = volume(&found) / ZDT1_VOLUME;
    assert!(share > 0.97, "{share}");
    let points: Vec<&[f64]> = found.iter().map(|point| &point[..]).collect();
    let on_front = front(&BOTH, &points);
    let distance_from_front = |i: &usize| {
        let [x, y] = found[*i];
        let distance = |k: u32| {
            let to = f64::from(k) / 499.0;
            let dx = x - to;
            let dy = y - (1.0 - libm::sqrt(to));
            libm::sqrt(dx * dx + dy * dy)
        };
        (0..500).map(distance).fold(f64::INFINITY, f64::min)
    };
    let mean = on_front.iter().map(distance_from_front).sum::<f64>() / on_front.len() as f64;
    assert!(
        on_front.len() > 50 && mean < 0.0335,
        "{mean} of {}",
        on_front.len()
    );
}

/// The volume that each sampler dominates after 60 trials, compared with random points.
#[test]
fn models_find_better_fronts_than_random_points() {
    for (space, functions) in [
        (cube(4, 0.0, 1.0), zdt1 as Functions),
        (cube(3, -4.0, 4.0), fonseca),
    ] {
        let random = mean_volume(SamplerKind::Random, &space, functions, 60);
        for kind in [SamplerKind::Tpe, SamplerKind::Gp, SamplerKind::Auto] {
            let found = mean_volume(kind, &space, functions, 60);
            assert!(found > random + 0.1, "{kind:?}: {found} and {random}");
        }
    }
}

/// MOTPE of Optuna 5.0 misses 0.43 of the volume, on average over five seeds.
#[test]
fn tpe_finds_a_better_front_of_zdt1_than_that_of_optuna() {
    let space = cube(5, 0.0, 1.0);
    let volumes = (1..=5).map(|seed| volume(&values(SamplerKind::Tpe, &space, zdt1, seed, 200)));
    let missing = 1.0 - volumes.sum::<f64>() / 5.0 / ZDT1_VOLUME;
    assert!(missing < 0.43, "{missing}");
}

/// Checks the functions of `examples/fronts` against values computed by hand, and their fronts
/// against volumes with a formula.
#[test]
fn test_functions_and_their_fronts_match_known_values() {
    let tasks = tasks::tasks();
    let task = |name: &str| tasks.iter().find(|task| task.name == name).unwrap();
    let check = |name: &str, x: &[f64], expected: &[f64]| {
        let point = x
            .iter()
            .enumerate()
            .map(|(i, x)| (format!("x{i}"), Value::Real(*x)))
            .collect();
        let values = (task(name).values)(&point);
        let pairs = values.iter().zip(expected);
        let same = pairs.into_iter().all(|(a, b)| (a - b).abs() < 1e-12);
        assert!(
            same && values.len() == expected.len(),
            "{name}: {values:?} {expected:?}"
        );
    };
    check("zdt1", &[0.25, 0.0, 0.0, 0.0, 0.0], &[0.25, 0.5]);
    check(
        "zdt1",
        &[1.0, 1.0, 1.0, 1.0, 1.0],
        &[1.0, 10.0 - libm::sqrt(10.0)],
    );
    check("zdt2", &[0.5, 0.0, 0.0, 0.0, 0.0], &[0.5, 0.75]);
    check("zdt2", &[1.0, 1.0, 1.0, 1.0, 1.0], &[1.0, 9.9]);
    check("zdt3", &[0.25, 0.0, 0.0, 0.0, 0.0], &[0.25, 0.25]); // sin(2.5 pi) is 1
    let third = 0.5 * libm::sqrt(3.0);
    let x = [1.0 / 3.0, 2.0 / 3.0, 0.5, 0.5, 0.5, 0.5];
    check("dtlz2", &x, &[0.5 * third, third * third, 0.5]);
    check("viennet", &[0.0, 0.0], &[0.0, 17.0 + 1.0 / 27.0, -0.1]);
    check("kursawe", &[0.0, 0.0, 0.0], &[-20.0, 0.0]);
    let share = 1.0 - libm::exp(-4.0);
    let end = 1.0 / libm::sqrt(3.0);
    check("fonseca", &[end, end, end], &[0.0, share]);

    let sphere = 1.2f64 * 1.2 * 1.2 - std::f64::consts::PI / 6.0;
    for (name, volume) in [
        ("zdt1", ZDT1_VOLUME),
        ("zdt2", 0.1 + 1.0 / 3.0 + 0.11),
        ("dtlz2", sphere),
    ] {
        let found = task(name).volume;
        assert!(
            (found - volume).abs() < 0.005 * volume,
            "{name}: {found} {volume}"
        );
    }
}
