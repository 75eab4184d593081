//! The value of a trial is that of a model which the user gets, and an ended sweep can go on.

use std::fs;

use cluster_tests::Fleet;
use serde_json::{Value, json};

use super::{folder, log_of};

/// A grid search of the script `a.sh`, which gets `x`.
fn grid(fleet: &Fleet, script: &str, values: &str) -> String {
    let rest = format!(
        "command: [sh, a.sh, '{{x}}']\nmetrics: {{ epoch: 'Epoch (\\d+)', loss: 'loss (\\S+)' }}\nsearch:\n  \
         objective: {{ metric: loss }}\n  sampler: {{ kind: grid }}\n  limit: {{ parallel: 1 }}\n  parameters: {{ x: {{ values: {values} }} }}\n"
    );
    folder(fleet, &rest, &[("a.sh", script)])
}

fn column(document: &Value, key: &str) -> Value {
    let trials = document["trials"].as_array().unwrap();
    trials.iter().map(|trial| trial[key].clone()).collect()
}

#[test]
fn running_means_and_lost_models_do_not_win() {
    let fleet = Fleet::new();
    let script = "echo Epoch 1; echo loss 0.$1; echo loss 0.9; echo Epoch 2; echo loss 0.01\n\
        case $1 in 1) echo loss nan;; 2) exit 1;; 3) echo loss 0.7;; 4) echo loss 0.6;; esac\n";
    let spec = grid(&fleet, script, "[1, 2, 3, 4]");
    let document = fleet.run(["run", &spec, "-o", "json"]).exits(0).json();
    assert_eq!(column(&document, "value"), json!([null, null, 0.7, 0.6]));
    assert_eq!(document["best"]["parameters"]["x"], 4);
    let reason = document["trials"][0]["reason"].as_str().unwrap();
    assert!(
        reason.ends_with("the last value of loss is NaN or infinite"),
        "{reason}"
    );
    let log = log_of(&fleet, "last");
    assert!(
        log.iter().any(|line| line.contains("the last one counts")),
        "{log:?}"
    );
}

#[test]
fn values_of_a_discarded_start_do_not_count() {
    let fleet = Fleet::new();
    let flag = fleet.dir.path().join("started");
    let script = format!(
        "if mkdir {flag:?}; then echo Epoch 1 loss 0.1; echo Epoch 2 loss 0.2; exit 1; fi; echo Epoch 1 loss 0.6"
    );
    let spec = grid(&fleet, &script, "[1]");
    let run = fleet.run(["run", &spec, "--set", "retry.attempts=2", "-o", "json"]);
    let trial = &run.exits(0).json()["trials"][0];
    assert_eq!(
        json!([trial["attempts"], trial["value"], trial["epochs"]]),
        json!([2, 0.6, 1])
    );
}

#[test]
fn beaten_trials_keep_all_their_small_files() {
    let fleet = Fleet::new();
    let script =
        "mkdir -p out/parts; for n in $(seq 101); do echo $1 > out/parts/$n; done; echo loss $1";
    let spec = grid(&fleet, script, "[2, 3]");
    let shown = fleet.run(["run", &spec]).exits(0).stdout;
    assert!(!shown.contains("not kept"), "{shown}");
    grid(&fleet, script, "[2, 3, 1]");
    let document = fleet
        .run(["run", &spec, "--resume", "-o", "json"])
        .exits(0)
        .json();
    assert_eq!(column(&document, "value"), json!([2.0, 3.0, 1.0]));
    for trial in ["last/0", "last/1", "best"] {
        let listed = fleet.run(["trial", "artifact", "list", trial, "-o", "json"]);
        assert_eq!(listed.json().as_array().unwrap().len(), 101, "{trial}");
    }
    fleet
        .run(["trial", "artifact", "get", "best", "out/"])
        .exits(0);
    let parts = fleet.dir.path().join("out/parts");
    assert_eq!(fs::read_dir(&parts).unwrap().count(), 101);
    assert_eq!(fs::read_to_string(parts.join("7")).unwrap(), "1\n");
    fleet
        .run(["trial", "artifact", "get", "best", "ou"])
        .exits(3);
}
