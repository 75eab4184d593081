//! What deployments need of the registry, beyond what [`Write::apply`] refuses to delete.
//!
//! These checks come before a write is proposed. As a part of it, they would refuse writes in old
//! logs that have been applied.

use rusqlite::Connection;

use super::{Deployment, deployments};
use crate::error::{RunsError, invalid};
use crate::registry::{ModelWrite, Version};
use crate::rollout::rollout;
use crate::write::Write;

impl Deployment {
    /// The version that it serves, and the one that is being rolled out in its place.
    ///
    /// # Errors
    /// [`RunsError::Database`].
    pub fn versions_in_use(&self, connection: &Connection) -> Result<Vec<i64>, RunsError> {
        let next = match rollout(connection, &self.model) {
            Err(RunsError::Refused(_)) => None,
            found => Some(found?),
        };
        let next = next.filter(|next| next.is_open() && self.spec.selector() == Some(&*next.alias));
        let served = self.version(connection)?.into_iter();
        Ok(served.chain(next.map(|next| next.version)).collect())
    }
}

/// Refuses a write that deletes what a deployment needs to start a server: its alias, the only
/// version of its model, or files of a version.
///
/// # Errors
/// [`RunsError::Refused`] names the deployment.
pub fn check_not_needed(connection: &Connection, write: &Write) -> Result<(), RunsError> {
    for deployment in deployments(connection)? {
        if let Some(what) = deleted_need(connection, &deployment, write)? {
            let name = &deployment.name;
            return Err(invalid(format!(
                "the deployment {name} needs {what}: switch it to another version, or delete the deployment first"
            )));
        }
    }
    Ok(())
}

fn deleted_need(
    connection: &Connection,
    deployment: &Deployment,
    write: &Write,
) -> Result<Option<String>, RunsError> {
    let model = &deployment.model;
    let selector = deployment.spec.selector();
    match write {
        Write::Model(ModelWrite::Alias {
            name,
            alias,
            version: None,
            ..
        }) if name == model && selector == Some(alias.as_str()) => {
            Ok(Some(format!("the alias {alias} of {model}")))
        }
        // While there are other versions, its servers switch to the newest of them.
        Write::Model(ModelWrite::DeleteVersion { name, version, .. })
            if name == model && selector.is_none() =>
        {
            let sql = "SELECT count(*) = 1 AND max(version) = ?2 FROM versions WHERE model = ?1";
            let is_only: bool = connection.query_row(sql, (model, version), |row| row.get(0))?;
            Ok(is_only.then(|| format!("version {version} of {model}, which is the only one")))
        }
        Write::File {
            path,
            content: None,
            ..
        } => {
            let deleted = format!("mlflow-artifacts:/{path}/");
            for number in deployment.versions_in_use(connection)? {
                let folder = match Version::open(connection, model, number) {
                    Err(RunsError::Refused(_)) => continue,
                    found => format!("{}/", found?.location(connection)?.trim_end_matches('/')),
                };
                // A file of the version, or a folder that contains them.
                if deleted.starts_with(&folder) || folder.starts_with(&deleted) {
                    return Ok(Some(format!("the files of version {number} of {model}")));
                }
            }
            Ok(None)
        }
        _ => Ok(None),
    }
}
