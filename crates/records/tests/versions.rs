//! Changes of model versions that concern other versions, rollouts and deployments.
#![allow(clippy::unwrap_used)]

use bonfire_records::*;
use rusqlite::Connection;
use serde_json::{Value, json};

fn change(db: &Connection, write: ModelWrite) -> Result<WriteResult, String> {
    let result = Write::Model(write).apply(db);
    result.map_err(|error| error.to_string())
}

/// A database with three versions of the model `digits`. The alias `live` points to the first one.
fn database() -> (tempfile::TempDir, Connection) {
    let dir = tempfile::tempdir().unwrap();
    let db = open(&dir.path().join("runs.db")).unwrap();
    let create = ModelWrite::Create {
        name: "digits".into(),
        description: String::new(),
        tags: vec![],
        time: 1,
    };
    change(&db, create).unwrap();

    for source in ["x", "y", "z"] {
        let version = ModelWrite::CreateVersion {
            name: "digits".into(),
            source: source.into(),
            run: String::new(),
            description: String::new(),
            tags: vec![],
            time: 1,
        };
        change(&db, version).unwrap();
    }

    let alias = ModelWrite::Alias {
        name: "digits".into(),
        alias: "live".into(),
        version: Some(1),
        expected: None,
        time: 1,
        user: String::new(),
    };
    change(&db, alias).unwrap();
    (dir, db)
}

#[test]
fn other_versions_in_the_stage_are_archived_on_request() {
    let (_dir, db) = database();
    let set_stage = |version: i64, stage: &str, archives_others: bool| {
        let write = ModelWrite::StageVersion {
            name: "digits".into(),
            version,
            stage: stage.into(),
            archives_others,
            time: 2,
        };
        change(&db, write)
    };
    set_stage(1, "production", false).unwrap();
    set_stage(2, "Staging", false).unwrap();
    set_stage(3, "Production", true).unwrap();
    let stage = |version| Version::open(&db, "digits", version).unwrap().current_stage;
    assert_eq!([1, 2, 3].map(stage), ["Archived", "Staging", "Production"]);
    set_stage(1, "None", true).unwrap();
    set_stage(2, "None", true).unwrap();
    assert_eq!([1, 2, 3].map(stage), ["None", "None", "Production"]);
}

fn start_rollout(
    db: &Connection,
    steps: &[u8],
    shadow: bool,
    step_time_ms: Option<i64>,
) -> Result<WriteResult, RunsError> {
    let start = RolloutWrite::Start {
        model: "digits".into(),
        alias: "live".into(),
        version: 2,
        steps: steps.to_vec(),
        shadow,
        differ: 0.1,
        step_time_ms,
        time: 2,
        user: String::new(),
    };
    Write::Rollout(start).apply(db)
}

/// Reports counts as a server does, and returns the rollout.
fn report(db: &Connection, time: i64, counts: Value) -> Rollout {
    let count = json!({ "model": "digits", "version": 2, "counts": counts, "time": time });
    let write = serde_json::from_value(json!({ "Count": count })).unwrap();
    Write::Rollout(write).apply(db).unwrap();
    rollout(db, "digits").unwrap()
}

fn act(db: &Connection, action: &str, time: i64) -> Rollout {
    let write = RolloutWrite::Act {
        model: "digits".into(),
        action: action.into(),
        time,
        user: String::new(),
    };
    Write::Rollout(write).apply(db).unwrap();
    rollout(db, "digits").unwrap()
}

#[test]
fn timed_steps_end_without_proof_and_say_so() {
    let (_dir, db) = database();
    assert!(start_rollout(&db, &[50, 100], false, Some(0)).is_err());
    start_rollout(&db, &[50, 100], false, Some(1_000)).unwrap();
    // The time starts with the first report.
    assert!(rollout(&db, "digits").unwrap().is_report_due(3));
    let found = report(&db, 5_000, json!({}));
    assert_eq!((found.step, found.step_ends_ms), (0, Some(6_000)));
    assert!(!found.is_report_due(5_999) && found.is_report_due(6_000));
    assert_eq!(report(&db, 5_999, json!({ "requests": 100 })).step, 0);
    let found = report(&db, 6_500, json!({}));
    assert_eq!((found.share(), found.step_ends_ms), (100, Some(7_500)));
    let what = &found.events[1].what;
    assert!(what.contains("100; not proven: errors)"), "{what}");
    let found = report(&db, 7_500, json!({}));
    assert_eq!(found.state.name(), "promoted");
    assert!(!found.is_report_due(9_000));
    assert_eq!(
        found.checks().map(|check| check.proven),
        [false, true, true]
    );
    assert_eq!(
        Version::by_alias(&db, "digits", "live").unwrap().version,
        "2"
    );
}

#[test]
fn time_does_not_promote_a_version_that_looks_worse() {
    for problem in ["new_failed", "differed"] {
        let (_dir, db) = database();
        start_rollout(&db, &[100], false, Some(1_000)).unwrap();
        report(&db, 10, json!({ "requests": 3, problem: 1 }));
        let found = report(&db, 9_000, json!({}));
        assert_eq!(found.state.name(), "running");
        assert!(found.is_extended(9_000) && !found.is_report_due(9_000));
        let found = report(&db, 9_001, json!({ "requests": 60 }));
        assert_eq!(found.state.name(), "promoted");
    }
}

