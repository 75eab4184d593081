//! Changes of model versions that concern other versions, rollouts and deployments.
#![allow(clippy::unwrap_used)]

use bonfire_records::*;
use rusqlite::Connection;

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

#[test]
fn a_rollout_ends_when_its_version_is_deleted() {
    let (_dir, db) = database();
    let start = RolloutWrite::Start {
        model: "digits".into(),
        alias: "live".into(),
        version: 2,
        steps: vec![100],
        shadow: false,
        differ: 0.1,
        time: 2,
        user: String::new(),
    };
    Write::Rollout(start).apply(&db).unwrap();
    for (version, expected) in [(3, "running"), (2, "aborted")] {
        let delete = ModelWrite::DeleteVersion {
            name: "digits".into(),
            version,
            time: 3,
        };
        change(&db, delete).unwrap();
        let found = rollout(&db, "digits").unwrap();
        assert_eq!(found.state, expected);
        assert_eq!(found.is_open(), expected == "running");
    }
}

fn deployment_of(model: &str) -> Deployment {
    Deployment {
        name: "web".into(),
        model: model.into(),
        spec: serde_json::Value::Null,
        sweep: String::new(),
        last_alerts_ms: Default::default(),
        alert_interval_ms: 1_000,
        retrain: None,
        retraining: String::new(),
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
    write(ServingWrite::Put(deployment_of("digits")));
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
        deployment.spec = serde_json::json!({ "model": model });
        assert_eq!(deployment.version(&db).unwrap(), Some(deployed));
        let put = ServingWrite::Put(deployment);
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
    let put = ServingWrite::Put(deployment);
    Write::Serving(put).apply(&db).unwrap();
    let times = [interval, interval, 2 * interval - 1, 2 * interval];
    let alerts = times.map(|time| alert("drift", time));
    assert_eq!(alerts, [true, false, false, true]);
    let alerts = [2 * interval, 2 * interval + 1].map(|time| alert("quality", time));
    assert_eq!(alerts, [true, false]);
}
