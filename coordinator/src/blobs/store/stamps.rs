//! Stamps: random numbers that reveal an outdated copy of a data directory (decision 0032).
//!
//! The leader stores a new stamp in the database of runs, which all coordinators have. Only then
//! does it write the stamp into the marker, the object that names the object store's owner. So a
//! data directory that does not know the marker's stamp is outdated.

use bonfire_records::{DataWrite, FeaturesWrite, NewestRow, RunsError, Write};
use serde_json::{Map, Value, json};

use crate::tracking::runs::Runs;

/// The stamps are stored as the row of a feature view whose name no user can choose.
const VIEW: &str = "/store";
const FIELD: &str = "stamps";
/// Older stamps are remembered because, in a store without conditional writes, a delayed write may
/// put an older stamp back into the marker.
const STAMPS_MAX: usize = 16;

/// The last stamps of this fleet, newest first.
pub(super) async fn read(runs: &Runs) -> Result<Vec<u64>, RunsError> {
    let row = runs
        .read(|db| bonfire_records::features(db, &[VIEW.to_owned()], &[json!(FIELD)], 0.0))
        .await?
        .pop()
        .map(Value::Object)
        .unwrap_or_default();
    Ok(serde_json::from_value(row[VIEW][FIELD].clone()).unwrap_or_default())
}

/// Stores a new stamp. Always keeps `current`, the stamp in the marker, because repeated failures
/// to write the marker would otherwise push it out of the list.
pub(super) async fn add(runs: &Runs, new: u64, current: Option<u64>) -> Result<(), RunsError> {
    let others = read(runs)
        .await?
        .into_iter()
        .filter(|stamp| Some(*stamp) != current);
    let stamps: Vec<u64> = [new]
        .into_iter()
        .chain(current)
        .chain(others)
        .take(STAMPS_MAX)
        .collect();

    let row = NewestRow {
        entity: FIELD.to_owned(),
        since: 0.0,
        expires: None,
        features: Map::from_iter([(FIELD.to_owned(), json!(stamps))]),
    };
    let write = FeaturesWrite {
        view: VIEW.to_owned(),
        version: String::new(),
        rows: vec![row],
        is_end: false,
    };
    runs.write(Write::Data(DataWrite::Features(write)))
        .await
        .map(drop)
}
