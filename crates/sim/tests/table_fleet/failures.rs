//! Sweeps in which workers or trials fail.

use bonfire_domain::search::Value;
use bonfire_domain::spec::check;
use bonfire_sim::{Column, FleetSetting, RETURN_MS, SimDocument, TableFleet};

use super::{ASHA, MEDIAN, PLAIN, SIDE, coordinates, fleet, metric, names, simulate, spec};

#[test]
fn failing_workers_lose_no_trial() {
    let names = names("loss", None);
    for search in [PLAIN, ASHA, MEDIAN] {
        let spec = spec("minimize", search);
        let without_failures = simulate(&spec, &names, fleet(8));
        let failing = FleetSetting {
            mtbf_ms: Some(400_000),
            ..fleet(8)
        };
        let found = simulate(&spec, &names, failing);
        assert!(found.workers_lost > 3, "{}", found.workers_lost);
        assert_eq!(found.sweep.state.name(), "completed");
        assert_eq!(found.best_over_trials.len(), 60);
        assert!(found.virtual_seconds > without_failures.virtual_seconds);
        let retried = found.sweep.trials.iter().filter(|t| t.attempts > 1);
        assert!(retried.count() > 0);
        for trial in &found.sweep.trials {
            let is_done = ["completed", "pruned"].contains(&trial.state.name());
            assert!(is_done, "{trial:?}");
            let (x, y) = coordinates(&trial.parameters);
            if search == PLAIN {
                assert_eq!(trial.value, Some(metric(x, y)), "{trial:?}");
            }
        }
    }
}

#[test]
fn a_failed_worker_returns() {
    // The sweep can only end if its only worker returns.
    let setting = FleetSetting {
        mtbf_ms: Some(1_000_000),
        ..fleet(1)
    };
    let document = simulate(&spec("minimize", PLAIN), &names("loss", None), setting);
    assert_eq!(document.sweep.state.name(), "completed");
    assert!(document.workers_lost > 0);
    let away = f64::from(document.workers_lost) * RETURN_MS as f64 / 1e3;
    let idle = document.virtual_seconds * (1.0 - document.utilisation);
    // Starting and waiting take little time by comparison.
    assert!(
        (away * 0.9..away * 1.1 + 10.0).contains(&idle),
        "{idle} {away}"
    );
}

#[test]
fn trials_continue_from_their_last_checkpoint() {
    let text = |every: &str| {
        format!(
            "kind: sweep\nversion: 1\nname: t\nmodel: {{ kind: noop }}\ntrain: {{ epochs: 50 }}\ncheckpoint: {{ every: {every} }}\nsearch:\n  sampler: {{ kind: random, seed: 3 }}\n  limit: {{ trials: 20 }}\n  parameters:\n    model.x: {{ values: [0.0, 0.25, 0.5, 0.75, 1.0] }}\n    train.seed: {{ values: [1, 2, 3, 4] }}\n"
        )
    };
    let x = [0.0, 0.25, 0.5, 0.75, 1.0].map(Value::Real);
    let group = |n: usize| Value::Int(n as i64 / 5 + 1);
    let columns: Vec<Column> = vec![
        (
            "model.x".into(),
            (0..20).map(|n| x[n % 5].clone()).collect(),
        ),
        ("train.seed".into(), (0..20).map(group).collect()),
        ("loss".into(), (0..20).map(group).collect()),
        ("seconds".into(), vec![Value::Int(1_000); 20]),
    ];

    let setting = FleetSetting {
        mtbf_ms: Some(1_500_000),
        ..fleet(2)
    };
    let run = |every: &str| {
        let spec = check(text(every).as_bytes(), &[]).unwrap();
        let mut fleet = TableFleet::new(&spec, &columns, &names("loss", None), setting).unwrap();
        while !fleet.advance(100).unwrap().is_over {}
        fleet.document().unwrap()
    };
    let saved = run("1 epoch");
    let lost = run("never");

    let busy = |d: &SimDocument| 2.0 * d.virtual_seconds * d.utilisation;
    // Each failure repeats at most one epoch of 20 s.
    let repeated = busy(&saved) - 20_000.0;
    assert!(saved.workers_lost > 0 && repeated > 0.0, "{repeated}");
    assert!(
        repeated <= 20.0 * f64::from(saved.workers_lost),
        "{repeated}"
    );
    assert!(busy(&lost) > busy(&saved) + 1_000.0);
}

#[test]
fn diverging_trials_fail_and_are_not_retried() {
    let search = "  sampler: { kind: grid }\n  limit: { failed_trials: 100 }\n";
    let document = simulate(
        &spec("minimize", search),
        &names("diverging", None),
        fleet(8),
    );
    assert_eq!(document.sweep.state.name(), "completed");
    let failed: Vec<_> = document
        .sweep
        .trials
        .iter()
        .filter(|t| t.state.name() == "failed")
        .collect();
    assert_eq!(failed.len(), 2 * SIDE as usize);
    assert!(failed.iter().all(|t| t.attempts == 1 && t.value.is_none()));
    // The first trials of the grid diverge.
    assert_eq!(document.best_over_trials[0], None);
    assert_eq!(
        document.best_over_trials.last().copied().flatten(),
        Some(0.0)
    );
    let few = "  sampler: { kind: grid }\n  limit: { failed_trials: 3 }\n";
    let document = simulate(&spec("minimize", few), &names("diverging", None), fleet(8));
    assert_eq!(document.sweep.state.name(), "failed");
}
