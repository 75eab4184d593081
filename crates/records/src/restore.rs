//! What a restore from a backup changes, and the names of the files that it lacks.

use rusqlite::Connection;

use crate::error::RunsError;
use crate::read::query_all;

/// Lets the ids of new experiments begin at the time of the restore, in milliseconds since 1970.
/// Clients remember the id of their experiment, and one from after the backup must not lead to
/// another experiment. Runs and logged models have random ids.
///
/// # Errors
/// [`RunsError::Database`].
pub fn skip_experiment_ids(connection: &Connection, now_ms: i64) -> Result<(), RunsError> {
    connection.execute_batch("CREATE TABLE IF NOT EXISTS restores (time INTEGER NOT NULL)")?;
    connection.execute("INSERT INTO restores VALUES (?1)", [now_ms])?;
    Ok(())
}

/// The id for a new experiment. `None` if the database was never restored: SQLite then takes the
/// next number.
pub(crate) fn next_experiment_id(connection: &Connection) -> Result<Option<i64>, RunsError> {
    if !connection.table_exists(None, "restores")? {
        return Ok(None);
    }
    let sql =
        "SELECT max(max(time), (SELECT coalesce(max(id), 0) + 1 FROM experiments)) FROM restores";
    Ok(connection.query_row(sql, [], |row| row.get(0))?)
}

/// The digest and the path of each file of runs and registered models.
///
/// # Errors
/// [`RunsError::Database`].
pub fn file_paths(connection: &Connection) -> Result<Vec<(String, String)>, RunsError> {
    let sql = "SELECT digest, path FROM files ORDER BY path";
    Ok(query_all(connection, sql, [], |row| row.try_into())?)
}
