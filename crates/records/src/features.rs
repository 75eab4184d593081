//! The newest features of each entity, for lookups while a model is served.

use bonfire_spec::meaning::canonical;
use rusqlite::Connection;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::error::RunsError;
use crate::read;
use crate::write::WriteResult;

/// Some rows of a feature view.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FeaturesWrite {
    /// Empty in a request, whose path has it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub view: String,
    /// Identifies the view's definition and the version of its dataset.
    pub version: String,
    pub rows: Vec<NewestRow>,
    /// Whether these are the last rows of the version. Then the rows of other versions are deleted.
    #[serde(default)]
    pub is_end: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewestRow {
    pub entity: String,
    /// Time in seconds since 1970 from which the row replaces earlier ones of the entity.
    #[serde(default)]
    pub since: f64,
    /// Time in seconds since 1970 after which the values are too old.
    #[serde(default)]
    pub expires: Option<f64>,
    pub features: Map<String, Value>,
}

/// The features of each entity in each view; null if they are unknown or too old.
///
/// - `entities`: texts or numbers. If the view has the other of these types, they match as in a
///   join: `7` and `"007"` are the same.
/// - `now`: seconds since 1970.
///
/// # Errors
/// Errors of the database.
pub fn features(
    connection: &Connection,
    views: &[String],
    entities: &[Value],
    now: f64,
) -> Result<Vec<Map<String, Value>>, RunsError> {
    let mut rows = vec![Map::new(); entities.len()];
    let sql = "SELECT CASE WHEN coalesce(expires, ?3) >= ?3 THEN json ELSE '' END FROM features \
               WHERE view = ?1 AND entity = ?2 AND since <= ?3 ORDER BY since DESC LIMIT 1";
    for view in views {
        let nulls = null_features(connection, view)?;
        let is_numeric = has_numeric_entity(connection, view)?;
        for (row, entity) in rows.iter_mut().zip(entities) {
            let entity = stored_entity(connection, view, entity, is_numeric)?;
            let features = read::query_json(connection, sql, (view, entity, now))?;
            row.insert(view.clone(), features.unwrap_or_else(|| nulls.clone()));
        }
    }
    Ok(rows)
}

fn has_numeric_entity(connection: &Connection, view: &str) -> Result<bool, RunsError> {
    let sql = "SELECT json FROM sources WHERE name = ?1";
    let source: Value = read::query_json(connection, sql, [view])?.unwrap_or_default();
    let sql = "SELECT json FROM features WHERE view = ?1 LIMIT 1";
    let any: Value = read::query_json(connection, sql, [view])?.unwrap_or_default();
    let column = source["view"]["entity"].as_str().unwrap_or_default();
    Ok(any[column].is_number())
}

/// The text under which a view stores an entity.
///
/// - `is_numeric`: whether the entities of the view are numbers.
fn stored_entity(
    connection: &Connection,
    view: &str,
    entity: &Value,
    is_numeric: bool,
) -> Result<String, RunsError> {
    // Whole numbers without a decimal point, as in the views.
    let whole = |x: f64| (x.fract() == 0.0 && x.abs() < 9e15).then(|| (x as i64).to_string());
    let number = match entity {
        Value::String(text) => {
            let number = text.trim().parse().ok().filter(|_| is_numeric);
            if let Some(number) = number.and_then(whole) {
                return Ok(number);
            }
            // Earlier versions stored texts as they were written.
            let sql = "SELECT coalesce((SELECT entity FROM features WHERE view = ?1 AND entity = ?2), ?3)";
            let mut statement = connection.prepare_cached(sql)?;
            return Ok(statement.query_row((view, text, canonical(text)), |row| row.get(0))?);
        }
        other => other.as_f64().and_then(whole),
    };
    let Some(number) = number else {
        return Ok(entity.to_string());
    };
    if is_numeric {
        return Ok(number);
    }
    let sql = "SELECT coalesce((SELECT entity FROM features WHERE view = ?1 AND entity = ?2), \
               (SELECT entity FROM features INDEXED BY features_with_zeros \
                WHERE view = ?1 AND ltrim(entity, '0') = ltrim(?2, '0') AND substr(entity, 1, 1) = '0'), ?2)";
    let mut statement = connection.prepare_cached(sql)?;
    Ok(statement.query_row((view, number), |row| row.get(0))?)
}

