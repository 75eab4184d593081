//! Sweeps that are edited and interrupted while they run, and whose best trials are repeated with
//! other seeds.

use std::time::Duration;

use cluster_tests::Fleet;
use cluster_tests::fleet::{repository, spec_file};
use cluster_tests::procs::wait_for;
use serde_json::{Value, json};

use super::ask_tell::post;
use super::exact::{checkpoints, submit};

const FINISHED: Duration = Duration::from_secs(300);

fn digits(epochs: u32, search: &str) -> String {
    let digits = repository().join("configs/data/digits.csv");
    format!(
        "data: {{ dataset: {}, label: label, batch: 32 }}\ntask: classification\nmodel: {{ kind: mlp, hidden: [32], dropout: 0.2 }}\n\
         train: {{ epochs: {epochs} }}\nsearch:\n  sampler: {{ kind: grid }}\n  {search}\n",
        digits.display()
    )
}

fn trials<'a>(document: &'a Value, state: &str) -> Vec<&'a Value> {
    let all = document["trials"].as_array().unwrap().iter();
    all.filter(|trial| trial["state"] == state).collect()
}

/// The learning rate and the weights of each completed trial.
fn weights(fleet: &Fleet, document: &Value) -> Vec<(f64, Vec<u8>)> {
    let export = |trial: &Value| {
        let name = trial["trial"].as_str().unwrap();
        fleet
            .run(["checkpoint", "export", name, "weights.safetensors"])
            .exits(0);
        let weights = std::fs::read(fleet.dir.path().join("weights.safetensors"));
        (
            trial["parameters"]["optimizer.lr"].as_f64().unwrap(),
            weights.unwrap(),
        )
    };
    trials(document, "completed")
        .into_iter()
        .map(export)
        .collect()
}

#[test]
fn a_sweep_that_is_narrowed_limited_and_overtaken_ends_with_the_same_weights() {
    let mut fleet = Fleet::start(1, 2);
    let spec = digits(
        3,
        "parameters: { optimizer.lr: { values: [0.001, 0.002, 0.003, 0.004, 0.005] } }",
    );
    let hold = fleet.hold(60); // in the second epoch
    let name = submit(&fleet, "steered", &spec);
    hold.wait_for(2);
    wait_for("a checkpoint", FINISHED, || {
        (checkpoints(&fleet, &name) > 0).then_some(())
    });
    let narrower = "search.parameters.optimizer.lr.values=[0.001, 0.002, 0.003, 0.004]";
    let edit = [
        "sweep",
        "edit",
        &name,
        "--set",
        narrower,
        "--set",
        "search.limit.parallel=1",
    ];
    let edited = fleet.run(edit).exits(0).stdout;
    assert!(
        edited.contains("changed search.limit.parallel from none to 1"),
        "{edited}"
    );

    // It needs both slots, and keeps them until it is cancelled.
    let urgent =
        "model: { kind: noop, sleep: 1h }\nresources: { workers: 2, priority: 1, preempt: true }\n";
    let urgent = submit(&fleet, "urgent", urgent);
    wait_for("the urgent trial", FINISHED, || {
        trials(&fleet.sweep(&urgent), "running").pop().map(drop)
    });
    drop(hold);
    fleet.kill_coordinator();
    let document = fleet.sweep(&name);
    let interrupted = trials(&document, "pending")
        .into_iter()
        .find(|trial| !trial["reason"].is_null())
        .unwrap_or_else(|| panic!("{document}"))["trial"]
        .as_str()
        .unwrap();
    let why = fleet.run(["trial", "why", interrupted]).exits(0).stdout;
    assert!(why.contains(&format!("interrupted for {urgent}")), "{why}");
    fleet.run(["sweep", "cancel", &urgent]).exits(0);
    let document = wait_for("the end of the sweep", FINISHED, || {
        let document = fleet.sweep(&name);
        assert!(trials(&document, "running").len() <= 1, "{document}");
        (document["state"] != "running").then_some(document)
    });
    let shown = fleet.run(["sweep", "show", &name]).exits(0).stdout;
    for part in [
        "to { values: [0.001,0.002,0.003,0.004], ordered: true } by the fleet's owner",
        "is optimistic; search.confirm",
    ] {
        assert!(shown.contains(part), "{shown}");
    }

    let steered = weights(&fleet, &document);
    assert_eq!(
        steered.iter().map(|(lr, _)| *lr).collect::<Vec<_>>(),
        [0.001, 0.002, 0.003, 0.004]
    );
    let calm = submit(&fleet, "steered", &spec);
    let calm = weights(&fleet, &fleet.finished(&calm, FINISHED));
    assert!(
        steered.iter().all(|trial| calm.contains(trial)),
        "other weights"
    );
    fleet.stop();
}

