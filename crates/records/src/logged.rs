//! Models that runs have logged with `log_model` or `autolog`, before they are registered.

use rusqlite::Connection;
use rusqlite::types::ToSql;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::check;
use crate::error::{RunsError, invalid, not_found};
use crate::read::{Metric, Pair, pairs, query_all, query_json, query_one};
use crate::write::{find_active, put_tags};

/// The tag of a run that lists the models which a client of MLflow 2 has logged.
const HISTORY: &str = "mlflow.log-model.history";

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct LoggedModel {
    pub info: Value,
    pub data: Value,
}

/// Changes of logged models. Times are in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LoggedWrite {
    /// Hides a model. Versions that were registered from it keep their files.
    Delete {
        id: String,
        time: i64,
    },
    RemoveTag {
        id: String,
        key: String,
    },
    /// Adds a model to a run in the way of MLflow 2. `json` is the content of its file `MLmodel`.
    Record {
        run: String,
        json: String,
    },
}

/// # Errors
/// [`RunsError::Refused`]: it does not exist, or is deleted.
pub fn logged_model(connection: &Connection, id: impl ToSql) -> Result<LoggedModel, RunsError> {
    let sql = "SELECT id, experiment, name, run, kind, status, created, updated \
               FROM logged_models WHERE id = ?1 AND deleted IS NULL";
    let found = query_one(connection, sql, [id], |row| {
        let id: String = row.get(0)?;
        let experiment: i64 = row.get(1)?;
        let tags: Vec<Pair> = pairs(connection, "logged_model_tags", &id)?;
        let params: Vec<Pair> = pairs(connection, "logged_model_parameters", &id)?;
        let status: String = row.get(5)?;
        let info = json!({
            "model_id": id,
            "experiment_id": experiment.to_string(),
            "name": row.get::<_, String>(2)?,
            "artifact_uri": location(experiment, &id),
            "source_run_id": row.get::<_, Option<String>>(3)?,
            "model_type": row.get::<_, Option<String>>(4)?,
            "status": status,
            "creation_timestamp_ms": row.get::<_, i64>(6)?,
            "last_updated_timestamp_ms": row.get::<_, i64>(7)?,
            "tags": tags,
        });
        Ok(LoggedModel {
            info,
            data: json!({ "params": params, "metrics": metrics(connection, &id)? }),
        })
    })?;
    found.ok_or_else(|| not_found("there is no such logged model"))
}

pub(crate) fn location(experiment: i64, id: &str) -> String {
    format!("mlflow-artifacts:/{experiment}/models/{id}/artifacts")
}

/// The location of the files of a model, which may be deleted.
pub(crate) fn find_location(connection: &Connection, id: &str) -> Result<String, RunsError> {
    let sql = "SELECT experiment FROM logged_models WHERE id = ?1";
    let found = query_one(connection, sql, [id], |row| Ok(location(row.get(0)?, id)))?;
    found.ok_or_else(|| not_found("there is no such logged model"))
}

/// All values of a model, ordered by key and step.
fn metrics(connection: &Connection, id: &str) -> rusqlite::Result<Vec<Value>> {
    let sql = "SELECT key, value, time, step, nullif(dataset, ''), nullif(digest, ''), run \
               FROM logged_model_metrics WHERE owner = ?1 ORDER BY key, step, time";
    query_all(connection, sql, [id], |row| {
        let metric = Metric {
            key: row.get(0)?,
            value: row.get::<_, Option<f64>>(1)?.unwrap_or(f64::NAN),
            time: row.get(2)?,
            step: row.get(3)?,
            model_id: Some(id.to_owned()),
            dataset_name: row.get(4)?,
            dataset_digest: row.get(5)?,
        };
        let mut metric = json!(metric);
        metric["run_id"] = json!(row.get::<_, String>(6)?);
        Ok(metric)
    })
}

/// Adds the values that name a model to that model. An unknown model is no error, because imported
/// runs name models of another server.
pub(crate) fn put_metrics(
    connection: &Connection,
    run: i64,
    metrics: &[Metric],
) -> Result<(), RunsError> {
    let sql = "INSERT OR REPLACE INTO logged_model_metrics \
               SELECT m.id, ?3, ?4, ?5, r.id, coalesce(?6, ''), coalesce(?7, ''), ?8 \
               FROM logged_models m, runs r WHERE m.id = ?1 AND r.number = ?2";
    for metric in metrics {
        let Some(model) = &metric.model_id else {
            continue;
        };
        let dataset = &metric.dataset_name;
        let digest = &metric.dataset_digest;
        for text in [dataset, digest].into_iter().flatten() {
            check::length(
                "the name or digest of the dataset",
                text,
                check::DATASET_MAX,
            )?;
        }
        let value = (!metric.value.is_nan()).then_some(metric.value);
        let key = &metric.key;
        let step = metric.step;
        let time = metric.time;
        let row = (model, run, key, step, time, dataset, digest, value);
        connection.prepare_cached(sql)?.execute(row)?;
    }
    Ok(())
}

pub(crate) fn apply(connection: &Connection, write: LoggedWrite) -> Result<(), RunsError> {
    match write {
        LoggedWrite::Delete { id, time } => {
            logged_model(connection, &id)?;
            let sql = "UPDATE logged_models SET deleted = ?2, updated = ?2 WHERE id = ?1";
            connection.execute(sql, (id, time))?;
            Ok(())
        }
        LoggedWrite::RemoveTag { id, key } => {
            logged_model(connection, &id)?;
            let sql = "DELETE FROM logged_model_tags WHERE owner = ?1 AND key = ?2";
            match connection.execute(sql, (id, &key))? {
                0 => Err(not_found(format!("the logged model has no tag {key}"))),
                _ => Ok(()),
            }
        }
        LoggedWrite::Record { run, json } => {
            let (_, number) = find_active(connection, &run)?;
            let sql = "SELECT value FROM run_tags WHERE owner = ?1 AND key = ?2";
            let mut history: Vec<Value> =
                query_json(connection, sql, (number, HISTORY))?.unwrap_or_default();
            history.push(history_entry(&json)?);
            let key = HISTORY.to_owned();
            let value = json!(history).to_string();
            let tags = [Pair { key, value }];
            put_tags(connection, "run_tags", number, &tags, check::MODEL_TAG_MAX)
        }
    }
}

/// The parts of a model's description that MLflow's server keeps in the history of a run.
fn history_entry(json: &str) -> Result<Value, RunsError> {
    const REQUIRED: [&str; 4] = ["artifact_path", "flavors", "run_id", "utc_time_created"];
    let mut model: serde_json::Map<String, Value> = serde_json::from_str(json)
        .map_err(|error| invalid(format!("model_json is not a JSON object: {error}")))?;
    if let Some(missing) = REQUIRED.iter().find(|key| !model.contains_key(**key)) {
        return Err(invalid(format!("model_json has no field {missing}")));
    }
    model.retain(|key, _| REQUIRED.contains(&key.as_str()) || key == "model_uuid");
    if let Some(Value::Object(flavors)) = model.get_mut("flavors") {
        for flavor in flavors.values_mut().filter_map(Value::as_object_mut) {
            flavor.retain(|key, _| key != "config");
        }
    }
    Ok(Value::Object(model))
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