/// All features of a view, each with the value null.
fn null_features(connection: &Connection, view: &str) -> Result<Value, RunsError> {
    let sql = "SELECT json FROM features WHERE view = ?1 LIMIT 1";
    let any: Option<Map<String, Value>> = read::query_json(connection, sql, [view])?;
    let names = any.into_iter().flatten();
    Ok(names.map(|(name, _)| (name, Value::Null)).collect())
}

pub(crate) fn put(
    connection: &Connection,
    write: &FeaturesWrite,
) -> Result<WriteResult, RunsError> {
    let sql = "INSERT OR REPLACE INTO features VALUES (?1, ?2, ?3, ?4, ?5, ?6)";
    let mut statement = connection.prepare_cached(sql)?;
    let view = &write.view;
    let version = &write.version;
    for row in &write.rows {
        let json = Value::Object(row.features.clone()).to_string();
        statement.execute((view, &row.entity, row.since, version, row.expires, json))?;
    }
    if write.is_end {
        let sql = "DELETE FROM features WHERE view = ?1 AND version <> ?2";
        connection.execute(sql, (view, version))?;
    }
    Ok(WriteResult::Nothing)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    /// A database that an earlier release has written, with these rows in the view `v`.
    fn migrated(rows: &str) -> Connection {
        let connection = Connection::open_in_memory().unwrap();
        let sources = r#"CREATE TABLE sources (name TEXT PRIMARY KEY, json TEXT);
                         INSERT INTO sources VALUES ('v', '{"view": {"entity": "id"}}')"#;
        let old = include_str!("schema-3.sql");
        let new = include_str!("schema-4.sql");
        for sql in [sources, old, rows, new] {
            connection.execute_batch(sql).unwrap();
        }
        connection
    }

    fn publish(connection: &Connection, version: &str, rows: Value, is_end: bool) {
        let write = json!({ "view": "v", "version": version, "rows": rows, "is_end": is_end });
        put(connection, &serde_json::from_value(write).unwrap()).unwrap();
    }

    /// The feature `x` of an entity.
    fn x(connection: &Connection, entity: Value, now: f64) -> Value {
        let found = features(connection, &["v".to_owned()], &[entity], now).unwrap();
        found[0]["v"]["x"].clone()
    }

    #[test]
    fn later_rows_count_from_their_time_on() {
        let connection = migrated("");
        let row = |since: i32| json!({ "entity": "1", "since": since, "expires": since + 5, "features": { "x": since } });
        publish(&connection, "a", json!([row(10), row(20)]), true);
        let found = [9.0, 10.0, 16.0, 20.0].map(|now| x(&connection, json!(1), now));
        assert_eq!(json!(found), json!([null, 10, null, 20]));
    }

    #[test]
    fn numbers_and_texts_name_the_same_entity() {
        let numbers =
            migrated(r#"INSERT INTO features VALUES ('v', '7', 'a', NULL, '{"id": 7, "x": 1}')"#);
        let entities = [json!(7), json!(7.0), json!("7"), json!("007"), json!(70)];
        let found = entities.clone().map(|entity| x(&numbers, entity, 5.0));
        assert_eq!(json!(found), json!([1, 1, 1, 1, null]));
        let texts = migrated(
            r#"INSERT INTO features VALUES ('v', '007', 'a', NULL, '{"id": "007", "x": 1}')"#,
        );
        let found = entities.map(|entity| x(&texts, entity, 5.0));
        assert_eq!(json!(found), json!([1, 1, null, 1, null]));
    }

    #[test]
    fn rows_of_the_newest_version_replace_older_ones() {
        let connection = migrated("");
        let write = |version, rows, is_end| publish(&connection, version, rows, is_end);
        let look_up = |now: f64| {
            let entities = [json!("1"), json!("2")];
            let found = features(&connection, &["v".to_owned()], &entities, now).unwrap();
            json!(found)
        };
        let row = |entity: &str, x: i32| json!({ "entity": entity, "expires": 10, "features": { "x": x } });
        write("a", json!([row("1", 1), row("2", 2)]), true);
        write("b", json!([row("2", 3)]), false);
        assert_eq!(
            look_up(5.0),
            json!([{ "v": { "x": 1 } }, { "v": { "x": 3 } }])
        );
        write("b", json!([]), true);
        assert_eq!(
            look_up(5.0),
            json!([{ "v": { "x": null } }, { "v": { "x": 3 } }])
        );
        assert_eq!(
            look_up(11.0),
            json!([{ "v": { "x": null } }, { "v": { "x": null } }])
        );
    }
}
