//! Commands that no other test uses, on the results of one sweep.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use cluster_tests::Fleet;
use cluster_tests::fleet::{repository, spec_file};
use serde_json::Value;

/// A directory with a sweep of two trained models, and the path of its spec.
fn trained() -> (Fleet, String) {
    let fleet = Fleet::new();
    let rows = repository().join("configs/data/digits.csv");
    let text = format!(
        "kind: sweep\nversion: 1\nname: two\ndata: {{ dataset: {}, label: label }}\ntask: classification\n\
         model: {{ kind: linear }}\ntrain: {{ epochs: 4 }}\ncheckpoint: {{ every: 1 epoch, keep: {{ last: 2, best: 1 }} }}\n\
         search:\n  sampler: {{ kind: grid }}\n  parameters: {{ optimizer.lr: {{ values: [1e-3, 1e-2] }} }}\n",
        rows.display()
    );
    let spec = spec_file(fleet.dir.path(), "two.yaml", &text);
    let spec = spec.to_str().unwrap().to_owned();
    fleet.run(["run", &spec, "--quiet"]).exits(0);
    (fleet, spec)
}

#[track_caller]
fn shown(fleet: &Fleet, verb: &str) -> Value {
    let arguments = verb.split(' ').chain(["-o", "json"]);
    fleet.run(arguments).exits(0).json()
}

#[test]
fn what_a_sweep_left_can_be_looked_at() {
    let (fleet, spec) = trained();
    let preview = shown(&fleet, &format!("sweep preview {spec}"));
    assert_eq!(preview["trials"], 2, "{preview}");
    let rows = shown(&fleet, "trial list last");
    assert_eq!(rows.as_array().unwrap().len(), 2);
    let top = shown(&fleet, "sweep top last");
    let values: Vec<f64> = top
        .as_array()
        .unwrap()
        .iter()
        .map(|t| t["value"].as_f64().unwrap())
        .collect();
    assert!(values.len() == 2 && values[0] >= values[1], "{top}");
    let exported = shown(&fleet, "trial export last/1 events");
    let trial = shown(&fleet, "trial show last/1")["trial"].clone();
    assert_eq!(exported["trial"], trial, "{exported}");
    // For a finished sweep, `watch` prints its state once.
    let watched = fleet.run(["sweep", "watch", "last"]).exits(0);
    assert!(
        watched.stderr.contains("completed") || watched.stdout.contains("completed"),
        "{watched:?}"
    );
    let resolved = fleet.run(["validate", &spec, "--resolved"]).exits(0);
    assert!(resolved.stdout.contains("label_smoothing"), "{resolved:?}");
    let again = spec_file(fleet.dir.path(), "again.yaml", &resolved.stdout);
    fleet.run(["validate", again.to_str().unwrap()]).exits(0);
    let script = fleet.run(["completions", "bash"]).exits(0);
    assert!(script.stdout.contains("bonfire"), "{script:?}");
    fleet.nothing_left();
}

