//! Values of metrics. Many values are stored in one row of the database.

use rusqlite::Connection;

use crate::error::RunsError;
use crate::read::{self, Metric};

const POINT_BYTES: usize = 24;
/// Larger rows get no more values, because they would not fit into a page of the database.
const ROW_BYTES: usize = 2_400;

/// Time, step and value (as the bits of a 64-bit float).
type Point = (i64, i64, i64);

fn encode(metrics: &[Metric]) -> Vec<u8> {
    let mut data = Vec::with_capacity(metrics.len() * POINT_BYTES);
    for metric in metrics {
        data.extend(metric.time.to_le_bytes());
        data.extend(metric.step.to_le_bytes());
        data.extend(metric.value.to_bits().to_le_bytes());
    }
    data
}

fn decode(data: &[u8]) -> impl Iterator<Item = Point> {
    let number = |bytes: &[u8]| i64::from_le_bytes(bytes.try_into().unwrap_or_default());
    data.as_chunks::<POINT_BYTES>().0.iter().map(move |point| {
        (
            number(&point[..8]),
            number(&point[8..16]),
            number(&point[16..]),
        )
    })
}

/// Adds values of a metric.
pub(crate) fn append(
    connection: &Connection,
    run: i64,
    key: i64,
    metrics: &[Metric],
) -> Result<(), RunsError> {
    let new = encode(metrics);
    if new.len() < ROW_BYTES {
        let sql = "SELECT number, data FROM points WHERE run = ?1 AND key = ?2 ORDER BY number DESC LIMIT 1";
        let last = read::query_one(connection, sql, (run, key), |row| {
            Ok((row.get::<_, i64>(0)?, row.get::<_, Vec<u8>>(1)?))
        })?;
        if let Some((number, mut data)) = last
            && data.len() < ROW_BYTES
        {
            data.extend(new);
            let sql = "UPDATE points SET data = ?2 WHERE number = ?1";
            connection.prepare_cached(sql)?.execute((number, data))?;
            return Ok(());
        }
    }
    let sql = "INSERT INTO points (run, key, data) VALUES (?1, ?2, ?3)";
    connection.prepare_cached(sql)?.execute((run, key, new))?;
    Ok(())
}

/// All values of a metric, ordered by time and step. Duplicates are removed.
pub(crate) fn all(connection: &Connection, run: i64, key: &str) -> Result<Vec<Metric>, RunsError> {
    let sql = "SELECT data FROM points WHERE run = ?1 AND key = (SELECT id FROM metric_keys WHERE name = ?2)";
    let mut statement = connection.prepare_cached(sql)?;
    let mut rows = statement.query((run, key))?;
    let mut points: Vec<Point> = Vec::new();
    while let Some(row) = rows.next()? {
        points.extend(decode(
            row.get_ref(0)?.as_blob().map_err(rusqlite::Error::from)?,
        ));
    }
    points.sort_unstable();
    points.dedup();
    let metric = |(time, step, bits): Point| Metric {
        key: key.to_owned(),
        value: f64::from_bits(bits.cast_unsigned()),
        time,
        step,
        ..Metric::default()
    };
    Ok(points.into_iter().map(metric).collect())
}
