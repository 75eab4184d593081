//! Compares samplers for several objectives, on functions whose front is known.
//!
//! `cargo run --release -p bonfire-search --example fronts [SEEDS [SAMPLERS [WORKERS [TRIALS]]]]`
//! prints, for each sampler, the share of the known front's hypervolume that is missing after 50,
//! 100, 200 and 500 trials, and the time of one suggestion. A search ends after `TRIALS` trials, by
//! default 200. `SAMPLERS` is a list such as `Gp,Nsga2`. `optuna-nsga2`, `optuna-tpe` and
//! `optuna-gp` are those of Optuna, run with the interpreter in `PYTHON`.
// A measuring program may print, read the clock, use threads and fail with a panic, which the
// library may not.
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::disallowed_methods,
    clippy::disallowed_types
)]

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bonfire_search::{Assignment, Ending, Event, Goal, Sampler, SamplerKind, Suggestion};
use rayon::prelude::*;

use peer::OptunaStudy;
use tasks::{Task, tasks, volume};

mod peer;
mod tasks;

/// Numbers of trials after which samplers are compared.
const BUDGETS: [usize; 4] = [50, 100, 200, 500];

/// A random number that depends on seed and trial. The sum of twelve uniform numbers is nearly
/// normal.
fn noise(seed: u64, number: u32) -> f64 {
    let mut sum = -6.0;
    for i in 0..12 {
        let mut hash = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ u64::from(number) << 8 ^ i;
        for _ in 0..2 {
            hash = (hash ^ hash >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            hash = (hash ^ hash >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
            hash ^= hash >> 31;
        }
        sum += (hash >> 11) as f64 / (1u64 << 53) as f64;
    }
    sum
}

/// A sampler to measure.
#[derive(Clone, Copy)]
enum Kind {
    Ours(SamplerKind),
    /// A sampler of Optuna.
    Optuna(&'static str),
}

impl Kind {
    fn name(self) -> String {
        match self {
            Kind::Ours(kind) => format!("{kind:?}"),
            Kind::Optuna(name) => format!("optuna-{name}"),
        }
    }
}

enum Search {
    Ours(Box<Sampler>),
    Optuna(OptunaStudy),
}

impl Search {
    fn start(kind: Kind, task: &Task, seed: u64) -> Search {
        let goals = vec![Goal::Minimize; task.reference.len()];
        match kind {
            Kind::Ours(kind) => {
                let sampler = Sampler::new(kind, task.space.clone(), Goal::Minimize, seed).unwrap();
                Search::Ours(Box::new(sampler.with_objectives(&goals).unwrap()))
            }
            Kind::Optuna(name) => Search::Optuna(OptunaStudy::start(task, name, seed)),
        }
    }

    fn suggest(&mut self, number: u32) -> Assignment {
        match self {
            Search::Ours(sampler) => match sampler.suggest(number) {
                Suggestion::Trial(parameters) => parameters,
                other => panic!("the space has ended: {other:?}"),
            },
            Search::Optuna(study) => study.suggest(),
        }
    }

    fn create(&mut self, number: u32, parameters: Assignment) {
        if let Search::Ours(sampler) = self {
            sampler.observe(&Event::Created { number, parameters });
        }
    }

    fn end(&mut self, number: u32, values: Vec<f64>) {
        match self {
            Search::Ours(sampler) => {
                let at = 1;
                let ending = Ending::Completed;
                sampler.observe(&Event::ObservedAll { number, at, values });
                sampler.observe(&Event::Ended { number, ending });
            }
            Search::Optuna(study) => study.tell(number, &values),
        }
    }
}

struct Setting {
    kind: Kind,
    workers: usize,
    trials: usize,
}

/// The state of a search after a number of trials.
struct Measured {
    /// The share of the hypervolume that is missing.
    missing: f64,
    /// The time of the last suggestion.
    cost: Duration,
}

fn run(task: &Task, setting: &Setting, seed: u64) -> Vec<Measured> {
    let mut search = Search::start(setting.kind, task, seed);
    let mut running = VecDeque::new();
    let mut done: Vec<Vec<f64>> = Vec::new();
    let mut found = Vec::new();
    for number in 0.. {
        let start = Instant::now();
        let parameters = search.suggest(number);
        let cost = start.elapsed();
        let values = (task.values)(&parameters);
        search.create(number, parameters);
        running.push_back((number, values));
        if running.len() < setting.workers {
            continue;
        }
        let (number, values) = running.pop_front().unwrap();
        let mut noisy = values.clone();
        noisy[0] += task.noise * noise(seed, number);
        search.end(number, noisy);
        done.push(values);
        if BUDGETS.contains(&done.len()) {
            let missing = 1.0 - volume(&done, &task.reference) / task.volume;
            found.push(Measured { missing, cost });
        }
        if done.len() == setting.trials {
            break;
        }
    }
    found
}

fn main() {
    let argument = |n: usize| std::env::args().nth(n);
    let seeds: u64 = argument(1).map_or(2, |n| n.parse().unwrap());
    let filter = argument(2).unwrap_or_default();
    let workers = argument(3).map_or(1, |n| n.parse().unwrap());
    let trials = argument(4).map_or(200, |n| n.parse().unwrap());
    let tasks = tasks();
    let ours = [
        SamplerKind::Random,
        SamplerKind::Sobol,
        SamplerKind::Nsga2,
        SamplerKind::Tpe,
        SamplerKind::Gp,
        SamplerKind::Auto,
    ];

    let optuna = ["nsga2", "tpe", "gp"].map(Kind::Optuna);
    for kind in ours.map(Kind::Ours).into_iter().chain(optuna) {
        let text = kind.name();
        let is_selected = if filter.is_empty() {
            matches!(kind, Kind::Ours(_))
        } else {
            filter.split(',').any(|name| name == text)
        };
        if !is_selected {
            continue;
        }
        let setting = Setting {
            kind,
            workers,
            trials,
        };
        let found = run_all(&tasks, &setting, seeds);
        let mean = |i: usize| found.iter().map(|f| f.0[i]).sum::<f64>() / tasks.len() as f64;
        let means: Vec<f64> = (0..found[0].0.len()).map(mean).collect();
        println!("{text:12} {means:.4?}");
        for (task, (missing, cost)) in tasks.iter().zip(&found) {
            println!("    {:22} {missing:.4?}  ms {cost:.1?}", task.name);
        }
    }
}

/// The means over seeds for each task: the missing share, and the time in milliseconds.
fn run_all(tasks: &[Task], setting: &Setting, seeds: u64) -> Vec<(Vec<f64>, Vec<f64>)> {
    let jobs = tasks
        .iter()
        .flat_map(|task| (0..seeds).map(move |seed| (task, seed)));
    let jobs: Vec<(&Task, u64)> = jobs.collect();
    let runs = jobs
        .into_par_iter()
        .map(|(task, seed)| run(task, setting, seed));
    let runs: Vec<Vec<Measured>> = runs.collect();
    let means = runs.chunks(seeds as usize).map(|runs| {
        let mean = |i: usize, quantity: fn(&Measured) -> f64| {
            runs.iter().map(|run| quantity(&run[i])).sum::<f64>() / seeds as f64
        };
        let budgets = 0..runs[0].len();
        let missing = budgets.clone().map(|i| mean(i, |found| found.missing));
        let cost = budgets.map(|i| mean(i, |found| found.cost.as_secs_f64() * 1e3));
        (missing.collect(), cost.collect())
    });
    means.collect()
}
