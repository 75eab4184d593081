//! Checks and applies changes of registered models.

use rusqlite::Connection;
use rusqlite::types::Value as SqlValue;

use super::{ModelWrite, find, model};
use crate::check;
use crate::deployment::check_unused;
use crate::error::{RunsError, exists, invalid};
use crate::logged::logged_model;
use crate::read::{Pair, query_one};
use crate::rollout;
use crate::write::{WriteResult, put_tags};

fn check_name(connection: &Connection, name: &str) -> Result<(), RunsError> {
    check::name("registered model", name, 256)?;
    if name.contains(['/', ':']) {
        return Err(invalid(format!(
            "{name:?} cannot be the name of a model: it must not contain / or :"
        )));
    }
    match model(connection, name) {
        Ok(_) => Err(exists(format!("there is a registered model {name}"))),
        Err(RunsError::Refused(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

fn check_alias(alias: &str) -> Result<(), RunsError> {
    check::length("the alias", alias, check::ALIAS_MAX)?;
    let is_allowed = |c: char| c.is_alphanumeric() || c == '_' || c == '-';
    let is_version = alias
        .strip_prefix(['v', 'V'])
        .is_some_and(|rest| !rest.is_empty() && rest.chars().all(|c| c.is_ascii_digit()));
    let is_reserved = is_version || alias.eq_ignore_ascii_case("latest");
    if !alias.is_empty() && alias.chars().all(is_allowed) && !is_reserved {
        Ok(())
    } else {
        Err(invalid(format!(
            "{alias:?} cannot be an alias: use letters, digits, _ and -; latest and names such as v1 are reserved"
        )))
    }
}

pub(crate) fn apply(connection: &Connection, write: ModelWrite) -> Result<WriteResult, RunsError> {
    let touch = |name: &str, time: i64| {
        let sql = "UPDATE models SET updated = ?2 WHERE name = ?1";
        connection.prepare_cached(sql)?.execute((name, time))
    };
    match write {
        ModelWrite::Create {
            name,
            description,
            tags,
            time,
        } => {
            check_name(connection, &name)?;
            let sql = "INSERT INTO models VALUES (?1, ?2, ?3, ?3, 0)";
            connection.execute(sql, (&name, description, time))?;
            put_tags(connection, "model_tags", &name, &tags, check::MODEL_TAG_MAX)?;
        }
        ModelWrite::Rename { name, new, time } => {
            model(connection, &name)?;
            check_name(connection, &new)?;
            check_unused(connection, &name, None)?; // its servers look for the old name
            let sql = "UPDATE models SET name = ?2, updated = ?3 WHERE name = ?1";
            connection.execute(sql, (name, new, time))?;
        }
        ModelWrite::Describe {
            name,
            description,
            time,
        } => {
            model(connection, &name)?;
            let sql = "UPDATE models SET description = ?2, updated = ?3 WHERE name = ?1";
            connection.execute(sql, (name, description, time))?;
        }
        ModelWrite::Delete { name } => {
            model(connection, &name)?;
            check_unused(connection, &name, None)?;
            connection.execute("DELETE FROM models WHERE name = ?1", [name])?;
        }
        ModelWrite::Tag {
            name,
            version,
            key,
            value,
        } => {
            let (table, owner) = match version {
                Some(version) => (
                    "version_tags",
                    SqlValue::Integer(find(connection, &name, version)?),
                ),
                None => {
                    model(connection, &name)?;
                    ("model_tags", SqlValue::Text(name))
                }
            };
            match value {
                Some(value) => {
                    let tags = [Pair { key, value }];
                    put_tags(connection, table, owner, &tags, check::MODEL_TAG_MAX)?;
                }
                None => {
                    let sql = format!("DELETE FROM {table} WHERE owner = ?1 AND key = ?2");
                    connection.execute(&sql, (owner, key))?;
                }
            }
        }
        ModelWrite::Alias {
            name,
            alias,
            version,
            expected,
            time,
            user,
        } => {
            model(connection, &name)?;
            let sql = "SELECT version FROM aliases WHERE model = ?1 AND alias = ?2";
            let current: Option<i64> =
                query_one(connection, sql, (&name, &alias), |row| row.get(0))?;
            if let Some(expected) = expected.filter(|expected| *expected != current.unwrap_or(0)) {
                let current = current.map_or("nothing".to_owned(), |v| format!("version {v}"));
                return Err(invalid(match expected {
                    0 => format!("{name} already has the alias {alias}, which points to {current}"),
                    _ => format!(
                        "{alias} of {name} points to {current}, not to version {expected}; somebody else has changed it"
                    ),
                }));
            }
            match version {
                Some(version) => {
                    check_alias(&alias)?;
                    find(connection, &name, version)?;
                    let sql = "INSERT OR REPLACE INTO aliases VALUES (?1, ?2, ?3)";
                    connection.execute(sql, (&name, &alias, version))?;
                }
                None => {
                    let sql = "DELETE FROM aliases WHERE model = ?1 AND alias = ?2";
                    connection.execute(sql, (&name, &alias))?;
                }
            }
            if version != current {
                let sql = "INSERT INTO alias_history (model, alias, version, time, user) VALUES (?1, ?2, ?3, ?4, ?5)";
                connection.execute(sql, (name, alias, version, time, user))?;
            }
        }
        ModelWrite::CreateVersion {
            name,
            source,
            run,
            description,
            tags,
            time,
        } => {
            model(connection, &name)?;
            // A logged model has a run.
            let run = match source.strip_prefix("models:/") {
                Some(id) if run.is_empty() => {
                    let logged = logged_model(connection, id)?;
                    logged.run().unwrap_or_default().to_owned()
                }
                _ => run,
            };
            let sql = "UPDATE models SET versions = versions + 1, updated = ?2 \
                       WHERE name = ?1 RETURNING versions";
            let version: i64 = connection.query_row(sql, (&name, time), |row| row.get(0))?;
            let sql = "INSERT INTO versions (model, version, source, run, description, stage, created, updated) \
                       VALUES (?1, ?2, ?3, ?4, ?5, 'None', ?6, ?6)";
            connection.execute(sql, (&name, version, source, run, description, time))?;
            let number = connection.last_insert_rowid();
            put_tags(
                connection,
                "version_tags",
                number,
                &tags,
                check::MODEL_TAG_MAX,
            )?;
            return Ok(WriteResult::Number(version));
        }
        ModelWrite::DescribeVersion {
            name,
            version,
            description,
            time,
        } => {
            let number = find(connection, &name, version)?;
            let sql = "UPDATE versions SET description = ?2, updated = ?3 WHERE number = ?1";
            connection.execute(sql, (number, description, time))?;
            touch(&name, time)?;
        }
        ModelWrite::StageVersion {
            name,
            version,
            stage,
            archives_others,
            time,
        } => {
            let stages = ["None", "Staging", "Production", "Archived"];
            let known_stage = stages
                .iter()
                .find(|known_stage| known_stage.eq_ignore_ascii_case(&stage));
            let stage = known_stage.ok_or_else(|| {
                invalid(format!(
                    "unknown stage {stage:?}; use {}",
                    stages.join(", ")
                ))
            })?;
            let number = find(connection, &name, version)?;
            if archives_others && *stage != "None" {
                let sql = "UPDATE versions SET stage = 'Archived', updated = ?4 \
                           WHERE model = ?1 AND stage = ?2 AND number <> ?3";
                connection.execute(sql, (&name, stage, number, time))?;
            }
            let sql = "UPDATE versions SET stage = ?2, updated = ?3 WHERE number = ?1";
            connection.execute(sql, (number, stage, time))?;
            touch(&name, time)?;
        }
        ModelWrite::DeleteVersion {
            name,
            version,
            time,
        } => {
            let number = find(connection, &name, version)?;
            check_unused(connection, &name, Some(version))?;
            connection.execute("DELETE FROM versions WHERE number = ?1", [number])?;
            let sql = "DELETE FROM aliases WHERE model = ?1 AND version = ?2";
            connection.execute(sql, (&name, version))?;
            if let Ok(mut found) = rollout::rollout(connection, &name)
                && found.version == version
                && found.is_open()
            {
                found.set_state(rollout::RolloutState::Aborted);
                let what = format!("version {version} was deleted");
                found.note(time, what, String::new());
                rollout::put(connection, &found)?;
            }
        }
    }

    Ok(WriteResult::Nothing)
}
