//! All changes of the database.

use rusqlite::Connection;
use rusqlite::types::ToSql;
use serde::{Deserialize, Serialize};

use crate::batch;
use crate::check;
use crate::deployment::{self, ServingWrite};
use crate::error::{RunsError, exists, invalid};
use crate::garbage;
use crate::logged::{self, LoggedWrite};
use crate::read::{self, Metric, Pair, RunInfo};
use crate::registry::{self, ModelWrite};
use crate::rollout::{self, RolloutWrite};
use crate::source::{self, DataWrite};
use crate::trials::{self, TrialRun};

/// This tag also sets the name of the run.
pub(crate) const RUN_NAME: &str = "mlflow.runName";
const STATUSES: [&str; 5] = ["RUNNING", "SCHEDULED", "FINISHED", "FAILED", "KILLED"];

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NewRun {
    /// A random id from the caller.
    pub id: String,
    pub experiment: i64,
    /// If it is empty, the tag `mlflow.runName` is the name, or else one is created from the id.
    pub name: String,
    pub user: String,
    pub started: i64,
    pub tags: Vec<Pair>,
}

/// A change. Times are in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Write {
    CreateExperiment {
        name: String,
        location: Option<String>,
        tags: Vec<Pair>,
        time: i64,
    },
    RenameExperiment {
        id: i64,
        name: String,
        time: i64,
    },
    StageExperiment {
        id: i64,
        is_deleted: bool,
        time: i64,
    },
    TagExperiment {
        id: i64,
        key: String,
        /// `None` removes it.
        value: Option<String>,
        time: i64,
    },
    CreateRun(NewRun),
    UpdateRun {
        id: String,
        name: Option<String>,
        status: Option<String>,
        ended: Option<i64>,
        /// The experiment to which the run is moved.
        #[serde(default)]
        experiment: Option<i64>,
    },
    StageRun {
        id: String,
        is_deleted: bool,
        #[serde(default)]
        time: i64,
    },
    /// Applied completely or not at all.
    Log {
        run: String,
        metrics: Vec<Metric>,
        parameters: Vec<Pair>,
        tags: Vec<Pair>,
    },
    RemoveTag {
        run: String,
        key: String,
    },
    /// Sets a tag only if it still has the value `old`. A tag that is not set counts as empty.
    ReplaceTag {
        run: String,
        old: String,
        tag: Pair,
    },
    /// Datasets and models of a run, as names and JSON.
    Link {
        run: String,
        is_output: bool,
        links: Vec<(String, String)>,
    },
    /// `None` removes the file, or a folder with everything in it.
    File {
        path: String,
        content: Option<(String, u64)>,
        time: i64,
    },
    CreateLoggedModel {
        id: String,
        experiment: i64,
        name: String,
        run: Option<String>,
        kind: Option<String>,
        parameters: Vec<Pair>,
        tags: Vec<Pair>,
        time: i64,
    },
    UpdateLoggedModel {
        id: String,
        status: Option<String>,
        #[serde(default)]
        parameters: Vec<Pair>,
        tags: Vec<Pair>,
        time: i64,
    },
    Model(ModelWrite),
    Rollout(RolloutWrite),
    Serving(ServingWrite),
    Data(DataWrite),
    /// Trials that have changed, and the names of all sweeps. Runs of other sweeps are hidden.
    Trials {
        trials: Vec<TrialRun>,
        sweeps: Vec<String>,
    },
    Logged(LoggedWrite),
    /// Removes what [`crate::garbage`] finds with these arguments.
    RemoveGarbage {
        before: i64,
        sweeps: Vec<String>,
        /// Also removes what [`crate::unused_model_files`] finds with this time. Earlier versions
        /// ignore it.
        #[serde(default)]
        uploaded_before: Option<i64>,
    },
}

/// The result of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteResult {
    Nothing,
    /// Number of the new experiment or version, the time of an alert, or the new revision of a
    /// deployment.
    Number(i64),
}

