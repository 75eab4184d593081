//! Which stored files belong to versions of registered models.

use std::collections::BTreeSet;

use rusqlite::Connection;

use crate::error::RunsError;
use crate::read::query_all;

/// Whether a file is, or would be, a part of a registered version.
///
/// # Errors
/// The database cannot be read.
pub fn is_model_file(connection: &Connection, path: &str) -> Result<bool, RunsError> {
    // The source is a folder, a logged model (`models:/ID`), or a folder of a run
    // (`runs:/ID/FOLDER`).
    let parts: Vec<&str> = path.splitn(4, '/').collect();
    let other_name = match parts[..] {
        [_, "models", id, _] => format!("models:/{id}/"),
        [_, run, "artifacts", file] => format!("runs:/{run}/{file}/"),
        _ => String::new(),
    };
    let sql = "SELECT EXISTS (SELECT 1 FROM versions \
               WHERE 1 IN (instr(?1, rtrim(source, '/') || '/'), instr(?2, rtrim(source, '/') || '/')))";
    let names = (format!("mlflow-artifacts:/{path}/"), other_name);
    let mut statement = connection.prepare_cached(sql)?;
    Ok(statement.query_row(names, |row| row.get(0))?)
}

/// The versions that `bonfire model register` has added, as `NAME@VERSION`, each with the digest of
/// the file that describes its model.
///
/// # Errors
/// The database cannot be read.
pub fn descriptions(connection: &Connection) -> Result<Vec<(String, String)>, RunsError> {
    let sql = "SELECT model || '@' || version, digest FROM versions \
               JOIN files ON path = replace(source, 'mlflow-artifacts:/', '') || '/model.json' ORDER BY model, version";
    Ok(query_all(connection, sql, [], |row| row.try_into())?)
}

/// The files that `bonfire model register` has uploaded up to the time `before`, and that no
/// version has any more. Each with its size.
///
/// # Errors
/// The database cannot be read.
pub fn unused_model_files(
    connection: &Connection,
    before: i64,
) -> Result<Vec<(String, u64)>, RunsError> {
    // A source may also be the whole address of the folder.
    let sql = "SELECT rtrim(substr(source, instr(source, '/registered/') + 1), '/') FROM versions";
    let sources = query_all(connection, sql, [], |row| row.get(0))?;
    let sources: BTreeSet<String> = sources.into_iter().collect();
    // They are in `registered/NAME/DIGEST`, with 12 digits of the digest.
    let sql = "SELECT path, bytes FROM files WHERE path GLOB 'registered/*/????????????/*' AND time <= ?1";
    let mut statement = connection.prepare_cached(sql)?;
    let mut unused = Vec::new();
    for row in statement.query_map([before], |row| Ok((row.get(0)?, row.get(1)?)))? {
        let (path, bytes): (String, i64) = row?;
        let is_source = |end: usize| sources.contains(&path[..end]);
        let mut ends = path
            .match_indices('/')
            .map(|(at, _)| at)
            .chain([path.len()]);
        if !ends.any(is_source) {
            unused.push((path, bytes.unsigned_abs()));
        }
    }
    Ok(unused)
}
