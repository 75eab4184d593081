//! Reads data in the format of MLflow's clients.

use std::fmt::Display;

use rusqlite::types::{ToSql, Value as SqlValue};
use rusqlite::{Connection, OptionalExtension, Params, Row};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::{RunsError, not_found};
use crate::points;

/// Maximum number of metric values in a page.
const HISTORY_MAX: usize = 25_000;

/// Entries, and the token for the next page.
#[derive(Clone, Debug, PartialEq)]
pub struct Page<T> {
    pub entries: Vec<T>,
    pub next: Option<String>,
}

/// A parameter or a tag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pair {
    pub key: String,
    #[serde(default)]
    pub value: String,
}

impl Pair {
    pub fn new(key: &str, value: &str) -> Pair {
        Pair {
            key: key.to_owned(),
            value: value.to_owned(),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
pub struct Metric {
    pub key: String,
    #[serde(deserialize_with = "number")]
    pub value: f64,
    /// Milliseconds since 1970.
    #[serde(rename = "timestamp")]
    pub time: i64,
    pub step: i64,
    /// The logged model to which the value also belongs.
    pub model_id: Option<String>,
    /// The dataset on which that model was evaluated.
    pub dataset_name: Option<String>,
    pub dataset_digest: Option<String>,
}

fn number<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum NumberOrText {
        Number(f64),
        Text(String),
    }
    Ok(match NumberOrText::deserialize(deserializer)? {
        NumberOrText::Number(value) => value,
        NumberOrText::Text(text) => text.parse().map_err(serde::de::Error::custom)?,
    })
}

/// Numbers that JSON does not support are written as texts.
impl Serialize for Metric {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeStruct;
        let mut fields = serializer.serialize_struct("Metric", 4)?;
        fields.serialize_field("key", &self.key)?;
        match self.value {
            value if value.is_nan() => fields.serialize_field("value", "NaN")?,
            f64::INFINITY => fields.serialize_field("value", "Infinity")?,
            f64::NEG_INFINITY => fields.serialize_field("value", "-Infinity")?,
            value => fields.serialize_field("value", &value)?,
        }
        fields.serialize_field("timestamp", &self.time)?;
        fields.serialize_field("step", &self.step)?;
        for (name, text) in [
            ("model_id", &self.model_id),
            ("dataset_name", &self.dataset_name),
            ("dataset_digest", &self.dataset_digest),
        ] {
            if let Some(text) = text {
                fields.serialize_field(name, text)?;
            }
        }
        fields.end()
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Experiment {
    pub experiment_id: String,
    pub name: String,
    pub artifact_location: String,
    pub lifecycle_stage: String,
    pub creation_time: i64,
    pub last_update_time: i64,
    pub tags: Vec<Pair>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunInfo {
    pub run_id: String,
    pub run_uuid: String,
    pub run_name: String,
    pub experiment_id: String,
    pub user_id: String,
    pub status: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_time: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end_time: Option<i64>,
    pub lifecycle_stage: String,
    pub artifact_uri: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunData {
    /// The latest value of each metric.
    pub metrics: Vec<Metric>,
    pub params: Vec<Pair>,
    pub tags: Vec<Pair>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Run {
    pub info: RunInfo,
    pub data: RunData,
    pub inputs: Value,
    pub outputs: Value,
}

/// A file or a folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FileEntry {
    pub path: String,
    pub is_dir: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_size: Option<i64>,
}

/// A file of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LoggedFile {
    pub name: String,
    pub digest: String,
    pub bytes: u64,
    /// When it was logged, in milliseconds since 1970.
    pub time: u64,
}

/// Reads a single row, if it exists.
pub(crate) fn query_one<T>(
    connection: &Connection,
    sql: &str,
    parameters: impl Params,
    read: impl FnOnce(&Row<'_>) -> rusqlite::Result<T>,
) -> rusqlite::Result<Option<T>> {
    let mut statement = connection.prepare_cached(sql)?;
    statement.query_row(parameters, read).optional()
}

/// All rows of a query.
pub(crate) fn query_all<T>(
    connection: &Connection,
    sql: &str,
    parameters: impl Params,
    read: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
) -> rusqlite::Result<Vec<T>> {
    let mut statement = connection.prepare_cached(sql)?;
    statement.query_map(parameters, read)?.collect()
}

/// Reads a column with JSON. `None` if there is no such row, or its content is invalid.
pub(crate) fn query_json<T: DeserializeOwned>(
    connection: &Connection,
    sql: &str,
    parameters: impl Params,
) -> rusqlite::Result<Option<T>> {
    let text = query_one(connection, sql, parameters, |row| row.get::<_, String>(0))?;
    Ok(text.and_then(|text| serde_json::from_str(&text).ok()))
}

/// # Errors
/// [`RunsError::Refused`]: it does not exist.
pub fn experiment(connection: &Connection, id: i64) -> Result<Experiment, RunsError> {
    experiment_where(connection, "id = ?1", id)
}

/// # Errors
/// As [`experiment`].
pub fn experiment_by_name(connection: &Connection, name: &str) -> Result<Experiment, RunsError> {
    experiment_where(connection, "name = ?1", name)
}

pub(crate) fn experiment_where(
    connection: &Connection,
    condition: &str,
    value: impl ToSql + Display,
) -> Result<Experiment, RunsError> {
    let sql = format!(
        "SELECT id, name, location, stage, created, updated FROM experiments WHERE {condition}"
    );
    let found = query_one(connection, &sql, [&value], |row| {
        let id: i64 = row.get(0)?;
        let location: Option<String> = row.get(2)?;
        Ok(Experiment {
            experiment_id: id.to_string(),
            name: row.get(1)?,
            artifact_location: location.unwrap_or_else(|| format!("mlflow-artifacts:/{id}")),
            lifecycle_stage: row.get(3)?,
            creation_time: row.get(4)?,
            last_update_time: row.get(5)?,
            tags: pairs(connection, "experiment_tags", id)?,
        })
    })?;
    found.ok_or_else(|| not_found(format!("there is no experiment {value}")))
}

/// The key-value pairs of an owner, sorted by key.
pub(crate) fn pairs(
    connection: &Connection,
    table: &str,
    owner: impl ToSql,
) -> rusqlite::Result<Vec<Pair>> {
    let sql = format!("SELECT key, value FROM {table} WHERE owner = ?1");
    query_all(connection, &sql, [owner], |row| {
        Ok(Pair {
            key: row.get(0)?,
            value: row.get(1)?,
        })
    })
}

const RUN: &str =
    "SELECT id, name, experiment, user, status, started, ended, stage, number FROM runs";

/// Reads the columns of [`RUN`]: a run, and its number in the database.
fn info(row: &Row<'_>) -> rusqlite::Result<(RunInfo, i64)> {
    let id: String = row.get(0)?;
    let experiment: i64 = row.get(2)?;
    let info = RunInfo {
        run_uuid: id.clone(),
        run_name: row.get(1)?,
        experiment_id: experiment.to_string(),
        user_id: row.get(3)?,
        status: row.get(4)?,
        start_time: row.get(5)?,
        end_time: row.get(6)?,
        lifecycle_stage: row.get(7)?,
        artifact_uri: format!("mlflow-artifacts:/{experiment}/{id}/artifacts"),
        run_id: id,
    };
    Ok((info, row.get(8)?))
}

/// A run, and its number in the database.
pub(crate) fn find_run(connection: &Connection, id: &str) -> Result<(RunInfo, i64), RunsError> {
    let found = query_one(connection, &format!("{RUN} WHERE id = ?1"), [id], info)?;
    found.ok_or_else(|| not_found(format!("there is no run {id}")))
}

/// # Errors
/// [`RunsError::Refused`]: it does not exist.
pub fn run_info(connection: &Connection, id: &str) -> Result<RunInfo, RunsError> {
    find_run(connection, id).map(|(info, _)| info)
}

/// # Errors
/// As [`run_info`].
pub fn run(connection: &Connection, id: &str) -> Result<Run, RunsError> {
    let (info, number) = find_run(connection, id)?;
    read_run(connection, info, number)
}

/// The runs that are nested directly in a run, without deleted ones, the oldest first.
///
/// # Errors
/// [`RunsError::Database`].
pub fn children(connection: &Connection, parent: &str) -> Result<Vec<Run>, RunsError> {
    let sql = format!(
        "{RUN} WHERE stage = 'active' AND number IN \
         (SELECT owner FROM run_tags WHERE key = 'mlflow.parentRunId' AND value = ?1) ORDER BY number"
    );
    let found = query_all(connection, &sql, [parent], info)?;
    let read = |(info, number)| read_run(connection, info, number);
    found.into_iter().map(read).collect()
}

pub(crate) fn run_by_number(connection: &Connection, number: SqlValue) -> Result<Run, RunsError> {
    let mut statement = connection.prepare_cached(&format!("{RUN} WHERE number = ?1"))?;
    let (info, number) = statement.query_row([number], info)?;
    read_run(connection, info, number)
}

/// Reads the parameters, metrics, tags and links of a run.
fn read_run(connection: &Connection, info: RunInfo, number: i64) -> Result<Run, RunsError> {
    let sql = "SELECT key, value, time, step FROM metrics WHERE owner = ?1";
    let metrics = query_all(connection, sql, [number], |row| {
        let value: Option<f64> = row.get(1)?;
        Ok(Metric {
            key: row.get(0)?,
            value: value.unwrap_or(f64::NAN),
            time: row.get(2)?,
            step: row.get(3)?,
            ..Metric::default()
        })
    })?;

    let links = |kind: &str| -> rusqlite::Result<Vec<Value>> {
        let sql = "SELECT json FROM run_links WHERE run = ?1 AND kind = ?2";
        query_all(connection, sql, (number, kind), |row| {
            let text: String = row.get(0)?;
            Ok(serde_json::from_str(&text).unwrap_or(Value::Null))
        })
    };
    let inputs = links("input")?.into_iter();
    let (datasets, models): (Vec<Value>, Vec<Value>) =
        inputs.partition(|link| link.get("dataset").is_some());

    Ok(Run {
        info,
        data: RunData {
            metrics,
            params: pairs(connection, "parameters", number)?,
            tags: pairs(connection, "run_tags", number)?,
        },
        inputs: serde_json::json!({ "dataset_inputs": datasets, "model_inputs": models }),
        outputs: serde_json::json!({ "model_outputs": links("output")? }),
    })
}

/// All values of a metric, ordered by time.
///
/// # Errors
/// [`RunsError::Refused`]: the run or page does not exist.
pub fn history(
    connection: &Connection,
    run: &str,
    key: &str,
    limit: Option<usize>,
    page: &str,
) -> Result<Page<Metric>, RunsError> {
    let (_, number) = find_run(connection, run)?;
    let limit = limit.unwrap_or(HISTORY_MAX).clamp(1, HISTORY_MAX);
    let from: i64 = match page {
        "" => 0,
        page => page
            .parse()
            .map_err(|_| crate::error::invalid(format!("{page:?} is not a page_token")))?,
    };
    let from = usize::try_from(from).unwrap_or(0);
    let mut entries = points::all(connection, number, key)?;
    let next = (entries.len() > from + limit).then(|| (from + limit).to_string());
    entries.drain(..from.min(entries.len()));
    entries.truncate(limit);
    Ok(Page { entries, next })
}

/// Like [`history`], without pages.
///
/// # Errors
/// [`RunsError::Refused`]: the run does not exist.
pub fn all_values(connection: &Connection, run: &str, key: &str) -> Result<Vec<Metric>, RunsError> {
    points::all(connection, find_run(connection, run)?.1, key)
}

/// Digest and size of a file.
///
/// # Errors
/// [`RunsError::Refused`]: it does not exist.
pub fn file(connection: &Connection, path: &str) -> Result<(String, u64), RunsError> {
    let sql = "SELECT digest, bytes FROM files WHERE path = ?1";
    let found = query_one(connection, sql, [path], |row| {
        Ok((row.get(0)?, row.get::<_, i64>(1)?.cast_unsigned()))
    })?;
    found.ok_or_else(|| not_found(format!("there is no file {path}")))
}

/// The entries of a folder, sorted by name. Empty for a file.
///
/// # Errors
/// [`RunsError::Database`].
pub fn files(connection: &Connection, folder: &str) -> Result<Vec<FileEntry>, RunsError> {
    let folder = match folder.trim_matches('/') {
        "" => String::new(),
        folder => format!("{folder}/"),
    };
    let mut entries: Vec<FileEntry> = Vec::new();

    // Skips all files in a subfolder at once.
    let mut from = folder.clone();
    let sql = "SELECT path, bytes FROM files WHERE path >= ?1 ORDER BY path LIMIT 1";
    let mut statement = connection.prepare_cached(sql)?;
    loop {
        let next = statement.query_row([&from], |row| {
            Ok((row.get::<_, String>(0)?, row.get::<_, i64>(1)?))
        });
        let Some((path, bytes)) = next.optional()? else {
            break;
        };
        let Some(rest) = path.strip_prefix(&folder) else {
            break;
        };

        match rest.split_once('/') {
            Some((inner, _)) => {
                // In ASCII, '0' follows '/'.
                from = format!("{folder}{inner}0");
                entries.push(FileEntry {
                    path: inner.to_owned(),
                    is_dir: true,
                    file_size: None,
                });
            }
            None => {
                from = format!("{path}\u{1}");
                entries.push(FileEntry {
                    path: rest.to_owned(),
                    is_dir: false,
                    file_size: Some(bytes),
                });
            }
        }
    }

    entries.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(entries)
}

/// The digests of all files.
///
/// # Errors
/// [`RunsError::Database`].
pub fn digests(connection: &Connection) -> Result<Vec<String>, RunsError> {
    let sql = "SELECT DISTINCT digest FROM files";
    Ok(query_all(connection, sql, [], |row| row.get(0))?)
}

/// The files of a run.
///
/// # Errors
/// [`RunsError::Refused`]: the run does not exist.
pub fn files_of_run(connection: &Connection, run: &str) -> Result<Vec<LoggedFile>, RunsError> {
    let (info, _) = find_run(connection, run)?;
    files_in(connection, &info.artifact_uri)
}

/// All files below the location of a run or a logged model.
///
/// # Errors
/// [`RunsError::Database`].
pub fn files_in(connection: &Connection, location: &str) -> Result<Vec<LoggedFile>, RunsError> {
    let folder = location.trim_start_matches("mlflow-artifacts:/");
    let sql = "SELECT substr(path, length(?1) + 2), digest, bytes, time FROM files \
               WHERE path > ?1 || '/' AND path < ?1 || '0'";
    let files = query_all(connection, sql, [folder], |row| {
        Ok(LoggedFile {
            name: row.get(0)?,
            digest: row.get(1)?,
            bytes: row.get::<_, i64>(2)?.cast_unsigned(),
            time: row.get::<_, i64>(3)?.cast_unsigned(),
        })
    })?;
    Ok(files)
}