#[test]
fn time_ends_neither_a_pause_nor_a_shadow() {
    let (_dir, db) = database();
    start_rollout(&db, &[50, 100], true, Some(1_000)).unwrap();
    report(&db, 10, json!({}));
    assert!(!act(&db, "pause", 20).is_report_due(5_000));
    act(&db, "resume", 5_000);
    assert_eq!(report(&db, 5_000, json!({})).step, 0);
    assert_eq!(report(&db, 6_000, json!({})).step, 1);
    let found = report(&db, 99_000, json!({}));
    assert!(found.state.name() == "running" && !found.is_report_due(999_000));
}

#[test]
fn the_reason_of_a_rollback_has_the_error_and_a_short_example() {
    let (_dir, db) = database();
    start_rollout(&db, &[100], false, None).unwrap();
    let example = json!({ "error": "no column y", "row": "é".repeat(10_000) });
    report(
        &db,
        3,
        json!({ "requests": 1, "new_failed": 1, "example": example }),
    );
    let found = report(&db, 4, json!({ "requests": 20, "new_failed": 20 }));
    assert_eq!(found.state.name(), "rolled back");
    let what = &found.events[1].what;
    assert!(what.contains("no column y. Example row: éé"), "{what}");
    assert!(what.chars().count() < 1_000, "{what}");
}

#[test]
fn a_rollout_that_was_stored_without_a_step_time_goes_on() {
    let (_dir, db) = database();
    let counts = json!({
        "requests": 7, "new_failed": 0, "old_failed": 0, "new_slower": 0, "old_slower": 0, "differed": 0,
    });
    let stored = json!({
        "model": "digits", "alias": "live", "version": 2, "before": 1, "steps": [5, 100], "step": 1, "shadow": false,
        "differ": 0.1, "state": "running", "all": counts, "now": counts, "missing": 800, "events": [],
    });
    let sql = "INSERT INTO rollouts VALUES ('digits', ?1)";
    db.execute(sql, [stored.to_string()]).unwrap();
    let found = report(&db, i64::MAX, json!({}));
    assert!(found.state.name() == "running" && !found.is_report_due(i64::MAX));
    let found = report(&db, 9, json!({ "requests": 2_000 }));
    assert_eq!(
        (found.state.name(), found.all.requests),
        ("promoted", 2_007)
    );
}

#[test]
fn a_rollout_ends_when_its_version_is_deleted() {
    let (_dir, db) = database();
    start_rollout(&db, &[100], false, None).unwrap();
    for (version, expected) in [(3, "running"), (2, "aborted")] {
        let delete = ModelWrite::DeleteVersion {
            name: "digits".into(),
            version,
            time: 3,
        };
        change(&db, delete).unwrap();
        let found = rollout(&db, "digits").unwrap();
        assert_eq!(found.state.name(), expected);
        assert_eq!(found.is_open(), expected == "running");
    }
}

fn deployment_of(model: &str) -> Deployment {
    Deployment {
        name: "web".into(),
        model: model.into(),
        spec: Value::Null.into(),
        last_alerts_ms: Default::default(),
        alert_interval_ms: 1_000,
        retrain: None,
        retraining: String::new(),
        retrainings: Vec::new(),
        revision: 0,
    }
}

#[test]
fn a_deployed_model_keeps_its_name() {
    let (_dir, db) = database();
    let rename = || ModelWrite::Rename {
        name: "digits".into(),
        new: "numbers".into(),
        time: 2,
    };
    let write = |write| Write::Serving(write).apply(&db).unwrap();
    write(ServingWrite::Put(Box::new(deployment_of("digits"))));
    let refused = change(&db, rename()).unwrap_err();
    assert!(refused.contains("the deployment web"), "{refused}");
    write(ServingWrite::Delete("web".into()));
    change(&db, rename()).unwrap();
}

#[test]
fn a_deployed_version_cannot_be_deleted() {
    let (_dir, db) = database();
    let delete = |version| {
        let delete = ModelWrite::DeleteVersion {
            name: "digits".into(),
            version,
            time: 2,
        };
        change(&db, delete)
    };
    for (model, deployed) in [("digits@2", 2), ("digits@live", 1)] {
        let mut deployment = deployment_of("digits");
        deployment.spec = json!({ "model": model }).into();
        assert_eq!(deployment.version(&db).unwrap(), Some(deployed));
        let put = ServingWrite::Put(Box::new(deployment));
        Write::Serving(put).apply(&db).unwrap();
        let refused = delete(deployed).unwrap_err();
        assert!(refused.contains("the deployment web"), "{refused}");
    }
    delete(3).unwrap();
}

#[test]
fn an_alert_is_not_repeated_shortly_after() {
    let (_dir, db) = database();
    let alert = |kind: &str, time| {
        let write = ServingWrite::Alert {
            deployment: "web".to_owned(),
            kind: kind.to_owned(),
            time,
        };
        Write::Serving(write).apply(&db).unwrap() != WriteResult::Nothing
    };
    let deployment = deployment_of("digits");
    let interval = deployment.alert_interval_ms;
    let put = ServingWrite::Put(Box::new(deployment));
    Write::Serving(put).apply(&db).unwrap();
    let times = [interval, interval, 2 * interval - 1, 2 * interval];
    let alerts = times.map(|time| alert("drift", time));
    assert_eq!(alerts, [true, false, false, true]);
    let alerts = [2 * interval, 2 * interval + 1].map(|time| alert("quality", time));
    assert_eq!(alerts, [true, false]);
}
