//! Sources of datasets, so that they can be updated, and what is known about their imported versions.
//!
//! A source is JSON. Its `states` are the imported versions, newest last, with the results of their checks.

use rusqlite::Connection;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::{RunsError, not_found};
use crate::features::{self, FeaturesWrite};
use crate::read;
use crate::write::WriteResult;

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
    let mut statement =
        connection.prepare_cached("SELECT name, json FROM sources ORDER BY name")?;
    let rows = statement.query_map([], |row| Ok((row.get(0)?, row.get::<_, String>(1)?)))?;
    let mut found = serde_json::Map::new();
    for row in rows {
        let (name, json): (String, String) = row?;
        found.insert(name, serde_json::from_str(&json).unwrap_or_default());
    }
    Ok(found)
}

/// The dataset, the check and the number of rows that failed it, for all checks of the newest versions.
///
/// # Errors
/// Errors of the database.
pub fn failed_checks(connection: &Connection) -> Result<Vec<(String, String, u64)>, RunsError> {
    let sql = "SELECT name, json_extract(checked.value, '$.check'), json_extract(checked.value, '$.failed') \
               FROM sources, json_each(sources.json, '$.states[#-1].checks') AS checked";
    let mut statement = connection.prepare_cached(sql)?;
    let rows = statement.query_map([], |row| {
        let failed: i64 = row.get(2)?;
        Ok((row.get(0)?, row.get(1)?, failed.unsigned_abs()))
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// Changes of data about datasets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum DataWrite {
    /// The source of a dataset.
    Source(String, Value),
    Features(FeaturesWrite),
    /// Deletes the source of a dataset, or a feature view with its newest values.
    Delete(String),
}

pub(crate) fn apply(connection: &Connection, write: &DataWrite) -> Result<WriteResult, RunsError> {
    match write {
        DataWrite::Source(dataset, source) => put(connection, dataset, source),
        DataWrite::Features(write) => features::put(connection, write),
        DataWrite::Delete(name) => {
            connection.execute("DELETE FROM sources WHERE name = ?1", [name])?;
            connection.execute("DELETE FROM features WHERE view = ?1", [name])?;
            Ok(WriteResult::Nothing)
        }
    }
}

fn put(connection: &Connection, dataset: &str, source: &Value) -> Result<WriteResult, RunsError> {
    let sql = "INSERT OR REPLACE INTO sources VALUES (?1, ?2)";
    connection.execute(sql, (dataset, source.to_string()))?;
    Ok(WriteResult::Nothing)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn only_checks_of_the_newest_version_are_returned() {
        let connection = Connection::open_in_memory().unwrap();
        let table = "CREATE TABLE sources (name TEXT PRIMARY KEY, json TEXT)";
        connection.execute_batch(table).unwrap();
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
