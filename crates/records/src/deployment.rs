//! Deployments: models that are served on the fleet.

use std::collections::BTreeMap;

use bonfire_spec::spec::StoredDeploymentSpec;
use rusqlite::Connection;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::check;
use crate::error::{RunsError, invalid, not_found};
use crate::monitor::{self, Report};
use crate::read;
use crate::write::WriteResult;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Deployment {
    pub name: String,
    /// The registered model, without version or alias.
    pub model: String,
    /// The file with `kind: deployment`.
    pub spec: StoredDeploymentSpec,
    /// Time of the last alert of each kind, and of the last start of retraining (`retrain`), in milliseconds since 1970.
    #[serde(default, rename = "alerts")]
    pub last_alerts_ms: BTreeMap<String, i64>,
    /// Minimum time between two alerts of the same kind in milliseconds.
    #[serde(default = "day", rename = "every")]
    pub alert_interval_ms: i64,
    /// A [`Retrain`], as the client has sent it.
    #[serde(default)]
    pub retrain: Option<Value>,
    /// The sweep of the current retraining. Empty if there is none.
    #[serde(default)]
    pub retraining: String,
}

/// How to train again after an alert.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retrain {
    /// The canonical text of the spec.
    pub spec: Option<String>,
    /// The dataset whose newest version it uses.
    pub dataset: Option<String>,
    /// The validation rows as `NAME@VERSION`, without the features of `data.join`.
    pub valid: Option<String>,
}

impl Retrain {
    /// Reads [`Deployment::retrain`]. Without one, all fields are `None`.
    pub fn read(retrain: Option<&Value>) -> Retrain {
        let read = retrain.and_then(|retrain| Retrain::deserialize(retrain).ok());
        read.unwrap_or_default()
    }
}

impl Deployment {
    /// A deployment that has had no alerts.
    pub fn new(name: String, model: String, spec: StoredDeploymentSpec) -> Deployment {
        Deployment {
            name,
            model,
            spec,
            last_alerts_ms: BTreeMap::new(),
            alert_interval_ms: day(),
            retrain: None,
            retraining: String::new(),
        }
    }

    /// Whether the last alert of this kind was long enough ago.
    pub fn may_alert(&self, kind: &str, time: i64) -> bool {
        let last = self.last_alerts_ms.get(kind);
        last.is_none_or(|last| last + self.alert_interval_ms <= time)
    }

    /// The version of the model that it serves: the one in its file, or that of the alias there, or else the newest.
    ///
    /// # Errors
    /// [`RunsError::Database`].
    pub fn version(&self, connection: &Connection) -> Result<Option<i64>, RunsError> {
        let selector = self.spec.selector().unwrap_or_default();
        if let Ok(version) = selector.parse() {
            return Ok(Some(version));
        }
        let sql = "SELECT CASE ?2 WHEN '' THEN (SELECT max(version) FROM versions WHERE model = ?1) \
                   ELSE (SELECT version FROM aliases WHERE model = ?1 AND alias = ?2) END";
        Ok(connection.query_row(sql, (&self.model, selector), |row| row.get(0))?)
    }
}

fn day() -> i64 {
    24 * 3_600_000
}

/// All deployments, sorted by name, except for those whose JSON is invalid.
///
/// # Errors
/// [`RunsError::Database`].
pub fn deployments(connection: &Connection) -> Result<Vec<Deployment>, RunsError> {
    let mut statement = connection.prepare_cached("SELECT json FROM deployments ORDER BY name")?;
    let found = statement.query_map([], |row| row.get::<_, String>(0))?;
    let mut all = Vec::new();
    for json in found {
        all.extend(serde_json::from_str::<Deployment>(&json?).ok());
    }
    Ok(all)
}

/// Refuses to rename or delete a model, or to delete one `version`, while a deployment serves it.
pub(crate) fn check_unused(
    connection: &Connection,
    model: &str,
    version: Option<i64>,
) -> Result<(), RunsError> {
    let mut all = deployments(connection)?;
    all.retain(|deployment| deployment.model == model);
    for deployment in all {
        let name = &deployment.name;
        // Otherwise its servers use the newest version, and switch to the one before.
        let is_fixed = deployment.spec.selector().is_some();
        match version {
            None => {
                return Err(invalid(format!(
                    "the deployment {name} serves {model}: delete the deployment before you rename or delete the model"
                )));
            }
            Some(version) if is_fixed && deployment.version(connection)? == Some(version) => {
                return Err(invalid(format!(
                    "the deployment {name} serves version {version} of {model}: switch it to another version, or delete the deployment first"
                )));
            }
            Some(_) => {}
        }
    }
    Ok(())
}

/// # Errors
/// [`RunsError::Refused`]: it does not exist.
pub fn deployment(connection: &Connection, name: &str) -> Result<Deployment, RunsError> {
    let sql = "SELECT json FROM deployments WHERE name = ?1";
    let found = read::query_json(connection, sql, [name])?;
    found.ok_or_else(|| {
        not_found(format!(
            "there is no deployment {name}; bonfire deployment list shows all"
        ))
    })
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ServingWrite {
    /// What a server of a model has counted, with the time in milliseconds since 1970.
    Report {
        model: String,
        report: Report,
        time: i64,
    },
    Put(Box<Deployment>),
    /// Records the time of an alert, or of the start of retraining. The result is [`WriteResult::Nothing`] if the last one of this kind was
    /// too recent.
    Alert {
        deployment: String,
        #[serde(default)]
        kind: String,
        time: i64,
    },
    Delete(String),
}

pub(crate) fn apply(
    connection: &Connection,
    write: ServingWrite,
) -> Result<WriteResult, RunsError> {
    match write {
        ServingWrite::Report {
            model,
            report,
            time,
        } => return monitor::apply(connection, &model, report, time),
        ServingWrite::Put(new) => {
            check::name("deployment", &new.name, 64)?;
            let json = serde_json::to_string(&new).unwrap_or_default();
            let sql = "INSERT OR REPLACE INTO deployments VALUES (?1, ?2)";
            connection.execute(sql, (&new.name, json))?;
        }
        ServingWrite::Alert {
            deployment: name,
            kind,
            time,
        } => {
            let mut found = deployment(connection, &name)?;
            if found.may_alert(&kind, time) {
                found.last_alerts_ms.insert(kind, time);
                apply(connection, ServingWrite::Put(Box::new(found)))?;
                return Ok(WriteResult::Number(time));
            }
        }
        ServingWrite::Delete(name) => {
            deployment(connection, &name)?;
            connection.execute("DELETE FROM deployments WHERE name = ?1", [name])?;
        }
    }
    Ok(WriteResult::Nothing)
}
