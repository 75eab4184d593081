//! Stores a batch of metrics, parameters and tags of a run.

use rusqlite::Connection;

use crate::error::{RunsError, invalid};
use crate::read::{Metric, Pair};
use crate::write::tag_run;
use crate::{check, logged, points, trials};

/// - `run`: the number of the run in the database.
pub(crate) fn log(
    connection: &Connection,
    run: i64,
    metrics: Vec<Metric>,
    parameters: Vec<Pair>,
    tags: &[Pair],
) -> Result<(), RunsError> {
    let counts = [
        ("metrics", metrics.len(), check::BATCH_MAX),
        ("parameters", parameters.len(), check::BATCH_TEXTS_MAX),
        ("tags", tags.len(), check::BATCH_TEXTS_MAX),
        (
            "entries",
            metrics.len() + parameters.len() + tags.len(),
            check::BATCH_MAX,
        ),
    ];
    for (what, count, max) in counts {
        if count > max {
            return Err(invalid(format!(
                "the batch has {count} {what}; at most {max} are allowed"
            )));
        }
    }
    put_parameters(connection, run, &parameters)?;
    if !tags.is_empty() {
        tag_run(connection, run, tags)?;
    }
    put_metrics(connection, run, &metrics)?;
    logged::put_metrics(connection, run, &metrics)
}

/// A parameter cannot be changed. Setting the same value again is allowed. For trials, other values
/// are ignored, because the program may write a value differently (1e-05 instead of 0.00001).
fn put_parameters(connection: &Connection, run: i64, new: &[Pair]) -> Result<(), RunsError> {
    let sql = "INSERT INTO parameters VALUES (?1, ?2, ?3) \
               ON CONFLICT DO UPDATE SET value = value RETURNING value";
    let mut statement = connection.prepare_cached(sql)?;
    for Pair { key, value } in new {
        check::key(key)?;
        check::length(&format!("the value of {key}"), value, check::PARAMETER_MAX)?;
        let stored: String = statement.query_row((run, key, value), |row| row.get(0))?;
        if stored != *value && !trials::is_trial(connection, run)? {
            return Err(invalid(format!(
                "the parameter {key} is {stored:?} and cannot be changed to {value:?}: start a new run for other parameters"
            )));
        }
    }
    Ok(())
}

fn put_metrics(connection: &Connection, run: i64, metrics: &[Metric]) -> Result<(), RunsError> {
    let sql = "INSERT INTO metric_keys (name) VALUES (?1) \
               ON CONFLICT DO UPDATE SET name = name RETURNING id";
    let mut keys = connection.prepare_cached(sql)?;
    // The value with the highest step counts, then the latest time, then the highest value. NaN
    // counts as 0.
    let sql = "INSERT INTO metrics VALUES (?1, ?2, ?3, ?4, ?5) ON CONFLICT DO UPDATE \
               SET value = excluded.value, time = excluded.time, step = excluded.step \
               WHERE (excluded.step, excluded.time, coalesce(excluded.value, 0.0)) \
               > (step, time, coalesce(value, 0.0))";
    let mut latest = connection.prepare_cached(sql)?;

    // Batches often have many values of one metric.
    for metrics in metrics.chunk_by(|one, next| one.key == next.key) {
        let name = &metrics[0].key;
        check::key(name)?;
        let key: i64 = keys.query_row([name], |row| row.get(0))?;
        points::append(connection, run, key, metrics)?;
        let rank = |metric: &Metric| {
            let value = Some(metric.value).filter(|value| !value.is_nan());
            (metric.step, metric.time, value.unwrap_or(0.0))
        };
        let latest_of = |last, metric| {
            if rank(metric) > rank(last) {
                metric
            } else {
                last
            }
        };
        let last = metrics.iter().fold(&metrics[0], latest_of);
        let value = (!last.value.is_nan()).then_some(last.value);
        latest.execute((run, name, value, last.time, last.step))?;
    }

    Ok(())
}
