//! Registered models with their versions and aliases.

use rusqlite::Connection;
use rusqlite::types::{ToSql, Value as SqlValue};
use serde::{Deserialize, Serialize};

use crate::check;
use crate::deployment::check_unused;
use crate::error::{RunsError, exists, invalid, not_found};
use crate::logged::{find_location, logged_model};
use crate::read::{Pair, pairs, query_one};
use crate::rollout;
use crate::write::{WriteResult, put_tags};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Alias {
    pub alias: String,
    pub version: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RegisteredModel {
    pub name: String,
    pub description: String,
    pub creation_timestamp: i64,
    pub last_updated_timestamp: i64,
    pub tags: Vec<Pair>,
    pub aliases: Vec<Alias>,
    pub latest_versions: Vec<Version>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Version {
    pub name: String,
    pub version: String,
    pub source: String,
    pub run_id: String,
    pub status: String,
    pub description: String,
    pub current_stage: String,
    pub creation_timestamp: i64,
    pub last_updated_timestamp: i64,
    pub tags: Vec<Pair>,
    pub aliases: Vec<String>,
}

/// Changes of registered models. Times are in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ModelWrite {
    Create {
        name: String,
        description: String,
        tags: Vec<Pair>,
        time: i64,
    },
    Rename {
        name: String,
        new: String,
        time: i64,
    },
    Describe {
        name: String,
        description: String,
        time: i64,
    },
    Delete {
        name: String,
    },
    Tag {
        name: String,
        /// `None`: for the model itself.
        version: Option<i64>,
        key: String,
        /// `None` removes it.
        value: Option<String>,
    },
    /// Points an alias to a version; `None` removes it.
    Alias {
        name: String,
        alias: String,
        version: Option<i64>,
        /// The version to which it must point before the change; 0: none.
        expected: Option<i64>,
        time: i64,
        user: String,
    },
    CreateVersion {
        name: String,
        source: String,
        run: String,
        description: String,
        tags: Vec<Pair>,
        time: i64,
    },
    DescribeVersion {
        name: String,
        version: i64,
        description: String,
        time: i64,
    },
    StageVersion {
        name: String,
        version: i64,
        stage: String,
        /// Whether to archive the other versions in this stage.
        #[serde(default)]
        archives_others: bool,
        time: i64,
    },
    DeleteVersion {
        name: String,
        version: i64,
        #[serde(default)]
        time: i64,
    },
}

/// # Errors
/// [`RunsError::Refused`]: it does not exist.
pub fn model(connection: &Connection, name: impl ToSql) -> Result<RegisteredModel, RunsError> {
    let sql = "SELECT name, description, created, updated FROM models WHERE name = ?1";
    let found = query_one(connection, sql, [name], |row| {
        let name: String = row.get(0)?;
        let mut aliases =
            connection.prepare_cached("SELECT alias, version FROM aliases WHERE model = ?1")?;
        let aliases = aliases.query_map([&name], |row| {
            Ok(Alias {
                alias: row.get(0)?,
                version: row.get::<_, i64>(1)?.to_string(),
            })
        })?;
        Ok(RegisteredModel {
            description: row.get(1)?,
            creation_timestamp: row.get(2)?,
            last_updated_timestamp: row.get(3)?,
            tags: pairs(connection, "model_tags", &name)?,
            aliases: aliases.collect::<Result<_, _>>()?,
            latest_versions: Vec::new(),
            name,
        })
    })?;
    let missing = || not_found("there is no registered model of that name");
    let mut found = found.ok_or_else(missing)?;
    // The newest version in each stage, beginning with the newest of all.
    let sql = "SELECT max(number) FROM versions WHERE model = ?1 GROUP BY stage ORDER BY 1 DESC";
    let mut statement = connection.prepare_cached(sql)?;
    let numbers = statement.query_map([&found.name], |row| row.get::<_, SqlValue>(0))?;
    for number in numbers {
        let version = version_by_number(connection, number?)?;
        found.latest_versions.push(version);
    }
    Ok(found)
}

/// An entry in the history of an alias.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AliasChange {
    pub alias: String,
    /// `None`: it was removed.
    pub version: Option<i64>,
    pub time: i64,
    /// The name of the user's token.
    pub user: String,
}

