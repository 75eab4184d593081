//! Models that runs have logged with `log_model` or `autolog`, before they are registered.

use rusqlite::Connection;
use rusqlite::types::ToSql;
use serde::Serialize;
use serde_json::{Value, json};

use crate::check;
use crate::error::{RunsError, not_found};
use crate::read::{Pair, pairs, query_one};
use crate::write::put_tags;

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct LoggedModel {
    pub info: Value,
    pub data: Value,
}

/// # Errors
/// [`RunsError::Refused`]: it does not exist.
pub fn logged_model(connection: &Connection, id: impl ToSql) -> Result<LoggedModel, RunsError> {
    let sql = "SELECT id, experiment, name, run, kind, status, created, updated \
               FROM logged_models WHERE id = ?1";
    let found = query_one(connection, sql, [id], |row| {
        let (id, experiment): (String, i64) = (row.get(0)?, row.get(1)?);
        let tags: Vec<Pair> = pairs(connection, "logged_model_tags", &id)?;
        let params: Vec<Pair> = pairs(connection, "logged_model_parameters", &id)?;
        let status: String = row.get(5)?;
        let info = json!({
            "model_id": id,
            "experiment_id": experiment.to_string(),
            "name": row.get::<_, String>(2)?,
            "artifact_uri": format!("mlflow-artifacts:/{experiment}/models/{id}/artifacts"),
            "source_run_id": row.get::<_, Option<String>>(3)?,
            "model_type": row.get::<_, Option<String>>(4)?,
            "status": status,
            "creation_timestamp_ms": row.get::<_, i64>(6)?,
            "last_updated_timestamp_ms": row.get::<_, i64>(7)?,
            "tags": tags,
        });
        Ok(LoggedModel {
            info,
            data: json!({ "params": params, "metrics": [] }),
        })
    })?;
    found.ok_or_else(|| not_found("there is no such logged model"))
}

/// Changes the status if there is a new one, and adds parameters and tags.
pub(crate) fn update(
    connection: &Connection,
    id: &str,
    status: Option<String>,
    parameters: &[Pair],
    tags: &[Pair],
    time: i64,
) -> Result<(), RunsError> {
    logged_model(connection, id)?;
    let sql = "UPDATE logged_models SET status = coalesce(?2, status), updated = ?3 WHERE id = ?1";
    connection.execute(sql, (id, status, time))?;
    let max = check::PARAMETER_MAX;
    put_tags(connection, "logged_model_parameters", id, parameters, max)?;
    put_tags(connection, "logged_model_tags", id, tags, check::TAG_MAX)
}

impl LoggedModel {
    /// The run that has logged it.
    pub fn run(&self) -> Option<&str> {
        self.info["source_run_id"].as_str()
    }

    /// The location of its files.
    pub fn location(&self) -> &str {
        self.info["artifact_uri"].as_str().unwrap_or_default()
    }
}
