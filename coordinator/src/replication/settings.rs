//! Asks the other coordinators whether their version of bonfire supports the [newer
//! settings](bonfire_domain::model::settings) that a spec uses, and the log entries that the leader
//! writes by itself.

use std::time::Duration;

use bonfire_domain::model::settings;
use bonfire_domain::spec::Spec;
use bytes::Bytes;
use http::Method;
use serde::Deserialize;

use super::group::Coordinators;
use super::replicator::Replicator;

/// A coordinator that does not respond in this time is skipped, so that it does not keep sweeps
/// from starting. If it lacks a setting, it stops at the sweep's log entry when it comes back.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A part of the status of a coordinator.
#[derive(Deserialize)]
struct Status {
    id: u64,
    #[serde(default)]
    settings: Vec<String>,
}

/// Checks that all coordinators that respond support the settings of `spec`.
///
/// # Errors
/// A message that says which coordinator lacks which setting, and what to do.
pub(crate) async fn check(
    replicator: &Replicator,
    nodes: &Coordinators,
    spec: &Spec,
) -> Result<(), String> {
    if !settings::needs_check(spec) {
        return Ok(());
    }
    for status in statuses(replicator).await {
        if let Some(address) = nodes.addresses.get(&status.id) {
            let name = format!("the coordinator {address}");
            settings::check(spec, &name, &status.settings)?;
        }
    }
    Ok(())
}

/// For each other coordinator that responds, by its id: whether it lists this name as known.
pub(crate) async fn who_knows(replicator: &Replicator, name: &str) -> Vec<(u64, bool)> {
    let knows = |status: Status| (status.id, status.settings.iter().any(|known| known == name));
    statuses(replicator).await.into_iter().map(knows).collect()
}

/// The statuses of the other coordinators that respond.
async fn statuses(replicator: &Replicator) -> Vec<Status> {
    let mut statuses = Vec::new();
    for client in replicator.clients() {
        let response = client.call(Method::GET, "/v1/peers", Bytes::new());
        if let Ok(Ok((_, body))) = tokio::time::timeout(RESPONSE_TIMEOUT, response).await
            && let Ok(status) = serde_json::from_slice(&body)
        {
            statuses.push(status);
        }
    }
    statuses
}
