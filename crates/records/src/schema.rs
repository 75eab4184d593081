//! Opens the database, and creates or migrates its tables.

use std::path::Path;
use std::time::Duration;

use rusqlite::{Connection, OpenFlags};

use crate::error::RunsError;

/// Migrations to the next version of the database. Released ones are never changed.
const MIGRATIONS: [&str; 6] = [
    include_str!("schema.sql"),
    include_str!("schema-2.sql"),
    include_str!("schema-3.sql"),
    include_str!("schema-4.sql"),
    include_str!("schema-5.sql"),
    include_str!("schema-6.sql"),
];

/// How long a connection waits while another one writes.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens or creates the database for writing. There must be only one writer.
///
/// # Errors
/// [`RunsError::Database`]: it cannot be opened, or a newer version has written it.
pub fn open(path: &Path) -> Result<Connection, RunsError> {
    let mut connection = Connection::open(path)?;
    prepare(&connection)?;
    connection.pragma_update(None, "journal_mode", "wal")?;
    // Acknowledged changes survive a power failure.
    connection.pragma_update(None, "synchronous", "full")?;
    let version: i64 = connection.query_row("PRAGMA user_version", [], |row| row.get(0))?;
    let version_index = usize::try_from(version).ok();
    let migrations = version_index.and_then(|version| MIGRATIONS.get(version..));
    let Some(migrations) = migrations else {
        return Err(rusqlite::Error::InvalidParameterName(format!(
            "{} has format {version}, from a newer bonfire; this one reads up to {}",
            path.display(),
            MIGRATIONS.len()
        ))
        .into());
    };
    let transaction = connection.transaction()?;
    for migration in migrations {
        transaction.execute_batch(migration)?;
    }
    transaction.pragma_update(None, "user_version", MIGRATIONS.len() as i64)?;
    transaction.commit()?;
    Ok(connection)
}

/// Opens the database for reading. Others may use it at the same time.
///
/// # Errors
/// [`RunsError::Database`].
pub fn open_reader(path: &Path) -> Result<Connection, RunsError> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags)?;
    prepare(&connection)?;
    Ok(connection)
}

fn prepare(connection: &Connection) -> Result<(), RunsError> {
    connection.busy_timeout(BUSY_TIMEOUT)?;
    connection.set_prepared_statement_cache_capacity(64);
    connection.pragma_update(None, "case_sensitive_like", "on")?;
    connection.pragma_update(None, "foreign_keys", "on")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Write, garbage, logged_model, run};

    #[test]
    fn a_database_of_format_4_keeps_its_runs_and_models() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("runs.db");
        let old = Connection::open(&path).unwrap();
        old.execute_batch(&MIGRATIONS[..4].concat()).unwrap();
        old.execute_batch(
            "INSERT INTO runs VALUES (1, 'a', 0, 'first', '', 'FINISHED', 1, 2, 'deleted');
             INSERT INTO metrics VALUES (1, 'loss', 0.5, 1, 0);
             INSERT INTO logged_models VALUES ('m-1', 0, 'forest', 'a', NULL, 'LOGGED_MODEL_READY', 1, 1);
             PRAGMA user_version = 4",
        )
        .unwrap();
        drop(old);
        let db = open(&path).unwrap();
        assert_eq!(logged_model(&db, "m-1").unwrap().run(), Some("a"));
        assert_eq!(garbage(&db, 0, &[]).unwrap().runs, ["a"]);
        let restore = Write::StageRun {
            id: "a".to_owned(),
            is_deleted: false,
            time: 3,
        };
        restore.apply(&db).unwrap();
        let found = run(&db, "a").unwrap();
        assert_eq!(found.info.lifecycle_stage, "active");
        assert_eq!(found.data.metrics[0].value, 0.5);
    }
}