#[test]
fn a_sweep_is_edited_over_http_and_wrong_edits_change_nothing() {
    let fleet = Fleet::start(0, 1);
    let name = submit(&fleet, "idle", "model: { kind: noop }\n");
    let path = format!("/v1/sweeps/{name}/edit");
    let body = r#"{"set": {"resources.priority": 5, "limits.time": "2h"}}"#;
    let changes = [
        "resources.priority from 0 to 5",
        "limits.time from none to 2h",
    ];
    assert_eq!(
        post(&fleet, &path, body),
        (200, json!({ "sweep": name, "changes": changes }))
    );

    assert_eq!(post(&fleet, &path, body).1["changes"], json!([]));
    assert_eq!(post(&fleet, "/v1/sweeps/other/edit", body).0, 404);
    assert_eq!(post(&fleet, &path, r#"{"resources.priority": 5}"#).0, 400);
    let wrong = [
        "sweep",
        "edit",
        &name,
        "--set",
        "resources.priority=1",
        "--set",
        "model.x=0.1",
    ];
    let error = fleet.run(wrong).exits(2).stderr;
    assert!(
        error.contains("model.x: cannot be changed after submission"),
        "{error}"
    );

    assert_eq!(fleet.sweep(&name)["history"].as_array().unwrap().len(), 1);
    fleet.stop();
}

#[test]
fn built_in_models_are_repeated_with_other_seeds() {
    let fleet = Fleet::start(1, 2);
    let search = "objective: { metric: valid.loss }\n  confirm: { trials: 2, seeds: 3 }\n  \
                  parameters: { optimizer.lr: { values: [0.00001, 0.0001, 0.01] } }";
    let name = submit(&fleet, "confirmed", &digits(2, search));
    let document = fleet.finished(&name, FINISHED);
    let winner = &document["confirmation"]["candidates"][0];
    assert_eq!(document["best"]["trial"], format!("{name}/2"), "{document}");
    assert_eq!(document["best"]["value"], winner["mean"]);
    assert_ne!(winner["values"][0], winner["values"][1]);
    assert_eq!(document["trials"].as_array().unwrap().len(), 3 + 3 + 2);

    // A fork is repeated too, through its stages, and so it can win.
    fleet
        .run(["trial", "fork", "best", "--epochs", "6"])
        .exits(0);
    let document = fleet.finished(&name, FINISHED);
    let winner = &document["confirmation"]["candidates"][0];
    assert_eq!(document["best"]["trial"], format!("{name}/8"), "{document}");
    assert_eq!(document["best"]["value"], winner["mean"]);
    fleet.stop();
}

#[test]
fn a_program_that_was_lucky_with_its_seed_does_not_win() {
    let fleet = Fleet::new();
    // With the seed of the search, x = 2 has the lowest loss. With all others, x = 1 has.
    let spec = r#"
kind: sweep
version: 1
name: lucky
files: []
command: [sh, -c, 'test $2 = $BONFIRE_SEED && echo loss $(($2 == 17 ? 5 - $1 : 100 * $1 + $2))', sh, "{x}", "{seed}"]
metrics: { loss: 'loss (\d+)' }
search:
  objective: { metric: loss, goal: minimize }
  sampler: { kind: grid }
  confirm: { trials: 2, seeds: 3 }
  parameters: { x: { values: [1, 2] } }
"#;
    spec_file(fleet.dir.path(), "lucky.yaml", spec);
    let result = fleet.run(["run", "lucky.yaml"]).exits(0).stdout;
    let best = &fleet.sweep("last")["best"];
    assert_eq!(
        (&best["parameters"]["x"], &best["value"]),
        (&json!(1), &json!(119.0))
    );
    for part in ["The winner is lucky-", "116.5", "dropped: clearly worse"] {
        assert!(result.contains(part), "{result}");
    }
    assert!(!result.contains("optimistic"), "{result}");
}