impl Write {
    /// Makes the change in the caller's transaction.
    ///
    /// # Errors
    /// [`RunsError::Refused`]: the reason; nothing is changed. [`RunsError::Database`]: SQLite may
    /// have ended the transaction, and undone its earlier changes.
    pub fn apply(self, connection: &Connection) -> Result<WriteResult, RunsError> {
        connection.prepare_cached("SAVEPOINT one")?.execute([])?;
        let result = apply(connection, self);
        if connection.is_autocommit() {
            // On some errors, such as a full disk, SQLite itself ends the transaction.
            return result;
        }
        if result.is_err() {
            connection.prepare_cached("ROLLBACK TO one")?.execute([])?;
        }
        connection.prepare_cached("RELEASE one")?.execute([])?;
        result
    }
}

fn apply(connection: &Connection, write: Write) -> Result<WriteResult, RunsError> {
    match write {
        Write::CreateExperiment {
            name,
            location,
            tags,
            time,
        } => {
            check_experiment(connection, &name)?;
            let sql = "INSERT INTO experiments (name, location, stage, created, updated, id) \
                       VALUES (?1, ?2, 'active', ?3, ?3, ?4)";
            let location = location.filter(|location| !location.is_empty());
            let id = crate::restore::next_experiment_id(connection)?;
            connection.execute(sql, (name, location, time, id))?;
            let id = connection.last_insert_rowid();
            let max = check::EXPERIMENT_TAG_MAX;
            put_tags(connection, "experiment_tags", id, &tags, max)?;
            return Ok(WriteResult::Number(id));
        }
        Write::RenameExperiment { id, name, time } => {
            let found = read::experiment(connection, id)?;
            if found.lifecycle_stage != "active" {
                return Err(invalid(format!("experiment {id} is deleted")));
            }
            if found.name != name {
                check_experiment(connection, &name)?;
            }
            let sql = "UPDATE experiments SET name = ?2, updated = ?3 WHERE id = ?1";
            connection.execute(sql, (id, name, time))?;
        }
        Write::StageExperiment {
            id,
            is_deleted,
            time,
        } => {
            read::experiment(connection, id)?;
            if id == 0 && is_deleted {
                return Err(invalid("experiment 0 cannot be deleted"));
            }
            let sql = "UPDATE experiments SET stage = ?2, updated = ?3 WHERE id = ?1";
            connection.execute(sql, (id, stage(is_deleted), time))?;
            let sql = "UPDATE runs SET stage = ?2, deleted = ?3 WHERE experiment = ?1";
            connection.execute(sql, (id, stage(is_deleted), is_deleted.then_some(time)))?;
        }
        Write::TagExperiment {
            id,
            key,
            value,
            time,
        } => {
            read::experiment(connection, id)?;
            match value {
                Some(value) => {
                    let tags = [Pair { key, value }];
                    let max = check::EXPERIMENT_TAG_MAX;
                    put_tags(connection, "experiment_tags", id, &tags, max)?;
                }
                None => {
                    let sql = "DELETE FROM experiment_tags WHERE owner = ?1 AND key = ?2";
                    connection.execute(sql, (id, key))?;
                }
            }
            let sql = "UPDATE experiments SET updated = ?2 WHERE id = ?1";
            connection.execute(sql, (id, time))?;
        }
        Write::CreateRun(run) => create_run(connection, run)?,
        Write::UpdateRun {
            id,
            name,
            status,
            ended,
            experiment,
        } => {
            let (info, number) = find_active(connection, &id)?;
            let status = status.unwrap_or(info.status);
            if !STATUSES.contains(&status.as_str()) {
                let known = STATUSES.join(", ");
                return Err(invalid(format!("unknown status {status:?}; use {known}")));
            }
            let ended = ended.or(info.end_time);
            let sql = "UPDATE runs SET status = ?2, ended = ?3, experiment = coalesce(?4, experiment) WHERE number = ?1";
            connection.execute(sql, (number, status, ended, experiment))?;
            if let Some(name) = name.filter(|name| !name.is_empty()) {
                let tags = [Pair::new(RUN_NAME, &name)];
                tag_run(connection, number, &tags)?;
            }
        }
        Write::StageRun {
            id,
            is_deleted,
            time,
        } => {
            let (_, number) = read::find_run(connection, &id)?;
            let sql = "UPDATE runs SET stage = ?2, deleted = ?3 WHERE number = ?1";
            connection.execute(sql, (number, stage(is_deleted), is_deleted.then_some(time)))?;
        }
        Write::Log {
            run,
            metrics,
            parameters,
            tags,
        } => {
            let (_, number) = find_active(connection, &run)?;
            batch::log(connection, number, metrics, parameters, &tags)?;
        }
        Write::RemoveTag { run, key } => {
            let (_, number) = find_active(connection, &run)?;
            let sql = "DELETE FROM run_tags WHERE owner = ?1 AND key = ?2";
            if connection.execute(sql, (number, &key))? == 0 {
                return Err(crate::error::not_found(format!("the run has no tag {key}")));
            }
        }
        Write::ReplaceTag { run, old, tag } => {
            let (_, number) = find_active(connection, &run)?;
            let sql = "SELECT value FROM run_tags WHERE owner = ?1 AND key = ?2";
            let current = read::query_one(connection, sql, (number, &tag.key), |row| row.get(0))?;
            let current: String = current.unwrap_or_default();
            if current != old && current != tag.value {
                return Err(exists(
                    "somebody else has changed this text since you opened it, so yours is not saved",
                ));
            }
            tag_run(connection, number, &[tag])?;
        }
        Write::Link {
            run,
            is_output,
            links,
        } => {
            let (_, number) = find_active(connection, &run)?;
            let kind = if is_output { "output" } else { "input" };
            let sql = "INSERT OR REPLACE INTO run_links VALUES (?1, ?2, ?3, ?4)";
            let mut statement = connection.prepare_cached(sql)?;
            for (name, json) in links {
                statement.execute((number, kind, name, json))?;
            }
        }
        Write::File {
            path,
            content,
            time,
        } => match content {
            Some((digest, bytes)) => {
                let sql = "INSERT OR REPLACE INTO files VALUES (?1, ?2, ?3, ?4)";
                connection.execute(sql, (path, digest, bytes.cast_signed(), time))?;
            }
            None => {
                let sql =
                    "DELETE FROM files WHERE path = ?1 OR path >= ?1 || '/' AND path < ?1 || '0'";
                connection.execute(sql, [path])?;
            }
        },
        Write::CreateLoggedModel {
            id,
            experiment,
            name,
            run,
            kind,
            parameters,
            tags,
            time,
        } => {
            read::experiment(connection, experiment)?;
            let sql = "INSERT INTO logged_models VALUES (?1, ?2, ?3, ?4, ?5, 'LOGGED_MODEL_PENDING', ?6, ?6, NULL)";
            connection.execute(sql, (&id, experiment, name, run, kind, time))?;
            logged::update(connection, &id, None, &parameters, &tags, time)?;
        }
        Write::UpdateLoggedModel {
            id,
            status,
            parameters,
            tags,
            time,
        } => logged::update(connection, &id, status, &parameters, &tags, time)?,
        Write::Model(write) => return registry::apply(connection, write),
        Write::Rollout(write) => return rollout::apply(connection, write),
        Write::Serving(write) => return deployment::apply(connection, write),
        Write::Data(write) => return source::apply(connection, &write),
        Write::Trials { trials, sweeps } => trials::put(connection, trials, &sweeps)?,
        Write::Logged(write) => logged::apply(connection, write)?,
        Write::RemoveGarbage {
            before,
            sweeps,
            uploaded_before,
        } => {
            garbage::remove(connection, before, &sweeps)?;
            if let Some(before) = uploaded_before {
                for (path, _) in crate::unused_model_files(connection, before)? {
                    connection.execute("DELETE FROM files WHERE path = ?1", [path])?;
                }
            }
        }
    }

    Ok(WriteResult::Nothing)
}

