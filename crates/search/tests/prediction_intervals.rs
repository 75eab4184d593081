//! Measures how often the result of the next trial is within the predicted interval.
#![allow(clippy::unwrap_used)]

use std::f64::consts::TAU;

use bonfire_search::{
    Ending, Event, Goal, Parameter, Range, Sampler, SamplerKind, Space, Suggestion, Value,
};

/// Trials before the first prediction that counts, and all trials.
const PREDICTED_FROM: u32 = 10;
const TRIALS: u32 = 40;

/// A search over real parameters in [0, 1]. The first `with_ten_values` of them have ten values,
/// and the next one is a category with four.
struct Task {
    name: &'static str,
    parameters: usize,
    with_ten_values: usize,
    category: bool,
    value: fn(&[f64]) -> f64,
    /// Standard deviation of the noise in each result.
    noise: f64,
}

const TASKS: [Task; 7] = [
    Task {
        name: "bowl",
        parameters: 3,
        with_ten_values: 0,
        category: false,
        value: bowl,
        noise: 0.0,
    },
    Task {
        name: "noisy bowl",
        parameters: 3,
        with_ten_values: 0,
        category: false,
        value: bowl,
        noise: 0.05,
    },
    Task {
        name: "branin",
        parameters: 2,
        with_ten_values: 0,
        category: false,
        value: branin,
        noise: 0.0,
    },
    Task {
        name: "noisy branin",
        parameters: 2,
        with_ten_values: 0,
        category: false,
        value: branin,
        noise: 10.0,
    },
    Task {
        name: "waves",
        parameters: 4,
        with_ten_values: 2,
        category: false,
        value: waves,
        noise: 0.02,
    },
    Task {
        name: "network",
        parameters: 5,
        with_ten_values: 2,
        category: true,
        value: network,
        noise: 0.004,
    },
    Task {
        name: "nothing but noise",
        parameters: 2,
        with_ten_values: 0,
        category: false,
        value: |_| 0.0,
        noise: 1.0,
    },
];

fn bowl(x: &[f64]) -> f64 {
    x.iter().map(|x| (x - 0.3) * (x - 0.3)).sum()
}

fn branin(x: &[f64]) -> f64 {
    let y = 15.0 * x[1];
    let x = 15.0 * x[0] - 5.0;
    let pi = TAU / 2.0;
    let bend = y - 5.1 / (4.0 * pi * pi) * x * x + 5.0 / pi * x - 6.0;
    bend * bend + 10.0 * (1.0 - 1.0 / (8.0 * pi)) * libm::cos(x) + 10.0
}

fn waves(x: &[f64]) -> f64 {
    let wave = |(i, x): (usize, &f64)| libm::sin(TAU * (i as f64 + 1.0) * 0.5 * x) + x;
    x.iter().enumerate().map(wave).sum()
}

/// An error rate that depends on the learning rate, two widths, dropout and an activation.
fn network(x: &[f64]) -> f64 {
    let rate = libm::fabs(x[3] - 0.6);
    0.05 + 0.5 * rate * rate * (1.0 + x[0])
        + 0.1 * libm::exp(-3.0 * x[1])
        + 0.02 * x[4]
        + 0.03 * x[2] * (1.0 - x[0])
}

/// A standard normal number that depends on the seed and the number.
fn normal(seed: u64, number: u32) -> f64 {
    let mut state = seed << 32 | u64::from(number);
    let mut uniform = || {
        // SplitMix64, Steele, Lea and Flood 2014.
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) >> 11) as f64 / (1u64 << 53) as f64
    };
    libm::sqrt(-2.0 * libm::log(1.0 - uniform())) * libm::cos(TAU * uniform())
}

impl Task {
    fn space(&self) -> Space {
        let parameter = |i: usize| {
            let range = match i {
                _ if i < self.with_ten_values => Range::Choice {
                    values: (0..10).map(|v| Value::Real(f64::from(v) / 9.0)).collect(),
                    ordered: true,
                },
                _ if self.category && i == self.with_ten_values => Range::Choice {
                    values: [0.0, 1.0, 0.3, 0.6].map(Value::Real).to_vec(),
                    ordered: false,
                },
                _ => Range::Real {
                    min: 0.0,
                    max: 1.0,
                    log: false,
                },
            };
            Parameter {
                name: format!("x{i}"),
                range,
                when: vec![],
            }
        };
        Space::new((0..self.parameters).map(parameter).collect()).unwrap()
    }

    /// The number of results within their interval, and of all results.
    fn count_held(&self, goal: Goal, seed: u64) -> (u32, u32) {
        let mut sampler = Sampler::new(SamplerKind::Auto, self.space(), goal, seed).unwrap();
        let mut held = 0;
        let mut all = 0;
        for number in 0..TRIALS {
            let expected = if number >= PREDICTED_FROM && number % 3 == 0 {
                sampler.explain(&sampler, number, 1).0[0].expected
            } else {
                None
            };
            let Suggestion::Trial(parameters) = sampler.suggest(number) else {
                panic!("the space is not finite");
            };
            let x: Vec<f64> = parameters.values().filter_map(Value::as_f64).collect();
            let loss = (self.value)(&x) + self.noise * normal(seed, number);
            let value = match goal {
                Goal::Minimize => loss,
                Goal::Maximize => -loss,
            };
            if let Some(expected) = expected {
                all += 1;
                held += u32::from((expected.low..=expected.high).contains(&value));
            }
            let at = 1;
            let ending = Ending::Completed;
            sampler.observe(&Event::Created { number, parameters });
            sampler.observe(&Event::Observed { number, at, value });
            sampler.observe(&Event::Ended { number, ending });
        }
        (held, all)
    }
}

/// The interval should contain 90 %.
#[test]
fn about_90_percent_of_the_results_are_in_their_interval() {
    let mut held = 0;
    let mut all = 0;
    let mut shares = Vec::new();
    for task in &TASKS {
        let runs = (1..=6).map(|seed| {
            let goal = [Goal::Minimize, Goal::Maximize][seed as usize % 2];
            task.count_held(goal, seed)
        });
        let (task_held, task_all) = runs.fold((0, 0), |a, b| (a.0 + b.0, a.1 + b.1));
        held += task_held;
        all += task_all;
        shares.push((task.name, f64::from(task_held) / f64::from(task_all)));
    }
    let share = f64::from(held) / f64::from(all);
    eprintln!("{share:.3} of {all}: {shares:.2?}");
    assert!((0.86..=0.96).contains(&share), "{share}: {shares:?}");
    assert!(shares.iter().all(|(_, share)| *share >= 0.75), "{shares:?}");
}
