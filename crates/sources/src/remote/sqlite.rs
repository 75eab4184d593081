//! Reads tables and queries from an SQLite file.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use bonfire_client::Error;
use bonfire_client::dataset::sql;
use rusqlite::types::Value;
use rusqlite::{Connection, OpenFlags};

use super::cursor::TableState;
use super::{FetchOptions, Fetched, Identity, Remote};

pub fn copy(remote: &Remote, to: &Path, options: &FetchOptions) -> Result<Fetched, Error> {
    let file = remote.url.trim_start_matches("sqlite:");
    let file = file.strip_prefix("//").unwrap_or(file);
    let invalid = |e: rusqlite::Error| Error::invalid(format!("{}: {e}", remote.display_name()));
    let connection =
        Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_ONLY).map_err(invalid)?;
    // All following queries see the same state of the file.
    connection.execute_batch("BEGIN").map_err(invalid)?;
    let highest = match remote.highest_value_query('"') {
        Some(sql) => connection.query_row(&sql, [], |row| row.get(0)),
        None => Ok(Value::Null),
    };
    let highest = match highest.map_err(invalid)? {
        Value::Integer(number) => Some(number.to_string()),
        Value::Real(number) => Some(number.to_string()),
        Value::Text(text) => Some(text),
        Value::Null | Value::Blob(_) => None,
    };

    // SQLite does not identify single tables, but counts the changes of all of them.
    let version = connection.query_row("PRAGMA schema_version", [], |row| row.get::<_, i64>(0));
    let inode = std::fs::metadata(file).map_or(0, |file| file.ino());
    let table = TableState {
        identity: Identity {
            table: format!("{inode}/{}", version.map_err(invalid)?),
            ..Identity::default()
        },
        highest,
        may_be_text: true,
        objection: None,
    };
    let update = remote.update_query(options, '"', &table)?;
    let mut statement = connection.prepare(&update.sql).map_err(invalid)?;
    let (rows, columns) = sql::write(&mut statement, &remote.display_name(), to)?;

    // Texts among numbers or dates often stand for missing values.
    let texts = columns
        .into_iter()
        .filter(|column| column.has_texts && !column.has_numbers && !column.has_dates);
    Ok(Fetched {
        path: to.to_owned(),
        identity: update.position.is_some().then_some(table.identity),
        position: update.position,
        is_all: update.is_all,
        texts: texts.map(|column| column.name).collect(),
        rows,
        ..Fetched::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::{HighWaterMarks, Position};

    #[test]
    fn updates_find_new_rows_of_a_query() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("shop.db");
        let connection = Connection::open(&file).unwrap();
        let rows = "CREATE TABLE t (id INTEGER); INSERT INTO t VALUES (1), (2), (3);";
        connection.execute_batch(rows).unwrap();
        let remote = Remote {
            url: format!("sqlite:{}", file.display()),
            // The column `n` has no declared type.
            query: Some("SELECT id + 0 AS n FROM t -- all rows".to_owned()),
            cursor: Some("n".to_owned()),
            ..Remote::default()
        };
        let marks = vec![(0, "2".to_owned())];
        let options = FetchOptions {
            since: Some(Position::Cursor(HighWaterMarks { marks })),
            ..FetchOptions::default()
        };
        let fetched = copy(&remote, &folder.path().join("rows.csv"), &options).unwrap();
        assert_eq!((fetched.rows, fetched.is_all), (2, false));
    }
}