/// All changes of a model's aliases, newest first.
///
/// # Errors
/// [`RunsError::Refused`]: the model does not exist.
pub fn alias_history(connection: &Connection, name: &str) -> Result<Vec<AliasChange>, RunsError> {
    model(connection, name)?;
    let sql = "SELECT alias, version, time, user FROM alias_history WHERE model = ?1 ORDER BY number DESC";
    let mut statement = connection.prepare_cached(sql)?;
    let changes = statement.query_map([name], |row| {
        Ok(AliasChange {
            alias: row.get(0)?,
            version: row.get(1)?,
            time: row.get(2)?,
            user: row.get(3)?,
        })
    })?;
    Ok(changes.collect::<Result<_, _>>()?)
}

impl Version {
    /// # Errors
    /// [`RunsError::Refused`]: it does not exist.
    pub fn open(connection: &Connection, name: &str, version: i64) -> Result<Version, RunsError> {
        version_by_number(
            connection,
            SqlValue::Integer(find(connection, name, version)?),
        )
    }

    /// The version to which an alias points.
    ///
    /// # Errors
    /// As [`Version::open`].
    pub fn by_alias(
        connection: &Connection,
        name: &str,
        alias: &str,
    ) -> Result<Version, RunsError> {
        model(connection, name)?;
        let sql = "SELECT version FROM aliases WHERE model = ?1 AND alias = ?2";
        match query_one(connection, sql, [name, alias], |row| row.get(0))? {
            Some(version) => Version::open(connection, name, version),
            None => Err(invalid(format!("{name} has no alias {alias}"))),
        }
    }

    /// The location of its files.
    ///
    /// # Errors
    /// [`RunsError::Database`].
    pub fn location(&self, connection: &Connection) -> Result<String, RunsError> {
        match self.source.strip_prefix("models:/") {
            Some(id) => find_location(connection, id),
            None => Ok(self.source.clone()),
        }
    }
}

/// The source of a new version. A copy of another version, `models:/NAME/VERSION`, gets the location of its files.
///
/// # Errors
/// [`RunsError::Refused`]: there is no such version.
pub fn resolve_source(connection: &Connection, source: String) -> Result<String, RunsError> {
    let copied = source.strip_prefix("models:/");
    if let Some((name, version)) = copied.and_then(|copied| copied.rsplit_once('/'))
        && let Ok(version) = version.parse()
    {
        return Version::open(connection, name, version)?.location(connection);
    }
    Ok(source)
}

pub(crate) fn version_by_number(
    connection: &Connection,
    number: SqlValue,
) -> Result<Version, RunsError> {
    let sql = "SELECT model, version, source, run, description, stage, created, updated, number \
               FROM versions WHERE number = ?1";
    let mut statement = connection.prepare_cached(sql)?;
    Ok(statement.query_row([number], |row| {
        let name: String = row.get(0)?;
        let version: i64 = row.get(1)?;
        let mut aliases = connection
            .prepare_cached("SELECT alias FROM aliases WHERE model = ?1 AND version = ?2")?;
        let aliases = aliases.query_map((&name, version), |row| row.get(0))?;
        Ok(Version {
            name,
            version: version.to_string(),
            source: row.get(2)?,
            run_id: row.get(3)?,
            status: "READY".to_owned(),
            description: row.get(4)?,
            current_stage: row.get(5)?,
            creation_timestamp: row.get(6)?,
            last_updated_timestamp: row.get(7)?,
            tags: pairs(connection, "version_tags", row.get::<_, i64>(8)?)?,
            aliases: aliases.collect::<Result<_, _>>()?,
        })
    })?)
}

/// The number of a version in the database, which is unique over all models.
fn find(connection: &Connection, name: &str, version: i64) -> Result<i64, RunsError> {
    model(connection, name)?;
    let sql = "SELECT number FROM versions WHERE model = ?1 AND version = ?2";
    let found = query_one(connection, sql, (name, version), |row| row.get(0))?;
    found.ok_or_else(|| not_found(format!("{name} has no version {version}")))
}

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
