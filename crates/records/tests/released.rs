//! Reads the databases in `tests/released`, which released versions wrote.
#![allow(clippy::unwrap_used)]

use bonfire_records::{deployment, file, fleet_id, model, open, run, source};

#[test]
fn a_released_database_has_its_runs_models_and_deployments() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("runs.db");
    std::fs::write(&path, include_bytes!("../../../tests/released/runs-3.db")).unwrap();
    let db = open(&path).unwrap();
    let id = "907aaa7d55cc76b5d5c826ab39810b14";
    let found = run(&db, id).unwrap();
    assert_eq!(found.info.status, "FINISHED");
    assert_eq!(found.data.metrics[0].value, 1.0 / 6.0);
    let notes = file(&db, &format!("5/{id}/artifacts/notes/readme.txt")).unwrap();
    assert_eq!((&notes.0[..8], notes.1), ("f0531912", 15));
    let flowers = model(&db, "flowers").unwrap();
    assert_eq!(flowers.aliases[0].version, "1");
    assert_eq!(flowers.latest_versions[0].run_id, "second-pvy-0");
    let garden = deployment(&db, "garden").unwrap();
    assert_eq!(garden.version(&db).unwrap(), Some(1));
}

#[test]
fn a_database_of_format_6_also_has_its_sources_and_its_fleet() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("runs.db");
    std::fs::write(&path, include_bytes!("../../../tests/released/runs-6.db")).unwrap();
    let db = open(&path).unwrap();
    let found = run(&db, "72418cb8da8a1b381fcf3ffb3919c4e0").unwrap();
    assert_eq!(found.data.metrics[0].value, 1.0 / 6.0);
    let sales = model(&db, "sales").unwrap();
    assert_eq!(sales.latest_versions[0].run_id, "sales-7hx-0");
    let garden = deployment(&db, "garden").unwrap();
    assert_eq!(garden.version(&db).unwrap(), Some(1));
    let orders = source(&db, "orders").unwrap();
    assert_eq!(orders["checks"][1]["otherwise"], "quarantine");
    let fleet = fleet_id(&db).unwrap();
    assert_eq!(fleet.unwrap(), "7a750284fd3091186a32fd6ab70e96ee");
}
