//! Sweeps with known results: each trial finishes once, with the value of its row and after the
//! time of its row.
#![allow(clippy::unwrap_used)]

mod failures;

use std::collections::BTreeMap;

use bonfire_domain::search::{Event, Sampler, Suggestion, Value};
use bonfire_domain::spec::{Spec, check, render_problems};
use bonfire_sim::{Column, Columns, FleetSetting, START_MS, SimDocument, TableFleet};

const SIDE: i64 = 20;

fn spec(goal: &str, search: &str) -> Spec {
    let text = format!(
        "kind: sweep\nversion: 1\nname: t\ntrials: external\nsearch:\n  objective: {{ metric: loss, goal: {goal} }}\n{search}  parameters:\n    x: {{ min: 0, max: {} }}\n    y: {{ min: 0, max: {} }}\n",
        SIDE - 1,
        SIDE - 1
    );
    check(text.as_bytes(), &[])
        .unwrap_or_else(|p| panic!("{}", render_problems(&p, "spec", text.as_bytes())))
}

/// A bowl with its minimum at (13, 4).
fn metric(x: i64, y: i64) -> f64 {
    let x = (x - 13) as f64;
    let y = (y - 4) as f64;
    x * x + 0.5 * y * y
}

/// Between 100 and 130 seconds.
fn cost_s(x: i64, y: i64) -> f64 {
    100.0 + ((x * 7 + y * 3) % 31) as f64
}

fn columns() -> Vec<Column> {
    let all = || (0..SIDE).flat_map(|x| (0..SIDE).map(move |y| (x, y)));
    let cells = |of: &dyn Fn(i64, i64) -> Value| all().map(|(x, y)| of(x, y)).collect();
    let real = Value::Real;
    vec![
        ("x".into(), cells(&|x, _| Value::Int(x))),
        ("y".into(), cells(&|_, y| real(y as f64))),
        ("loss".into(), cells(&|x, y| real(metric(x, y)))),
        ("gain".into(), cells(&|x, y| real(-metric(x, y)))),
        ("seconds".into(), cells(&|x, y| real(cost_s(x, y)))),
        (
            "history".into(),
            cells(&|x, y| {
                let at = |unit: i32| metric(x, y) + 100.0 / f64::from(unit);
                Value::List((1..=9).map(at).map(Value::Real).collect())
            }),
        ),
        (
            "diverging".into(),
            cells(&|x, y| real(if x < 2 { f64::INFINITY } else { metric(x, y) })),
        ),
    ]
}

fn names(metric: &str, curve: Option<&str>) -> Columns {
    Columns {
        metric: metric.to_owned(),
        cost: "seconds".to_owned(),
        curve: curve.map(str::to_owned),
    }
}

fn fleet(workers: u32) -> FleetSetting {
    FleetSetting {
        workers,
        seed: 0,
        mtbf_ms: None,
    }
}

#[track_caller]
fn simulate(spec: &Spec, names: &Columns, setting: FleetSetting) -> SimDocument {
    let mut fleet = TableFleet::new(spec, &columns(), names, setting)
        .unwrap_or_else(|problems| panic!("{problems:?}"));
    while !fleet.advance(100).unwrap().is_over {}
    fleet.document().unwrap()
}

fn coordinates(parameters: &BTreeMap<String, serde_json::Value>) -> (i64, i64) {
    let of = |name: &str| parameters[name].as_i64().unwrap();
    (of("x"), of("y"))
}

const PLAIN: &str = "  sampler: { kind: random, seed: 3 }\n  limit: { trials: 60 }\n";
const ASHA: &str = "  sampler: { kind: sobol, seed: 3 }\n  scheduler: { kind: asha, min: 1, max: 9, eta: 3 }\n  limit: { trials: 60 }\n";
const MEDIAN: &str = "  sampler: { kind: sobol, seed: 3 }\n  scheduler: { kind: median, startup: 5 }\n  limit: { trials: 60 }\n";

const HYPERBAND: &str = "  sampler: { kind: sobol, seed: 3 }\n  scheduler: { kind: hyperband, min: 1, max: 9, eta: 3 }\n  limit: { trials: 60 }\n";
const PASHA: &str = "  sampler: { kind: sobol, seed: 3 }\n  scheduler: { kind: pasha, min: 1, max: 9, eta: 2 }\n  limit: { trials: 60 }\n";
const PLATEAU: &str = "  sampler: { kind: sobol, seed: 3 }\n  scheduler: { kind: plateau, patience: 2, delta: 20 }\n  limit: { trials: 60 }\n";
const WILCOXON: &str =
    "  sampler: { kind: tpe, seed: 3 }\n  scheduler: { kind: wilcoxon }\n  limit: { trials: 60 }\n";

