//! Time limits of attempts in a simulation with known results.

use bonfire_domain::search::Value;
use bonfire_domain::spec::check;
use bonfire_sim::{Column, Columns, FleetSetting, SimDocument, TableFleet};

const RATES: [f64; 4] = [0.1, 0.2, 0.3, 0.4];

/// A trial with rate r takes 1,000 r seconds and ends with r as its loss.
fn simulate(text: &str) -> SimDocument {
    let spec = check(text.as_bytes(), &[]).unwrap_or_else(|problems| panic!("{problems:?}"));
    let cells = |factor: f64| {
        let real = |rate: &f64| Value::Real(rate * factor);
        RATES.iter().map(real).collect()
    };
    let columns: Vec<Column> = vec![
        ("optimizer.lr".into(), cells(1.0)),
        ("loss".into(), cells(1.0)),
        ("seconds".into(), cells(1_000.0)),
    ];
    let names = Columns {
        metric: "loss".to_owned(),
        cost: "seconds".to_owned(),
        curve: None,
    };

    let setting = FleetSetting {
        workers: 2,
        seed: 0,
        mtbf_ms: None,
    };
    let mut fleet = TableFleet::new(&spec, &columns, &names, setting)
        .unwrap_or_else(|problems| panic!("{problems:?}"));
    let mut is_over = false;
    while !is_over {
        let progress = fleet.advance(100);
        is_over = progress.unwrap_or_else(|error| panic!("{error:?}")).is_over;
    }

    fleet
        .document()
        .unwrap_or_else(|| panic!("the sweep is there"))
}

const SEARCH: &str = "search:
  objective: { metric: valid.loss }
  sampler: { kind: grid }
  parameters: { optimizer.lr: { values: [0.1, 0.2, 0.3, 0.4] } }
";

/// State and number of attempts of each trial.
fn end_states(document: &SimDocument) -> Vec<(&str, u32)> {
    let trials = document.sweep.trials.iter();
    trials.map(|t| (t.state.name(), t.attempts)).collect()
}

/// Trials of two epochs, with a checkpoint at each `every`.
fn fleet_trial(every: &str) -> SimDocument {
    let top = "kind: sweep\nversion: 1\nname: t\ndata: { dataset: ./a.csv, label: y }\ntask: classification\nmodel: { kind: linear }\n\
               optimizer: { kind: sgd, lr: 0.1 }\ntrain: { epochs: 2 }\nlimits: { time: 250s }\nretry: { attempts: 2 }\n";
    simulate(&format!("{top}checkpoint: {{ every: {every} }}\n{SEARCH}"))
}

#[test]
fn trials_beyond_the_time_limit_are_retried_and_fail() {
    let document = fleet_trial("never");
    let expected = [
        ("completed", 1),
        ("completed", 1),
        ("failed", 2),
        ("failed", 2),
    ];
    assert_eq!(end_states(&document), expected);
    let reason = document.sweep.trials[3].reason.as_deref();
    assert_eq!(reason, Some("ran past limits.time"));
    // The last trial starts after 200 seconds and runs twice for 250.
    let seconds = document.virtual_seconds;
    assert!((700.0..701.0).contains(&seconds), "{seconds}");
}

#[test]
fn trials_beyond_the_time_limit_continue_from_their_checkpoint() {
    let document = fleet_trial("1 epoch");
    let expected = [
        ("completed", 1),
        ("completed", 1),
        ("completed", 2),
        ("completed", 2),
    ];
    assert_eq!(end_states(&document), expected);
    // The last trial starts after 200 seconds, is ended 50 seconds after its first epoch, and
    // trains the second one in 200.
    let seconds = document.virtual_seconds;
    assert!((650.0..651.0).contains(&seconds), "{seconds}");
}

/// A simulated worker has a single slot, and runs any trial.
#[test]
fn programs_need_one_worker_each() {
    for resources in ["slots: 4", "workers: 4", "gpu: 2", "labels: { zone: a }"] {
        let program = format!(
            "kind: sweep\nversion: 1\nname: t\ncommand: [train, \"{{optimizer.lr}}\"]\nresources: {{ {resources} }}\n"
        );
        let search = SEARCH.replace("valid.loss", "loss, goal: minimize");
        let document = simulate(&format!("{program}{search}"));
        assert_eq!(end_states(&document), [("completed", 1); 4], "{resources}");
    }
}

/// For external trials, the limit applies to clients, and there are none here.
#[test]
fn external_trials_have_no_time_limit() {
    let external = "kind: sweep\nversion: 1\nname: t\ntrials: external\nlimits: { time: 250s }\n";
    let document = simulate(&format!(
        "{external}{}",
        SEARCH.replace("valid.loss", "loss, goal: minimize")
    ));
    assert_eq!(end_states(&document), [("completed", 1); 4]);
}
