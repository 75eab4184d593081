//! Sources of datasets, so that they can be updated, and what is known about their imported
//! versions.
//!
//! A source is JSON. Its `states` are the imported versions, newest last, with the results of their
//! checks.

use rusqlite::{Connection, OptionalExtension};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::{RunsError, not_found};
use crate::features::{self, FeaturesWrite};
use crate::read;
use crate::write::WriteResult;

/// The keys of a source that do not decide what is read.
const NOT_READ: [&str; 6] = [
    "states",
    "key",
    "checks",
    "quarantine_max",
    "unreadable_max",
    "evolve",
];

/// The source of a dataset.
///
/// # Errors
/// [`RunsError::Refused`]: the dataset was created from files, or does not exist.
pub fn source(connection: &Connection, dataset: &str) -> Result<Value, RunsError> {
    let sql = "SELECT json FROM sources WHERE name = ?1";
    let found = read::query_json(connection, sql, [dataset])?;
    found.ok_or_else(|| {
        not_found(format!(
            "dataset {dataset} has no recorded source, so it cannot be updated"
        ))
    })
}

/// The source of a dataset, if it was stored before users had to accept sources, and has read the
/// same ever since.
///
/// # Errors
/// Errors of the database.
pub fn unchanged_source(
    connection: &Connection,
    dataset: &str,
) -> Result<Option<Value>, RunsError> {
    let sql = "SELECT json FROM sources JOIN unchanged_sources USING (name) WHERE name = ?1";
    Ok(read::query_json(connection, sql, [dataset])?)
}

/// The id from the first [`DataWrite::FleetId`].
///
/// # Errors
/// Errors of the database.
pub fn fleet_id(connection: &Connection) -> Result<Option<String>, RunsError> {
    let found = connection.query_row("SELECT id FROM fleet", [], |row| row.get(0));
    Ok(found.optional()?)
}

/// Whether the source of a dataset is a feature view.
pub fn is_view(source: &Value) -> bool {
    source["view"].is_object()
}

/// All feature views, with their names as keys.
///
/// # Errors
/// Errors of the database.
pub fn feature_views(connection: &Connection) -> Result<Value, RunsError> {
    let mut views = sources(connection)?;
    views.retain(|_, source| source.get("view").is_some());
    Ok(Value::Object(views))
}

/// All sources and feature views, by name.
///
/// # Errors
/// Errors of the database.
pub fn sources(connection: &Connection) -> Result<serde_json::Map<String, Value>, RunsError> {
    let sql = "SELECT name, json FROM sources ORDER BY name";
    let sources: Vec<(String, Value)> = read::query_all(connection, sql, [], |row| {
        let (name, json): (String, String) = row.try_into()?;
        Ok((name, serde_json::from_str(&json).unwrap_or_default()))
    })?;
    Ok(sources.into_iter().collect())
}

/// The dataset, the check and the number of rows that failed it, for all checks of the newest
/// versions.
///
/// # Errors
/// Errors of the database.
pub fn failed_checks(connection: &Connection) -> Result<Vec<(String, String, u64)>, RunsError> {
    let sql = "SELECT name, json_extract(checked.value, '$.check'), json_extract(checked.value, '$.failed') \
               FROM sources, json_each(sources.json, '$.states[#-1].checks') AS checked";
    let rows = read::query_all(connection, sql, [], |row| {
        let failed: i64 = row.get(2)?;
        Ok((row.get(0)?, row.get(1)?, failed.unsigned_abs()))
    })?;
    Ok(rows)
}

/// Changes of data about datasets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum DataWrite {
    /// The source of a dataset.
    Source(String, Value),
    Features(FeaturesWrite),
    /// Deletes the source of a dataset, or a feature view with its newest values.
    Delete(String),
    /// Gives the fleet an id, unless it has one.
    FleetId(String),
}

pub(crate) fn apply(connection: &Connection, write: &DataWrite) -> Result<WriteResult, RunsError> {
    match write {
        DataWrite::Source(dataset, source) => put(connection, dataset, source),
        DataWrite::Features(write) => features::put(connection, write),
        DataWrite::Delete(name) => {
            connection.execute("DELETE FROM sources WHERE name = ?1", [name])?;
            connection.execute("DELETE FROM features WHERE view = ?1", [name])?;
            mark_changed(connection, name)?;
            Ok(WriteResult::Nothing)
        }
        DataWrite::FleetId(id) => {
            let sql = "INSERT INTO fleet SELECT ?1 WHERE NOT EXISTS (SELECT 1 FROM fleet)";
            connection.execute(sql, [id])?;
            Ok(WriteResult::Nothing)
        }
    }
}

fn put(connection: &Connection, dataset: &str, source: &Value) -> Result<WriteResult, RunsError> {
    let unchanged = unchanged_source(connection, dataset)?;
    if unchanged.is_none_or(|old| what_is_read(old) != what_is_read(source.clone())) {
        mark_changed(connection, dataset)?;
    }
    let sql = "INSERT OR REPLACE INTO sources VALUES (?1, ?2)";
    connection.execute(sql, (dataset, source.to_string()))?;
    Ok(WriteResult::Nothing)
}

fn what_is_read(mut source: Value) -> Value {
    if let Some(settings) = source.as_object_mut() {
        settings.retain(|key, _| !NOT_READ.contains(&key.as_str()));
    }
    source
}

fn mark_changed(connection: &Connection, dataset: &str) -> Result<(), RunsError> {
    connection.execute("DELETE FROM unchanged_sources WHERE name = ?1", [dataset])?;
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn the_first_id_of_a_fleet_stays() {
        let dir = tempfile::tempdir().unwrap();
        let connection = crate::open(&dir.path().join("runs.db")).unwrap();
        assert_eq!(fleet_id(&connection).unwrap(), None);
        for id in ["first", "second"] {
            apply(&connection, &DataWrite::FleetId(id.to_owned())).unwrap();
        }
        assert_eq!(fleet_id(&connection).unwrap().unwrap(), "first");
    }

    #[test]
    fn only_checks_of_the_newest_version_are_returned() {
        let dir = tempfile::tempdir().unwrap();
        let connection = crate::open(&dir.path().join("runs.db")).unwrap();
        let state = |failed: u64| json!({ "checks": [{ "check": "x > 0", "failed": failed }] });
        let source = json!({ "url": "a", "states": [state(3), state(1)] });
        put(&connection, "rows", &source).unwrap();
        put(&connection, "view", &json!({ "view": {} })).unwrap();
        let found = failed_checks(&connection).unwrap();
        assert_eq!(found, [("rows".to_owned(), "x > 0".to_owned(), 1)]);
        let views = feature_views(&connection).unwrap();
        assert_eq!(views, json!({ "view": { "view": {} } }));
    }
}
