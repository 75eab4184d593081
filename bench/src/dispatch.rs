//! Measures how fast trials are started, with one worker with two slots and trials that train
//! nothing.

use anyhow::ensure;
use bonfire_domain::view::TrialStatus;

use crate::baseline::Script;
use crate::figure::Settings;
use crate::pairs::measure;
use crate::row::Row;
use crate::testbed::{NOOP, ONE_NOOP, PROGRAM, TestBed};

const SLOTS: u16 = 2;
const TRIALS: u32 = 1_000;
/// Number of trials that run for one second.
const LONG_TRIALS: u32 = 40;

/// D1: trials per second, from the submission of 1,000 trials until a client sees that the last one
/// has ended. Each is created, started, reported and ended in the synced log. Compared with Ray
/// Tune with reused actors and as many slots.
///
/// Limited by syncing the log, then by the CPU time of the coordinator's loop.
pub fn trials_per_second(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let bed = TestBed::up(SLOTS)?;
    let ray = Script::of_peer("ray", "ray_tune.py");
    let rows = [("D1 no-op trials per second", "1/s", "Ray Tune")];
    let ours = || Ok([run_trials(&bed)?]);
    measure(settings, rows, ours, ray, |ray| {
        Ok([ray.run(&[TRIALS.to_string(), SLOTS.to_string()])?])
    })
}

/// Runs the sweep once and checks that each trial has its value.
fn run_trials(bed: &TestBed) -> anyhow::Result<f64> {
    let (name, seconds) = bed.run(NOOP, &[])?;
    let sweep = bed.sweep(&name)?;
    ensure!(
        sweep.trials.len() == TRIALS as usize,
        "the sweep has {} trials instead of {TRIALS}",
        sweep.trials.len()
    );
    for trial in &sweep.trials {
        let x = trial
            .parameters
            .get("model.x")
            .and_then(serde_json::Value::as_f64);
        let expected = x.map(|x| (x - 0.3) * (x - 0.3) + 1.0);
        let is_right =
            trial.state == TrialStatus::Completed && trial.attempts == 1 && trial.value == expected;
        ensure!(is_right, "{trial:?} should be completed with {expected:?}");
    }
    Ok(f64::from(TRIALS) / seconds)
}

/// D3: milliseconds from the submission of a single trial to an idle, warm worker until a client
/// sees its result.
pub fn start_latency(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let bed = TestBed::up(SLOTS)?;
    let mut milliseconds = Vec::new();
    for _ in 0..20 * settings.pairs {
        milliseconds.push(bed.run(ONE_NOOP, &[])?.1 * 1e3);
    }
    let name = "D3 start of a trial on a warm executor, submission to seen result";
    Ok(vec![
        Row::quantile(format!("{name}, p50"), "ms", &milliseconds, 0.5),
        Row::quantile(format!("{name}, p99"), "ms", &milliseconds, 0.99),
    ])
}

/// D4: programs as trials: how many that end at once run per second, and how much longer than their
/// own time those of one second take.
pub fn programs(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let bed = TestBed::up(SLOTS)?;
    let run = |trials, seconds_each| {
        let values = [
            ("search.limit.trials", trials),
            ("env.SECONDS_EACH", seconds_each),
        ];
        anyhow::Ok(bed.run(PROGRAM, &values)?.1)
    };
    let ideal_seconds = f64::from(LONG_TRIALS / u32::from(SLOTS));
    let mut rates = Vec::new();
    let mut overheads = Vec::new();
    for _ in 0..settings.pairs {
        rates.push(f64::from(TRIALS) / run(TRIALS, 0)?);
        overheads.push((run(LONG_TRIALS, 1)? / ideal_seconds - 1.0) * 100.0);
    }
    let name = "D4 overhead of programs of one second";
    Ok(vec![
        Row::median("D4 programs per second", "1/s", &rates),
        Row::median(name, "%", &overheads),
    ])
}