const BOHB: &str = "  sampler: { kind: auto, seed: 3 }\n  scheduler: { kind: bohb, min: 1, max: 9, eta: 3 }\n  limit: { trials: 60 }\n";

/// With failing workers: the number of trials by state and by the epochs they reached.
fn states(search: &str, curve: Option<&str>) -> BTreeMap<(String, u64), u32> {
    let setting = FleetSetting {
        workers: 8,
        seed: 5,
        mtbf_ms: Some(900_000),
    };
    let spec = spec("minimize", search);
    let document = simulate(&spec, &names("loss", curve), setting);
    assert_eq!(document, simulate(&spec, &names("loss", curve), setting));
    assert_eq!(document.sweep.state.name(), "completed");
    assert_eq!(document.sweep.trials.len(), 60);
    assert!(document.workers_lost > 0);
    let mut states = BTreeMap::new();
    for trial in document.sweep.trials {
        *states
            .entry((trial.state.to_string(), trial.epochs))
            .or_insert(0) += 1;
    }
    states
}

#[test]
fn hyperband_has_brackets_that_start_at_each_rung() {
    let states = states(HYPERBAND, None);
    let completed = states[&("completed".to_owned(), 9)];
    // Of 60 trials, 10 or 11 start at the top rung, and some of each other bracket reach it.
    assert!((14..=30).contains(&completed), "{states:?}");
    assert!(states[&("pruned".to_owned(), 1)] > 10, "{states:?}");
    assert!(states[&("pruned".to_owned(), 3)] > 5, "{states:?}");
}

/// The rungs of Hyperband. Suggestions get close to the minimum of the bowl, although all curves
/// start far above it.
#[test]
fn bohb_finds_more_good_configurations_than_hyperband() {
    let count = |search: &str| {
        let document = simulate(
            &spec("minimize", search),
            &names("loss", Some("history")),
            fleet(4),
        );
        let complete: Vec<bool> = document
            .sweep
            .trials
            .iter()
            .map(|t| t.epochs == 9)
            .collect();
        let late = document.sweep.trials.iter().skip(30);
        let near = late.filter(|trial| {
            let (x, y) = coordinates(&trial.parameters);
            metric(x, y) < 20.0
        });
        (complete.iter().filter(|c| **c).count(), near.count())
    };
    let (full, near) = count(BOHB);
    let (full_sobol, near_sobol) = count(HYPERBAND);
    assert!(full.abs_diff(full_sobol) <= 10, "{full} {full_sobol}");
    assert!(near >= 2 * near_sobol && near >= 10, "{near} {near_sobol}");
}

#[test]
fn pasha_opens_no_further_rungs_if_the_ranking_is_stable() {
    // Curves that are the bowl plus the same term for all trials, so their order never changes.
    let states = states(PASHA, Some("history"));
    let epochs: Vec<u64> = states.keys().map(|(_, epochs)| *epochs).collect();
    assert_eq!(epochs, [1, 2], "{states:?}");
}

#[test]
fn a_trial_on_a_plateau_is_completed_early() {
    let states = states(PLATEAU, Some("history"));
    // 100 / u falls by less than 20 from u = 3 on.
    assert!(
        states
            .keys()
            .all(|(state, epochs)| state == "completed" && *epochs < 9),
        "{states:?}"
    );
}

#[test]
fn wilcoxon_prunes_trials_that_are_worse_on_each_instance() {
    let states = states(WILCOXON, Some("history"));
    assert!(states[&("pruned".to_owned(), 4)] > 20, "{states:?}");
    assert!(
        states.contains_key(&("completed".to_owned(), 9)),
        "{states:?}"
    );
    let spec = spec("minimize", WILCOXON);
    let refused = TableFleet::new(&spec, &columns(), &names("loss", None), fleet(1));
    let problems = refused.err().unwrap();
    assert!(problems[0].to_string().contains("--curve"), "{problems:?}");
}

