//! Logged models, the lists of the web interface, the limits of searches, and the removal of what
//! was deleted.
#![allow(clippy::unwrap_used)]

use bonfire_records::*;
use rusqlite::Connection;
use serde_json::{Value, json};

struct Database {
    _dir: tempfile::TempDir,
    db: Connection,
}

impl Database {
    fn new() -> Database {
        let dir = tempfile::tempdir().unwrap();
        let db = open(&dir.path().join("runs.db")).unwrap();
        Database { _dir: dir, db }
    }

    /// Applies a change in the form that it has in the log.
    #[track_caller]
    fn write(&self, write: Value) {
        let write: Write = serde_json::from_value(write).unwrap();
        let write: Write = serde_json::from_value(json!(write)).unwrap();
        write.apply(&self.db).unwrap();
    }

    fn run(&self, id: &str, experiment: i64, tags: Value) {
        self.write(json!({ "CreateRun": { "id": id, "experiment": experiment, "name": id, "user": "", "started": 1, "tags": tags } }));
    }

    fn log(&self, run: &str, metrics: Value, parameters: Value) {
        self.write(json!({ "Log": { "run": run, "metrics": metrics, "parameters": parameters, "tags": [] } }));
    }

    fn model(&self, id: &str, experiment: i64) {
        self.write(json!({ "CreateLoggedModel": { "id": id, "experiment": experiment, "name": id, "parameters": [], "tags": [], "time": 1 } }));
    }

    fn file(&self, path: &str) {
        self.write(json!({ "File": { "path": path, "content": [path, 10], "time": 1 } }));
    }

    fn models(&self, search: &Search) -> String {
        let found = logged_models(&self.db, &[0], search).unwrap().entries;
        let names = found
            .iter()
            .map(|model| model.info["name"].as_str().unwrap());
        names.collect::<Vec<_>>().join(" ")
    }
}

fn search(filter: &str, order: &[&str]) -> Search {
    Search {
        filter: filter.to_owned(),
        order: order.iter().map(|text| (*text).to_owned()).collect(),
        ..Search::default()
    }
}

fn dataset(name: &str, digest: Option<&str>) -> DatasetFilter {
    let name = name.to_owned();
    let digest = digest.map(str::to_owned);
    DatasetFilter { name, digest }
}

#[test]
fn models_are_found_and_sorted_by_their_latest_value_on_a_dataset() {
    let base = Database::new();
    base.run("r", 0, json!([]));
    for id in ["a", "b", "c"] {
        base.model(id, 0);
    }

    for (model, step, dataset, value) in [
        ("a", 1, "train", 0.99),
        ("a", 2, "test", 0.6),
        ("b", 1, "train", 0.8),
        ("b", 2, "test", 0.7),
        ("unknown", 3, "test", 0.1),
    ] {
        let metric = json!({ "key": "acc", "value": value, "timestamp": 1, "step": step,
                             "model_id": model, "dataset_name": dataset, "dataset_digest": "1" });
        base.log("r", json!([metric]), json!([]));
    }

    let metrics = &logged_model(&base.db, "a").unwrap().data["metrics"];
    let expected = json!({ "key": "acc", "value": 0.6, "timestamp": 1, "step": 2, "model_id": "a",
                           "dataset_name": "test", "dataset_digest": "1", "run_id": "r" });
    assert_eq!(metrics[1], expected);
    assert_eq!(base.models(&search("metrics.acc > 0.65", &[])), "b");
    let mut sorted = search("", &["metrics.acc DESC"]);
    assert_eq!(base.models(&sorted), "b a c");
    sorted.order_datasets = vec![Some(dataset("train", None))];
    assert_eq!(base.models(&sorted), "a b c");

    for (filter, digest, expected) in [
        ("metrics.acc > 0.9", None, "a"),
        ("", Some("1"), "a b"),
        ("", Some("2"), ""),
    ] {
        let mut search = search(filter, &[]);
        search.datasets = vec![dataset("train", digest), dataset("other", None)];
        assert_eq!(base.models(&search), expected, "{filter} {digest:?}");
    }

    base.write(json!({ "Logged": { "Delete": { "id": "b", "time": 2 } } }));
    assert_eq!(base.models(&Search::default()), "a c");
    assert!(logged_model(&base.db, "b").is_err());
}

#[test]
fn searches_work_up_to_their_limits_and_are_refused_beyond() {
    let base = Database::new();
    base.run("r", 0, json!([]));
    let conditions = |n| search(&vec!["metrics.a != 1"; n].join(" and "), &[]);
    let values = |n| search(&format!("run_id IN ({})", vec!["'a'"; n].join(",")), &[]);
    let pattern = |n| search(&format!("run_name LIKE '{}'", "a".repeat(n)), &[]);
    let orders = |n| search("", &vec!["metrics.a"; n]);
    let cases: [(&dyn Fn(usize) -> Search, usize); 4] = [
        (&conditions, 500),
        (&values, 31_999), // the experiment is a value, too
        (&pattern, 50_000),
        (&orders, 100),
    ];
    for (search, max) in cases {
        runs(&base.db, &[0], &search(max)).unwrap();
        let refused = runs(&base.db, &[0], &search(max + 1)).unwrap_err();
        assert!(matches!(refused, RunsError::Refused(_)), "{max}");
        assert!(refused.to_string().contains("at most"), "{refused}");
    }
    assert_eq!(base.models(&conditions(500)), "");
}

