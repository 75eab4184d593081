//! Using a trained model on one machine without a fleet.

use std::process::Command;

use cluster_tests::Fleet;
use cluster_tests::fleet::{bonfire, repository, spec_file};

/// The digits in two files: each fifth row is for validation.
fn divided(fleet: &Fleet) -> (String, String) {
    let text = std::fs::read_to_string(repository().join("configs/data/digits.csv")).unwrap();
    let (header, rows) = text.split_once('\n').unwrap();
    let part = |keep: fn(usize) -> bool| {
        let rows: Vec<&str> = rows
            .lines()
            .enumerate()
            .filter(|(at, _)| keep(*at))
            .map(|(_, row)| row)
            .collect();
        format!("{header}\n{}\n", rows.join("\n"))
    };
    let write = |name: &str, text: String| {
        let path = fleet.dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    (
        write("train.csv", part(|at| at % 5 > 0)),
        write("valid.csv", part(|at| at % 5 == 0)),
    )
}

#[test]
fn a_model_answers_as_it_did_in_training() {
    let fleet = Fleet::new();
    let (train, valid) = divided(&fleet);
    let text = format!(
        "kind: sweep\nversion: 1\nname: one\ndata: {{ dataset: {train}, valid: {valid}, label: label }}\ntask: classification\n\
         model: {{ kind: mlp, hidden: [32] }}\ntrain: {{ epochs: 3 }}\ncheckpoint: {{ every: 1 epoch, keep: {{ last: 1, best: 1 }} }}\n"
    );
    let spec = spec_file(fleet.dir.path(), "one.yaml", &text);
    fleet
        .run(["run", spec.to_str().unwrap(), "--quiet"])
        .exits(0);
    let value = fleet
        .run(["trial", "show", "last/0", "-o", "json"])
        .exits(0)
        .json()["value"]
        .clone();

    let measured = fleet
        .run(["evaluate", "last", &valid, "-o", "json"])
        .exits(0)
        .json();
    assert_eq!(measured["metrics"]["accuracy"], value, "{measured}");
    fleet
        .run(["predict", "last", &valid, "answers.csv"])
        .exits(0);
    let answers = std::fs::read_to_string(fleet.dir.path().join("answers.csv")).unwrap();
    assert_eq!(
        answers.lines().count(),
        std::fs::read_to_string(&valid).unwrap().lines().count()
    );

    // The registered model remains when its sweep is deleted, and an alias only moves if it points
    // where the caller expects.
    fleet
        .run([
            "model",
            "register",
            "last",
            "digits",
            "--alias",
            "production",
        ])
        .exits(0);
    fleet.run(["model", "register", "last", "digits"]).exits(0);
    fleet
        .run(["model", "alias", "digits@2", "production", "--expect", "2"])
        .exits(2);
    fleet
        .run(["model", "alias", "digits@2", "production", "--expect", "1"])
        .exits(0);
    for arguments in [
        ["evaluate", "digits@staging", &valid].as_slice(),
        &["deploy", "digits@1", "--alias", "staging"],
    ] {
        let refused = fleet.run(arguments).exits(3);
        assert!(refused.stderr.contains("no alias staging"), "{refused:?}");
    }
    let again = fleet
        .run(["evaluate", "digits@production", &valid, "-o", "json"])
        .exits(0)
        .json();
    assert_eq!(again["metrics"], measured["metrics"]);

    // Names may contain spaces and special characters. A model may have no version.
    let name = "my digits (50 %)";
    fleet.run(["model", "register", "last", name]).exits(0);
    let again = fleet
        .run(["evaluate", name, &valid, "-o", "json"])
        .exits(0)
        .json();
    assert_eq!(again["metrics"], measured["metrics"]);
    fleet
        .run(["model", "delete", &format!("{name}@1")])
        .exits(0);
    let refused = fleet.run(["evaluate", name, &valid]).exits(3);
    assert!(refused.stderr.contains("has no version yet"), "{refused:?}");

    // A backup contains runs and registered models.
    fleet
        .run(["coordinator", "backup", "fleet.backup"])
        .exits(0);
    let restored = |arguments: &[&str]| {
        let mut command = Command::new(bonfire());
        command
            .args(arguments)
            .args(["--data", "restored"])
            .current_dir(fleet.dir.path());
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    restored(&["coordinator", "restore", "fleet.backup"]);
    let again = restored(&["evaluate", "digits@1", &valid, "-o", "json"]);
    let again: serde_json::Value = serde_json::from_str(&again).unwrap();
    assert_eq!(again["metrics"], measured["metrics"]);

    let missing = fleet.dir.path().join("missing.csv");
    std::fs::write(&missing, "p0,p1\n1,2\n").unwrap();
    let refused = fleet
        .run(["predict", "last", missing.to_str().unwrap(), "none.csv"])
        .exits(2);
    assert!(
        refused.stderr.contains("the model needs the column"),
        "{refused:?}"
    );
    assert!(!fleet.dir.path().join("none.csv").exists());
    fleet.nothing_left();
}

#[test]
fn a_language_model_continues_texts() {
    let fleet = Fleet::new();
    let write = |name: &str, text: &str| {
        let path = fleet.dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let texts = write("texts.txt", &"the sun rose\n".repeat(600));
    let text = format!(
        "kind: sweep\nversion: 1\nname: sun\ndata: {{ dataset: {texts}, text: {{ column: text, context: 12 }}, batch: 16 }}\ntask: language_model\n\
         model: {{ kind: transformer, layers: 1, heads: 2, width: 32 }}\noptimizer: {{ kind: adamw, lr: 0.01 }}\ntrain: {{ epochs: 6 }}\n\
         checkpoint: {{ every: 1 epoch, keep: {{ last: 1, best: 1 }} }}\n"
    );
    let spec = spec_file(fleet.dir.path(), "sun.yaml", &text);
    fleet
        .run(["run", spec.to_str().unwrap(), "--quiet"])
        .exits(0);

    let starts = write(
        "starts.csv",
        "id,text\n1,the s\n2,the sun rose the sun rose\n",
    );
    fleet
        .run(["predict", "last", &starts, "next.jsonl", "--bytes", "8"])
        .exits(0);
    let next = std::fs::read_to_string(fleet.dir.path().join("next.jsonl")).unwrap();
    let first = next.lines().next().unwrap();
    assert_eq!(first, r#"{"prediction":"un rose\n"}"#);
    assert_eq!(next.lines().count(), 2);
    let refused = fleet.run(["evaluate", "last", &starts]).exits(2);
    assert!(refused.stderr.contains("bonfire predict"), "{refused:?}");
    fleet.nothing_left();
}

#[test]
fn training_rows_may_also_be_the_validation_rows() {
    let fleet = Fleet::new();
    let (_, rows) = divided(&fleet);
    let text = format!(
        "kind: sweep\nversion: 1\nname: same\ndata: {{ dataset: {rows}, valid: {rows}, label: label }}\ntask: classification\n\
         model: {{ kind: linear }}\ntrain: {{ epochs: 1 }}\n"
    );
    let spec = spec_file(fleet.dir.path(), "same.yaml", &text);
    fleet
        .run(["run", spec.to_str().unwrap(), "--quiet"])
        .exits(0);
    let trial = fleet.run(["trial", "show", "last/0", "-o", "json"]);
    let trial = trial.exits(0).json();
    assert!(trial["value"].is_number(), "{trial}");
    fleet.nothing_left();
}
