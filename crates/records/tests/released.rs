//! Reads the database in `tests/released`, which a released version wrote.
#![allow(clippy::unwrap_used)]

use bonfire_records::{deployment, file, model, open, run};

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
