//! The lists of the web interface, which need more than MLflow's searches return: counts, and the
//! names of all columns.

use rusqlite::Connection;
use rusqlite::types::Value as SqlValue;
use serde::Serialize;

use super::tables::{RUN_DURATION, RUN_STATE};
use super::{Query, RUNS, Search};
use crate::error::RunsError;
use crate::read::{self, Run};

/// Pairs of a run `c` and its parent `p` that are in the same list. The index of parents is only
/// used if the key is written out, and `CROSS JOIN` makes SQLite begin with it.
const FAMILIES: &str = "FROM run_tags t CROSS JOIN runs c CROSS JOIN runs p WHERE t.key = 'mlflow.parentRunId' \
                        AND c.number = t.owner AND p.id = t.value AND p.number != c.number \
                        AND p.experiment = c.experiment AND p.stage = c.stage";

/// A page of runs.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RunList {
    /// Number of runs on all pages.
    pub total: i64,
    pub runs: Vec<RunRow>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RunRow {
    #[serde(flatten)]
    pub run: Run,
    /// Number of runs that have it as their parent.
    pub children: i64,
    /// The state of a trial, or else the status in lower case.
    pub state: String,
    /// How long it has run, without the pauses of a trial. `None` if it neither runs nor has ended.
    pub seconds: Option<f64>,
    /// Whether the reader may change it. Set by the coordinator.
    pub may_change: bool,
}

/// `now`: milliseconds since 1970.
fn row(connection: &Connection, number: SqlValue, now: i64) -> Result<RunRow, RunsError> {
    let sql = format!(
        "SELECT (SELECT count(*) {FAMILIES} AND t.value = e.id), {RUN_STATE}, ({RUN_DURATION}) / 1e3 \
         FROM (SELECT number, id, status, started, iif(status = 'RUNNING', ?2, ended) AS ended \
               FROM runs WHERE number = ?1) e"
    );
    let mut statement = connection.prepare_cached(&sql)?;
    let (children, state, seconds) = statement.query_row((&number, now), |row| row.try_into())?;
    Ok(RunRow {
        run: read::run_by_number(connection, number)?,
        children,
        state,
        seconds,
        may_change: false,
    })
}

/// One run as in a list, even if it is deleted.
///
/// # Errors
/// [`RunsError::Refused`]: it does not exist.
pub fn run_row(connection: &Connection, id: &str, now: i64) -> Result<RunRow, RunsError> {
    let (_, number) = read::find_run(connection, id)?;
    row(connection, number.into(), now)
}

/// Like [`super::runs`], but parameters that are numbers are compared and sorted as numbers.
///
/// - `experiment`: `None` for all.
/// - `hides_children`: leaves out runs whose parent is in the same experiment and stage.
///
/// # Errors
/// As [`super::runs`].
pub fn run_list(
    connection: &Connection,
    experiment: Option<i64>,
    hides_children: bool,
    search: &Search,
    now: i64,
) -> Result<RunList, RunsError> {
    let query = || {
        let mut query = Query::new(&RUNS);
        query.is_for_pages = true;
        if let Some(id) = experiment {
            query.where_in("e.experiment", [id.into()]);
        }
        query.stages(search.stages);
        if hides_children {
            let condition = format!("e.number NOT IN (SELECT c.number {FAMILIES})");
            query.conditions.push(condition);
        }
        query
    };
    let page = query().page(connection, search, |number| row(connection, number, now))?;
    let mut counted = query();
    counted.filter(&search.filter)?;
    let sql = format!("SELECT count(*) {}", counted.source()?);
    let parameters = rusqlite::params_from_iter(counted.parameters);
    Ok(RunList {
        total: connection.query_row(&sql, parameters, |row| row.get(0))?,
        runs: page.entries,
    })
}

/// An experiment with the numbers of its runs. Deleted runs do not count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ExperimentRow {
    pub id: String,
    pub name: String,
    pub runs: i64,
    pub running: i64,
    pub failed: i64,
    /// Start of the newest run, in milliseconds since 1970.
    pub newest: Option<i64>,
}

/// All experiments that are not deleted, beginning with the one that has the newest run.
///
/// # Errors
/// [`RunsError::Database`].
pub fn experiment_rows(connection: &Connection) -> Result<Vec<ExperimentRow>, RunsError> {
    let sql = "SELECT e.id, e.name, count(r.number), count(nullif(r.status = 'RUNNING', 0)), \
               count(nullif(r.status = 'FAILED', 0)), max(r.started) \
               FROM experiments e LEFT JOIN runs r ON r.experiment = e.id AND r.stage = 'active' \
               WHERE e.stage = 'active' GROUP BY e.id ORDER BY coalesce(max(r.started), e.created) DESC, e.id";
    let rows = read::query_all(connection, sql, [], |row| {
        Ok(ExperimentRow {
            id: row.get::<_, i64>(0)?.to_string(),
            name: row.get(1)?,
            runs: row.get(2)?,
            running: row.get(3)?,
            failed: row.get(4)?,
            newest: row.get(5)?,
        })
    })?;
    Ok(rows)
}

/// The sorted keys that the runs of an experiment have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Keys {
    pub metrics: Vec<String>,
    pub params: Vec<String>,
    pub tags: Vec<String>,
}

/// # Errors
/// [`RunsError::Refused`]: the experiment does not exist.
pub fn keys(connection: &Connection, experiment: i64) -> Result<Keys, RunsError> {
    read::experiment(connection, experiment)?;
    let keys_of = |table: &str| -> rusqlite::Result<Vec<String>> {
        let sql = format!(
            "SELECT DISTINCT o.key FROM runs e JOIN {table} o ON o.owner = e.number \
             WHERE e.experiment = ?1 AND e.stage = 'active' ORDER BY 1"
        );
        read::query_all(connection, &sql, [experiment], |row| row.get(0))
    };
    Ok(Keys {
        metrics: keys_of("metrics")?,
        params: keys_of("parameters")?,
        tags: keys_of("run_tags")?,
    })
}
