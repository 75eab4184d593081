//! Deployments: models that are served on the fleet.

mod needs;

use std::collections::BTreeMap;

use bonfire_spec::spec::StoredDeploymentSpec;
use rusqlite::Connection;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::needs::check_not_needed;
use crate::check;
use crate::error::{RunsError, invalid, not_found};
use crate::monitor::{self, Report};
use crate::read;
use crate::registry::{self, ModelWrite};
use crate::rollout::{self, RolloutWrite};
use crate::write::WriteResult;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Deployment {
    pub name: String,
    /// The registered model, without version or alias.
    pub model: String,
    /// The file with `kind: deployment`.
    pub spec: StoredDeploymentSpec,
    /// Time of the last alert of each kind, and of the last start of retraining (`retrain`), in
    /// milliseconds since 1970.
    #[serde(default, rename = "alerts")]
    pub last_alerts_ms: BTreeMap<String, i64>,
    /// Minimum time between two alerts of the same kind in milliseconds.
    #[serde(default = "day", rename = "every")]
    pub alert_interval_ms: i64,
    /// A [`Retrain`], as the client has sent it.
    #[serde(default)]
    pub retrain: Option<Value>,
    /// The sweep of the current retraining. Empty if there is none. Only earlier versions store it.
    #[serde(default)]
    pub retraining: String,
    /// The leader's records of the newest retrainings, the oldest first. Only
    /// [`ServingWrite::Retrain`] changes them.
    #[serde(default)]
    pub retrainings: Vec<Value>,
    /// Number of changes of `retrainings`.
    #[serde(default)]
    pub revision: u64,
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
            retrainings: Vec::new(),
            revision: 0,
        }
    }

    /// Whether the last alert of this kind was long enough ago.
    pub fn may_alert(&self, kind: &str, time: i64) -> bool {
        let last = self.last_alerts_ms.get(kind);
        last.is_none_or(|last| last + self.alert_interval_ms <= time)
    }

    /// The version of the model that it serves: the one in its file, or that of the alias there, or
    /// else the newest.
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
    let sql = "SELECT json FROM deployments ORDER BY name";
    let found: Vec<String> = read::query_all(connection, sql, [], |row| row.get(0))?;
    let parse = |json: &String| serde_json::from_str(json).ok();
    Ok(found.iter().filter_map(parse).collect())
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
    /// Records the time of an alert. The result is [`WriteResult::Nothing`] if the last one of this
    /// kind was too recent.
    Alert {
        deployment: String,
        #[serde(default)]
        kind: String,
        time: i64,
    },
    Delete(String),
    /// Replaces the retrainings of a deployment. Nothing happens, and the result is
    /// [`WriteResult::Nothing`], if they have changed since `revision`.
    Retrain {
        deployment: String,
        revision: u64,
        retrainings: Vec<Value>,
        with: Option<Box<RetrainEffect>>,
    },
}

/// What happens together with a change of a retraining, or not at all.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RetrainEffect {
    /// An alert has started it at this time.
    Alert(i64),
    /// The number of the new version becomes the `version` of the last retraining.
    Register(ModelWrite),
    RollOut(RolloutWrite),
}

/// The key of [`Deployment::last_alerts_ms`] for the start of a retraining.
pub const RETRAIN_ALERT: &str = "retrain";

fn store(connection: &Connection, deployment: &Deployment) -> Result<(), RunsError> {
    let json = serde_json::to_string(deployment).unwrap_or_default();
    let sql = "INSERT OR REPLACE INTO deployments VALUES (?1, ?2)";
    connection.execute(sql, (&deployment.name, json))?;
    Ok(())
}

fn apply_effect(
    connection: &Connection,
    deployment: &mut Deployment,
    effect: RetrainEffect,
) -> Result<(), RunsError> {
    match effect {
        RetrainEffect::Alert(time) => {
            let alerts = &mut deployment.last_alerts_ms;
            alerts.insert(RETRAIN_ALERT.to_owned(), time);
        }
        RetrainEffect::Register(write) => {
            if let WriteResult::Number(version) = registry::apply(connection, write)?
                && let Some(Value::Object(last)) = deployment.retrainings.last_mut()
            {
                last.insert("version".to_owned(), version.into());
            }
        }
        RetrainEffect::RollOut(write) => {
            rollout::apply(connection, write)?;
        }
    }
    Ok(())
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
        ServingWrite::Put(mut new) => {
            check::name("deployment", &new.name, 64)?;
            let old = deployment(connection, &new.name).ok();
            let kept = old.map(|old| (old.retrainings, old.revision));
            (new.retrainings, new.revision) = kept.unwrap_or_default();
            store(connection, &new)?;
        }
        ServingWrite::Retrain {
            deployment: name,
            revision,
            retrainings,
            with,
        } => {
            let mut found = deployment(connection, &name)?;
            if found.revision == revision {
                found.retrainings = retrainings;
                found.revision = revision + 1;
                found.retraining.clear();
                if let Some(effect) = with {
                    apply_effect(connection, &mut found, *effect)?;
                }
                store(connection, &found)?;
                return Ok(WriteResult::Number(found.revision.cast_signed()));
            }
        }
        ServingWrite::Alert {
            deployment: name,
            kind,
            time,
        } => {
            let mut found = deployment(connection, &name)?;
            if found.may_alert(&kind, time) {
                found.last_alerts_ms.insert(kind, time);
                store(connection, &found)?;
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
