//! Copies trials into runs, so that MLflow's clients can read them. The originals belong to the
//! sweeps.

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use crate::error::RunsError;
use crate::read::{self, Metric, Pair};
use crate::restore::next_experiment_id;
use crate::write::RUN_NAME;

/// A trial of a sweep, as a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TrialRun {
    pub id: String,
    /// Name of its experiment, which is created if necessary.
    pub experiment: String,
    pub sweep: String,
    pub trial: String,
    pub status: String,
    /// The state of the trial, which says more than MLflow's status.
    #[serde(default)]
    pub state: String,
    /// The owner of its sweep.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    pub started: Option<i64>,
    pub ended: Option<i64>,
    pub parameters: Vec<Pair>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<Pair>,
    /// `tracking.tags`. They do not replace a tag that the run has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sweep_tags: Vec<Pair>,
    /// The last value of each metric.
    pub metrics: Vec<Metric>,
}

/// The tags of a run with the names of its sweep and trial.
pub(crate) const SWEEP: &str = "bonfire.sweep";
const TRIAL: &str = "bonfire.trial";
const STATE: &str = "bonfire.state";

pub(crate) fn put(
    connection: &Connection,
    trials: Vec<TrialRun>,
    sweeps: &[String],
) -> Result<(), RunsError> {
    let sql = "INSERT INTO experiments (name, stage, created, updated, id) VALUES (?1, 'active', ?2, ?2, ?3) \
               ON CONFLICT DO UPDATE SET name = name RETURNING id";
    let mut experiments = connection.prepare_cached(sql)?;
    let sql = "INSERT INTO runs (id, experiment, name, user, status, started, ended, stage) \
               VALUES (?1, ?2, ?3, '', ?4, ?5, ?6, 'active') ON CONFLICT DO UPDATE \
               SET status = excluded.status, started = excluded.started, ended = excluded.ended \
               RETURNING number";
    let mut runs = connection.prepare_cached(sql)?;
    let sql = "INSERT OR REPLACE INTO run_tags VALUES (?1, ?2, ?3)";
    let mut tags = connection.prepare_cached(sql)?;
    let sql = "INSERT OR IGNORE INTO run_tags VALUES (?1, ?2, ?3)";
    let mut new_tags = connection.prepare_cached(sql)?;
    let sql = "INSERT OR REPLACE INTO parameters VALUES (?1, ?2, ?3)";
    let mut parameters = connection.prepare_cached(sql)?;

    let sql = "INSERT OR REPLACE INTO metrics VALUES (?1, ?2, ?3, ?4, ?5)";
    let mut metrics = connection.prepare_cached(sql)?;
    for trial in trials {
        let created = trial.started.unwrap_or(0);
        let new_id = next_experiment_id(connection)?;
        let experiment: i64 =
            experiments.query_row((&trial.experiment, created, new_id), |row| row.get(0))?;
        let run = (
            &trial.id,
            experiment,
            &trial.trial,
            trial.status,
            trial.started,
            trial.ended,
        );
        let number: i64 = runs.query_row(run, |row| row.get(0))?;

        let texts = [
            (SWEEP, &trial.sweep),
            (TRIAL, &trial.trial),
            (STATE, &trial.state),
            (RUN_NAME, &trial.trial),
        ];
        let owner = trial.owner.as_ref().map(|owner| (crate::OWNER_TAG, owner));
        for (key, value) in texts.into_iter().chain(owner) {
            tags.execute((number, key, value))?;
        }

        for Pair { key, value } in &trial.tags {
            tags.execute((number, key, value))?;
        }

        for Pair { key, value } in &trial.sweep_tags {
            new_tags.execute((number, key, value))?;
        }

        for Pair { key, value } in &trial.parameters {
            parameters.execute((number, key, value))?;
        }

        for metric in &trial.metrics {
            let value = (!metric.value.is_nan()).then_some(metric.value);
            metrics.execute((number, &metric.key, value, metric.time, metric.step))?;
        }
    }

    hide_deleted(connection, sweeps)
}

/// Hides the runs of deleted sweeps.
///
/// - `sweeps`: the names of all sweeps that still exist.
fn hide_deleted(connection: &Connection, sweeps: &[String]) -> Result<(), RunsError> {
    let sql = "UPDATE runs SET stage = 'deleted' WHERE stage = 'active' AND number IN \
               (SELECT owner FROM run_tags WHERE key = ?1 AND value NOT IN (SELECT value FROM json_each(?2)))";
    connection.execute(sql, (SWEEP, serde_json::json!(sweeps).to_string()))?;
    Ok(())
}

/// Whether a run, given by its number in the database, is a trial.
pub(crate) fn is_trial(connection: &Connection, run: i64) -> Result<bool, RunsError> {
    let sql = "SELECT EXISTS (SELECT 1 FROM run_tags WHERE owner = ?1 AND key = ?2)";
    Ok(connection.query_row(sql, (run, TRIAL), |row| row.get(0))?)
}

/// The name of the trial of a run.
///
/// # Errors
/// [`RunsError::Database`].
pub fn trial_of(connection: &Connection, run: &str) -> Result<Option<String>, RunsError> {
    let sql = "SELECT value FROM run_tags WHERE key = ?1 \
               AND owner = (SELECT number FROM runs WHERE id = ?2)";
    Ok(read::query_one(connection, sql, [TRIAL, run], |row| {
        row.get(0)
    })?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Write, open, run};

    #[test]
    fn programs_may_write_the_parameters_of_their_trial_differently() {
        let dir = tempfile::tempdir().unwrap();
        let connection = open(&dir.path().join("runs.db")).unwrap();
        let lr = |value: &str| Pair {
            key: "lr".to_owned(),
            value: value.to_owned(),
        };
        let trial = TrialRun {
            id: "a-0".to_owned(),
            experiment: "a".to_owned(),
            parameters: vec![lr("0.00001")],
            ..TrialRun::default()
        };
        let sweeps = vec![trial.sweep.clone()];
        let trials = vec![trial];
        let log = Write::Log {
            run: "a-0".to_owned(),
            metrics: vec![],
            parameters: vec![lr("1e-05")],
            tags: vec![],
        };
        for write in [Write::Trials { trials, sweeps }, log] {
            write.apply(&connection).unwrap();
        }
        let found = run(&connection, "a-0").unwrap();
        assert_eq!(found.data.params, [lr("0.00001")]);
    }
}