#[test]
fn a_trial_has_the_value_and_the_time_of_its_row() {
    let document = simulate(&spec("minimize", PLAIN), &names("loss", None), fleet(1));
    let mut seconds = 0.0;
    let mut best = f64::INFINITY;
    assert_eq!(document.sweep.state.name(), "completed");
    assert_eq!(document.sweep.trials.len(), 60);
    for (trial, best_then) in document.sweep.trials.iter().zip(&document.best_over_trials) {
        let (x, y) = coordinates(&trial.parameters);
        assert_eq!(trial.value, Some(metric(x, y)), "{trial:?}");
        assert_eq!((trial.state.name(), trial.attempts), ("completed", 1));
        seconds += cost_s(x, y);
        best = best.min(metric(x, y));
        assert_eq!(*best_then, Some(best));
    }
    let started = 60.0 * START_MS as f64 / 1e3;
    assert!((document.virtual_seconds - seconds - started).abs() < 1e-6);
    assert!((document.utilisation - seconds / (seconds + started)).abs() < 1e-9);
    assert_eq!(document.sweep.best.as_ref().map(|b| b.value), Some(best));
    assert_eq!(document.best_over_time.last().map(|b| b.value), Some(best));
    assert_eq!(document.curve, None);
}

#[test]
fn more_workers_take_less_time_for_the_same_trials() {
    let spec = spec("minimize", PLAIN);
    let one = simulate(&spec, &names("loss", None), fleet(1));
    let eight = simulate(&spec, &names("loss", None), fleet(8));
    let parameters = |document: &SimDocument| -> Vec<_> {
        let trials = document.sweep.trials.iter();
        trials.map(|t| t.parameters.clone()).collect()
    };
    assert_eq!(parameters(&one), parameters(&eight));
    let speedup = one.virtual_seconds / eight.virtual_seconds;
    assert!((7.0..=8.0).contains(&speedup), "{speedup}");
    let busy = 8.0 * eight.utilisation * eight.virtual_seconds;
    assert!((busy - one.utilisation * one.virtual_seconds).abs() < 1e-6);
}

#[test]
fn maximizing_the_negated_metric_gives_the_same_search() {
    let down = simulate(&spec("minimize", ASHA), &names("loss", None), fleet(3));
    let up = simulate(&spec("maximize", ASHA), &names("gain", None), fleet(3));
    let states = |document: &SimDocument| -> Vec<_> {
        let trials = document.sweep.trials.iter();
        trials.map(|t| (t.state.clone(), t.epochs)).collect()
    };
    assert_eq!(states(&down), states(&up));
    let negated: Vec<Option<f64>> = up.best_over_trials.iter().map(|v| v.map(|v| -v)).collect();
    assert_eq!(down.best_over_trials, negated);
}

#[test]
fn results_depend_only_on_spec_and_seed() {
    let setting = FleetSetting {
        workers: 16,
        seed: 5,
        mtbf_ms: Some(600_000),
    };
    let spec = spec("minimize", ASHA);
    let names = names("loss", None);
    let first = simulate(&spec, &names, setting);
    assert_eq!(first, simulate(&spec, &names, setting));
    let other = FleetSetting { seed: 6, ..setting };
    assert_ne!(first, simulate(&spec, &names, other));
    // Without faults the seed has no effect.
    let quiet = |seed| FleetSetting {
        seed,
        mtbf_ms: None,
        ..setting
    };
    assert_eq!(
        simulate(&spec, &names, quiet(1)),
        simulate(&spec, &names, quiet(2))
    );
}

#[test]
fn each_unit_is_trained_only_once() {
    let document = simulate(&spec("minimize", ASHA), &names("loss", None), fleet(1));
    assert_eq!(document.curve.as_deref(), Some("synthetic"));
    let mut seconds = 0.0;
    let mut starts = 0;
    let mut at_rung = BTreeMap::new();

    for trial in &document.sweep.trials {
        let (x, y) = coordinates(&trial.parameters);
        seconds += cost_s(x, y) * trial.epochs as f64 / 9.0;
        starts += u64::from(trial.attempts);
        *at_rung.entry(trial.epochs).or_insert(0) += 1;
        let rungs: u32 = [1, 3, 9]
            .iter()
            .map(|r| u32::from(trial.epochs >= *r))
            .sum();
        assert_eq!(trial.attempts, rungs, "{trial:?}");
        assert_eq!(
            trial.state.name() == "completed",
            trial.epochs == 9,
            "{trial:?}"
        );
        if trial.epochs == 9 && metric(x, y) < 60.0 {
            assert_eq!(trial.value, Some(metric(x, y)));
        }
    }

    assert_eq!(at_rung.keys().copied().collect::<Vec<u64>>(), [1, 3, 9]);
    assert!(at_rung[&9] >= 60 / 9 && at_rung[&9] < 20, "{at_rung:?}");
    let started = (starts * START_MS) as f64 / 1e3;
    // Up to a millisecond per rung is lost to rounding.
    let spent = document.virtual_seconds - started;
    assert!(
        (spent - seconds).abs() < starts as f64 / 1e3,
        "{spent} {seconds}"
    );
}

