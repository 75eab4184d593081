//! Finds and removes deleted runs, logged models and experiments. Until then, runs and experiments
//! can be restored.

use rusqlite::Connection;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::error::RunsError;
use crate::model_files::is_model_file;
use crate::read::{files_in, query_all, run_info};
use crate::{logged, trials};

/// What can be removed, by id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Garbage {
    pub runs: Vec<String>,
    pub models: Vec<String>,
    pub experiments: Vec<String>,
    /// Size of their files.
    pub bytes: u64,
    /// Deleted runs and logged models that stay, because they are trials of existing sweeps or have
    /// files of registered models.
    pub kept: Vec<String>,
    /// The locations of the files.
    #[serde(skip)]
    locations: Vec<String>,
}

impl Garbage {
    /// Adds the files of a run or model, unless a registered model needs one of them. Returns
    /// whether they were added.
    fn add_files(&mut self, connection: &Connection, location: String) -> Result<bool, RunsError> {
        let files = files_in(connection, &location)?;
        let folder = location.trim_start_matches("mlflow-artifacts:/");
        for file in &files {
            if is_model_file(connection, &format!("{folder}/{}", file.name))? {
                return Ok(false);
            }
        }
        self.bytes += files.iter().map(|file| file.bytes).sum::<u64>();
        self.locations.push(folder.to_owned());
        Ok(true)
    }
}

/// What was deleted up to the time `before`.
///
/// - `sweeps`: the names of all sweeps that exist.
///
/// # Errors
/// [`RunsError::Database`].
pub fn garbage(
    connection: &Connection,
    before: i64,
    sweeps: &[String],
) -> Result<Garbage, RunsError> {
    let mut found = Garbage::default();
    let sql = "SELECT id, EXISTS (SELECT 1 FROM run_tags t WHERE t.owner = number AND t.key = ?2 \
               AND t.value IN (SELECT value FROM json_each(?3))) \
               FROM runs WHERE stage = 'deleted' AND coalesce(deleted, 0) <= ?1 ORDER BY number";
    let mut statement = connection.prepare(sql)?;
    let arguments = (before, trials::SWEEP, json!(sweeps).to_string());
    for row in statement.query_map(arguments, |row| Ok((row.get(0)?, row.get(1)?)))? {
        let (id, is_trial): (String, bool) = row?;
        let location = run_info(connection, &id)?.artifact_uri;
        if !is_trial && found.add_files(connection, location)? {
            found.runs.push(id);
        } else {
            found.kept.push(id);
        }
    }

    let sql = "SELECT m.id, m.experiment FROM logged_models m JOIN experiments e ON e.id = m.experiment \
               WHERE m.deleted <= ?1 OR e.stage = 'deleted' AND e.updated <= ?1 ORDER BY m.id";
    let mut statement = connection.prepare(sql)?;
    for row in statement.query_map([before], |row| Ok((row.get(0)?, row.get(1)?)))? {
        let (id, experiment): (String, i64) = row?;
        if found.add_files(connection, logged::location(experiment, &id))? {
            found.models.push(id);
        } else {
            found.kept.push(id);
        }
    }

    let sql = "SELECT CAST(id AS TEXT) FROM experiments WHERE stage = 'deleted' AND updated <= ?1 \
               AND id NOT IN (SELECT experiment FROM runs WHERE id NOT IN (SELECT value FROM json_each(?2))) \
               AND id NOT IN (SELECT experiment FROM logged_models WHERE id NOT IN (SELECT value FROM json_each(?3))) \
               ORDER BY id";
    let runs = json!(found.runs);
    let models = json!(found.models);
    let arguments = (before, runs.to_string(), models.to_string());
    found.experiments = query_all(connection, sql, arguments, |row| row.get(0))?;
    Ok(found)
}

/// Removes what [`garbage`] finds. The contents of files are outside the database; the caller
/// deletes those that are no longer listed.
pub(crate) fn remove(
    connection: &Connection,
    before: i64,
    sweeps: &[String],
) -> Result<(), RunsError> {
    const RUN: &str = "(SELECT number FROM runs WHERE id = ?1)";
    let found = garbage(connection, before, sweeps)?;
    let delete = |ids: &[String], table: &str, condition: &str| -> rusqlite::Result<()> {
        let mut statement =
            connection.prepare(&format!("DELETE FROM {table} WHERE {condition}"))?;
        ids.iter()
            .try_for_each(|id| statement.execute([id]).map(drop))
    };
    let in_folder = "path > ?1 || '/' AND path < ?1 || '0'";
    delete(&found.locations, "files", in_folder)?;
    for table in ["run_tags", "parameters", "metrics"] {
        delete(&found.runs, table, &format!("owner = {RUN}"))?;
    }
    for table in ["points", "run_links"] {
        delete(&found.runs, table, &format!("run = {RUN}"))?;
    }
    delete(&found.runs, "runs", "id = ?1")?;
    for part in ["tags", "parameters", "metrics"] {
        delete(&found.models, &format!("logged_model_{part}"), "owner = ?1")?;
    }
    delete(&found.models, "logged_models", "id = ?1")?;
    delete(&found.experiments, "experiment_tags", "owner = ?1")?;
    delete(&found.experiments, "experiments", "id = ?1")?;
    Ok(())
}