#[test]
fn checkpoints_can_be_compared_exported_and_deleted() {
    let (fleet, _) = trained();
    let listed = shown(&fleet, "checkpoint list last/0");
    let ids: Vec<&str> = listed
        .as_array()
        .unwrap()
        .iter()
        .map(|c| c["checkpoint"].as_str().unwrap())
        .collect();
    assert!(ids.len() >= 2, "{listed}");
    let same = fleet.run(["checkpoint", "diff", ids[0], ids[0]]).exits(0);
    let other = fleet.run(["checkpoint", "diff", ids[0], ids[1]]).exits(1);
    assert_ne!(same.stdout, other.stdout);

    // The best trial is the one with the sweep's best value.
    let value = shown(&fleet, "trial show last/0")["value"].clone();
    let best = shown(&fleet, "checkpoint show last/0 --best");
    assert_eq!(best["value"], value, "{best}");
    fleet
        .run([
            "checkpoint",
            "export",
            "last/0",
            "best.safetensors",
            "--best",
        ])
        .exits(0);

    let beside = std::fs::read_to_string(fleet.dir.path().join("best.json")).unwrap();
    let beside: Value = serde_json::from_str(&beside).unwrap();
    assert_eq!(beside["step"], best["step"], "{beside}");
    // A later export replaces the description, but no other file.
    let export = |file: &str| fleet.run(["checkpoint", "export", "last/0", file]);
    export("best.safetensors").exits(0);
    let rows = spec_file(fleet.dir.path(), "rows.json", r#"[{"x": 1}]"#);
    let refused = export("rows.safetensors").exits(1);
    assert!(
        refused.stderr.contains("your file rows.json"),
        "{refused:?}"
    );

    assert_eq!(std::fs::read_to_string(rows).unwrap(), r#"[{"x": 1}]"#);
    fleet.run(["checkpoint", "delete", ids[0]]).exits(0);
    fleet.run(["checkpoint", "show", ids[0]]).exits(3);
    fleet.run(["checkpoint", "verify", ids[1]]).exits(0);
    fleet.nothing_left();
}

/// Without a fleet, a command that trains starts one and ends it afterwards.
#[test]
fn trials_are_forked_and_resumed_in_the_foreground() {
    let (fleet, _) = trained();
    // The trial is complete, so nothing is left to train.
    let change = ["--set", "optimizer.lr=1e-4", "-o", "json"];
    let fork = |from: &str| fleet.run(["trial", "fork", from].into_iter().chain(change));
    fork("last/1").exits(2);
    let listed = shown(&fleet, "checkpoint list last/1");
    let forked = fork(listed[0]["checkpoint"].as_str().unwrap());
    let forked = forked.exits(0).json();
    assert!(forked.to_string().contains("/2"), "{forked}");
    let fork = shown(&fleet, "trial show last/2");
    assert_eq!(fork["state"], "completed", "{fork}");
    assert_eq!(fork["parameters"]["optimizer.lr"], 1e-4);
    assert!(fork["parent"].as_str().unwrap().contains("/1@"), "{fork}");
    // A completed trial cannot be resumed.
    fleet.run(["trial", "resume", "last/2"]).exits(1);
    fleet.nothing_left();
}

/// Other commands use the coordinator of `serve` instead of waiting for its end.
#[test]
fn a_server_without_a_fleet_shares_its_coordinator() {
    let (fleet, _) = trained();
    fleet.run(["model", "register", "last", "two"]).exits(0);
    let mut serve = fleet.command(["serve", "two", "--listen", "127.0.0.1:0"]);
    let mut server = serve.stdout(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    let mut output = BufReader::new(server.stdout.take().unwrap());
    output.read_line(&mut line).unwrap();
    assert!(line.contains("http://"), "{line}");
    // Marks the coordinator of a short command.
    assert!(!fleet.data().join("brief").exists());
    let listed = shown(&fleet, "model list");
    assert_eq!(listed[0]["name"], "two", "{listed}");
    server.kill().unwrap();
    server.wait().unwrap();
    fleet.nothing_left();
}

#[test]
fn deployments_need_a_running_fleet() {
    let (fleet, _) = trained();
    fleet.run(["model", "register", "last", "two"]).exits(0);
    let check = |arguments: &[&str]| {
        let refused = fleet.run(arguments).exits(4);
        assert!(refused.stderr.contains("bonfire up"), "{refused:?}");
    };
    let text = "kind: deployment\nname: two\nmodel: two\n";
    let file = spec_file(fleet.dir.path(), "deployment.yaml", text);
    check(&["apply", file.to_str().unwrap()]);
    // Without servers, only the settings are stored.
    let retrain = "replicas: 0\nmonitor: { drift: 0.2, on_drift: { run: two.yaml } }\n";
    spec_file(
        fleet.dir.path(),
        "deployment.yaml",
        &[text, retrain].concat(),
    );
    fleet.run(["apply", file.to_str().unwrap()]).exits(0);
    check(&["deployment", "retrain", "two"]);
    fleet.nothing_left();
}

#[test]
fn another_dataset_is_not_the_version_before() {
    let fleet = Fleet::new();
    let add = |file: &str, rows: &str, name: &str| {
        let path = spec_file(fleet.dir.path(), file, rows);
        let path = path.to_str().unwrap().to_owned();
        fleet
            .run(["dataset", "add", &path, "--name", name])
            .exits(0)
    };
    add("a.csv", "x,y\n1,2\n3,4\n", "ab1");
    add("b.csv", "x,y\n1,2\n", "ab2");
    // A new name that is the beginning of other names.
    for name in ["ab", "a"] {
        let added = add("c.csv", "z\n1\n", name);
        assert!(!added.stdout.contains("changed"), "{added:?}");
    }
    let changed = add("c.csv", "z\n1\n2\n", "ab");
    assert!(changed.stdout.contains("rows: 1 to 2"), "{changed:?}");
}

#[test]
fn datasets_and_feature_views_do_not_replace_each_other() {
    let fleet = Fleet::new();
    let rows = "customer,time,amount\n1,100,5\n1,200,7\n2,300,1\n";
    spec_file(fleet.dir.path(), "orders.csv", rows);
    let apply = |kind: &str, name: &str, rest: &str| {
        let text = format!("kind: {kind}\nname: {name}\n{rest}\n");
        let file = spec_file(fleet.dir.path(), "new.yaml", &text);
        fleet.run(["apply", file.to_str().unwrap()])
    };
    let dataset = "source: { url: orders.csv }";
    let view = "entity: customer\ntime: time\nsql: select customer, time, amount from orders";
    apply("dataset", "orders", dataset).exits(0);
    let refused = apply("feature_view", "orders", view).exits(2);
    assert!(refused.stderr.contains("not a feature view"), "{refused:?}");
    apply("feature_view", "amounts", view).exits(0);
    let refused = apply("dataset", "amounts", dataset).exits(2);
    assert!(refused.stderr.contains("is a feature view"), "{refused:?}");
}

/// The main job of the README.
#[test]
fn the_digits_are_learned() {
    let fleet = Fleet::new();
    let spec = repository().join("configs/digits.yaml");
    let shown = fleet.run(["run", spec.to_str().unwrap()]).exits(0).stdout;
    assert!(shown.contains("is optimistic"), "{shown}");
    // A command to copy is as long as the path of the data directory.
    let data = fleet.data().display().to_string();
    let mut lines = shown.lines().filter(|line| !line.contains(&data));
    assert!(lines.all(|line| line.chars().count() <= 100), "{shown}");
    let document = fleet.sweep("last");
    let best = document["best"]["value"].as_f64().unwrap();
    assert!(best >= 0.975, "{best}");
    assert!(document["trials"].as_array().unwrap().len() >= 20);
    fleet.nothing_left();
}