fn stage(is_deleted: bool) -> &'static str {
    if is_deleted { "deleted" } else { "active" }
}

/// Checks the name of a new experiment.
fn check_experiment(connection: &Connection, name: &str) -> Result<(), RunsError> {
    check::name("experiment", name, check::EXPERIMENT_NAME_MAX)?;
    match read::experiment_by_name(connection, name) {
        Ok(found) if found.lifecycle_stage == "deleted" => Err(exists(format!(
            "there is a deleted experiment {name}: restore it, or choose another name"
        ))),
        Ok(_) => Err(exists(format!("there is an experiment {name}"))),
        Err(RunsError::Refused(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

pub(crate) fn find_active(connection: &Connection, id: &str) -> Result<(RunInfo, i64), RunsError> {
    let (info, number) = read::find_run(connection, id)?;
    if info.lifecycle_stage == "active" {
        Ok((info, number))
    } else {
        Err(invalid(format!(
            "the run {id} is deleted: restore it first"
        )))
    }
}

fn create_run(connection: &Connection, run: NewRun) -> Result<(), RunsError> {
    check::id("run ID", &run.id)?;
    let experiment = read::experiment(connection, run.experiment)?;
    if experiment.lifecycle_stage != "active" {
        let name = experiment.name;
        return Err(invalid(format!("the experiment {name} is deleted")));
    }
    let tagged = run.tags.iter().find(|tag| tag.key == RUN_NAME);
    let name = match (run.name.as_str(), tagged) {
        ("", Some(tag)) => tag.value.clone(),
        ("", None) => format!("run-{}", run.id.get(..8).unwrap_or(&run.id)),
        (name, Some(tag)) if name != tag.value => {
            let tag = &tag.value;
            return Err(invalid(format!("the run has two names: {name} and {tag}")));
        }
        (name, _) => name.to_owned(),
    };
    let sql = "INSERT INTO runs (id, experiment, name, user, status, started, stage) \
               VALUES (?1, ?2, ?3, ?4, 'RUNNING', ?5, 'active')";
    let new = (&run.id, run.experiment, &name, &run.user, run.started);
    connection.prepare_cached(sql)?.execute(new)?;
    let number = connection.last_insert_rowid();
    tag_run(connection, number, &[Pair::new(RUN_NAME, &name)])?;
    tag_run(connection, number, &run.tags)
}

pub(crate) fn tag_run(
    connection: &Connection,
    number: i64,
    tags: &[Pair],
) -> Result<(), RunsError> {
    put_tags(connection, "run_tags", number, tags, check::TAG_MAX)?;
    if let Some(name) = tags.iter().rfind(|tag| tag.key == RUN_NAME) {
        let sql = "UPDATE runs SET name = ?2 WHERE number = ?1";
        connection
            .prepare_cached(sql)?
            .execute((number, &name.value))?;
    }
    Ok(())
}

/// Sets tags or similar pairs.
///
/// - `max`: the maximum length of a value.
pub(crate) fn put_tags(
    connection: &Connection,
    table: &str,
    owner: impl ToSql,
    tags: &[Pair],
    max: usize,
) -> Result<(), RunsError> {
    let sql = format!("INSERT OR REPLACE INTO {table} VALUES (?1, ?2, ?3)");
    let mut statement = connection.prepare_cached(&sql)?;
    for Pair { key, value } in tags {
        check::key(key)?;
        check::length(&format!("the value of {key}"), value, max)?;
        statement.execute((&owner, key, value))?;
    }
    Ok(())
}
