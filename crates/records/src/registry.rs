//! Registered models with their versions and aliases.

mod changes;

use rusqlite::Connection;
use rusqlite::types::{ToSql, Value as SqlValue};
use serde::{Deserialize, Serialize};

use crate::error::{RunsError, invalid, not_found};
use crate::logged::find_location;
use crate::read::{Pair, pairs, query_all, query_one};

pub(crate) use self::changes::apply;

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
        let sql = "SELECT alias, version FROM aliases WHERE model = ?1";
        let aliases = query_all(connection, sql, [&name], |row| {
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
            aliases,
            latest_versions: Vec::new(),
            name,
        })
    })?;

    let missing = || not_found("there is no registered model of that name");
    let mut found = found.ok_or_else(missing)?;
    // The newest version in each stage, beginning with the newest of all.
    let sql = "SELECT max(number) FROM versions WHERE model = ?1 GROUP BY stage ORDER BY 1 DESC";
    for number in query_all(connection, sql, [&found.name], |row| row.get(0))? {
        let version = version_by_number(connection, number)?;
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
    let changes = query_all(connection, sql, [name], |row| {
        Ok(AliasChange {
            alias: row.get(0)?,
            version: row.get(1)?,
            time: row.get(2)?,
            user: row.get(3)?,
        })
    })?;
    Ok(changes)
}

impl Version {
    /// # Errors
    /// [`RunsError::Refused`]: it does not exist.
    pub fn open(connection: &Connection, name: &str, version: i64) -> Result<Version, RunsError> {
        version_by_number(connection, find(connection, name, version)?.into())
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

/// The source of a new version. A copy of another version, `models:/NAME/VERSION`, gets the
/// location of its files.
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
        let sql = "SELECT alias FROM aliases WHERE model = ?1 AND version = ?2";
        let aliases = query_all(connection, sql, (&name, version), |row| row.get(0))?;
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
            aliases,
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