#[test]
fn schedulers_use_the_values_of_recorded_curves() {
    let names = names("loss", Some("history"));
    let document = simulate(&spec("minimize", ASHA), &names, fleet(4));
    assert_eq!(document.curve, None);
    for trial in &document.sweep.trials {
        let (x, y) = coordinates(&trial.parameters);
        let recorded = metric(x, y) + 100.0 / trial.epochs as f64;
        assert_eq!(trial.value, Some(recorded), "{trial:?}");
    }
    // An external trial is as long as its curve, unless rungs say otherwise.
    let document = simulate(&spec("minimize", MEDIAN), &names, fleet(4));
    let stopped = document
        .sweep
        .trials
        .iter()
        .filter(|t| t.state.name() == "pruned");
    assert!(stopped.count() > 10);
    let longest = document.sweep.trials.iter().map(|t| t.epochs).max();
    assert_eq!(longest, Some(9));
}

#[test]
fn a_stopped_trial_takes_only_the_time_that_it_trained() {
    let document = simulate(&spec("minimize", MEDIAN), &names("loss", None), fleet(1));
    let mut seconds = 0.0;
    for trial in &document.sweep.trials {
        let (x, y) = coordinates(&trial.parameters);
        assert_eq!(
            trial.state.name() == "completed",
            trial.epochs == 100,
            "{trial:?}"
        );
        seconds += cost_s(x, y) * trial.epochs as f64 / 100.0;
    }
    let busy = document.utilisation * document.virtual_seconds;
    assert!((busy - seconds).abs() < 0.1, "{busy} {seconds}");
}

#[test]
fn the_time_limit_is_measured_in_virtual_time() {
    let search = "  sampler: { kind: random, seed: 3 }\n  limit: { time: 1000s }\n";
    let document = simulate(&spec("minimize", search), &names("loss", None), fleet(4));
    assert_eq!(document.virtual_seconds, 1_000.0);
    let finished = document
        .sweep
        .trials
        .iter()
        .filter(|t| t.state.name() == "completed");
    assert!((28..=40).contains(&finished.count()));
}

#[test]
fn the_sweep_ends_when_each_configuration_was_tried_once() {
    let search = "  sampler: { kind: sobol, seed: 3 }\n  limit: { trials: 1000 }\n";
    let document = simulate(&spec("minimize", search), &names("loss", None), fleet(64));
    assert_eq!(document.sweep.trials.len(), (SIDE * SIDE) as usize);
    assert_eq!(document.sweep.best.map(|b| b.value), Some(0.0));
}

#[test]
fn with_one_worker_the_sampler_knows_all_results() {
    for kind in ["auto", "sobol"] {
        let search = format!("  sampler: {{ kind: {kind}, seed: 3 }}\n  limit: {{ trials: 60 }}\n");
        let spec = spec("minimize", &search);
        let search = spec.search.as_ref().unwrap();
        let goal = spec.objective.goal;
        let mut sampler =
            Sampler::new(search.sampler, search.space.clone(), goal, search.seed).unwrap();
        let document = simulate(&spec, &names("loss", None), fleet(1));
        for (number, trial) in (0..).zip(&document.sweep.trials) {
            let Suggestion::Trial(parameters) = sampler.suggest(number) else {
                panic!("{number} is exhausted");
            };
            let (x, y) = coordinates(&trial.parameters);
            let expected = [("x", x), ("y", y)].map(|(n, v)| (n.to_owned(), Value::Int(v)));
            assert_eq!(parameters, expected.into(), "{kind} {number}");
            sampler.observe(&Event::Created { number, parameters });
            sampler.observe(&Event::Observed {
                number,
                at: 1,
                value: metric(x, y),
            });
            let ending = bonfire_domain::search::Ending::Completed;
            sampler.observe(&Event::Ended { number, ending });
        }
    }
}