#[test]
fn lists_count_runs_group_children_and_compare_parameters_as_numbers() {
    let base = Database::new();
    for (id, parent, lr) in [
        ("a", "gone", "0.5"),
        ("b", "a", "1e-3"),
        ("c", "a", "10"),
        ("d", "d", "9"),
        ("e", "", "3 steps"),
    ] {
        base.run(
            id,
            0,
            json!([{ "key": "mlflow.parentRunId", "value": parent }]),
        );
        base.log(id, json!([]), json!([{ "key": "lr", "value": lr }]));
    }

    let list = |hides_children, search: &Search| {
        let found = run_list(&base.db, Some(0), hides_children, search, 0).unwrap();
        let row = |row: &RunRow| format!("{}{}", row.run.info.run_id, row.children);
        let rows: Vec<String> = found.runs.iter().map(row).collect();
        format!("{}: {}", found.total, rows.join(" "))
    };
    assert_eq!(list(true, &Search::default()), "3: a2 d0 e0");
    assert_eq!(list(false, &search("params.lr > 0.01", &[])), "3: a2 c0 d0");
    assert_eq!(list(false, &search("params.lr = '10'", &[])), "1: c0");
    let mut sorted = search("", &["params.lr"]);
    assert_eq!(list(false, &sorted), "5: b0 a2 d0 c0 e0");
    sorted.limit = Some(2);

    sorted.page = "2".to_owned();
    assert_eq!(list(false, &sorted), "5: d0 c0");
    assert!(runs(&base.db, &[0], &search("params.lr > 0.01", &[])).is_err());
    assert_eq!(keys(&base.db, 0).unwrap().params, ["lr"]);
    let counted = &experiment_rows(&base.db).unwrap()[0];
    assert_eq!((counted.runs, counted.running, counted.failed), (5, 5, 0));
}

#[test]
fn only_old_garbage_that_nothing_needs_is_removed() {
    let base = Database::new();
    base.write(
        json!({ "CreateExperiment": { "name": "old", "tags": [{ "key": "a" }], "time": 1 } }),
    );
    for (id, experiment) in [
        ("active", 0),
        ("old", 0),
        ("new", 0),
        ("used", 0),
        ("inside", 1),
    ] {
        base.run(id, experiment, json!([]));
        let metric = json!({ "key": "a", "value": 1, "timestamp": 1, "step": 0 });
        base.log(id, json!([metric]), json!([{ "key": "lr" }]));
        base.file(&format!("{experiment}/{id}/artifacts/model/weights"));
    }

    base.run(
        "trial",
        0,
        json!([{ "key": "bonfire.sweep", "value": "s" }]),
    );

    for (id, experiment) in [("m-old", 0), ("m-used", 0), ("m-inside", 1)] {
        base.model(id, experiment);
        base.file(&format!("{experiment}/models/{id}/artifacts/weights"));
    }

    base.write(
        json!({ "Model": { "Create": { "name": "m", "description": "", "tags": [], "time": 1 } } }),
    );
    for source in ["runs:/used/model", "models:/m-used"] {
        base.write(json!({ "Model": { "CreateVersion": { "name": "m", "source": source, "run": "", "description": "", "tags": [], "time": 1 } } }));
    }

    for (id, time) in [("old", 5), ("new", 50), ("used", 5), ("trial", 5)] {
        base.write(json!({ "StageRun": { "id": id, "is_deleted": true, "time": time } }));
    }

    for id in ["m-old", "m-used"] {
        base.write(json!({ "Logged": { "Delete": { "id": id, "time": 5 } } }));
    }

    base.write(json!({ "StageExperiment": { "id": 1, "is_deleted": true, "time": 5 } }));
    let found = garbage(&base.db, 10, &["s".to_owned()]).unwrap();
    let expected = json!({ "runs": ["old", "inside"], "models": ["m-inside", "m-old"], "experiments": ["1"],
                           "bytes": 40, "kept": ["used", "trial", "m-used"] });
    assert_eq!(json!(found), expected);
    base.write(json!({ "RemoveGarbage": { "before": 10, "sweeps": ["s"] } }));
    let exists =
        ["active", "old", "new", "used", "inside", "trial"].map(|id| run(&base.db, id).is_ok());
    assert_eq!(exists, [true, false, true, true, false, true]);
    assert!(experiment(&base.db, 1).is_err());
    assert_eq!(digests(&base.db).unwrap().len(), 4);
    let location = Version::open(&base.db, "m", 2).unwrap().location(&base.db);
    assert_eq!(files_in(&base.db, &location.unwrap()).unwrap().len(), 1);
}
