//! Refuses `--anew` while the stored group can still work. A new group would stop the other
//! coordinators, and drop everything that they have stored without this one.

use std::path::Path;

use bonfire_proto::Token;

use super::bootstrap::PeerStatus;
use super::requests::{PeerError, request_statuses};
use crate::config::error::StartError;
use crate::replication::group::stored_nodes;

/// Asks the stored members, whatever `--join` lists. This coordinator counts towards the majority,
/// because it would complete one if it started as usual.
pub(super) async fn check_majority_is_lost(data: &Path, token: &Token) -> Result<(), StartError> {
    let Some(group) = stored_nodes(data) else {
        return Ok(());
    };

    let requests = request_statuses(group.others().map(|(_, address)| address), token);
    let mut running = Vec::new();
    for (address, status) in requests.join_all().await {
        if is_in_group(status) {
            running.push(address);
        }
    }
    running.sort();

    let has_majority = 2 * (running.len() + 1) > group.addresses.len();
    if has_majority && !running.is_empty() {
        return Err(StartError::MajorityRuns { running });
    }
    Ok(())
}

/// A replacement with a new data directory belongs to no group yet, and has nothing to lose.
fn is_in_group(status: Result<PeerStatus, PeerError>) -> bool {
    match status {
        Ok(status) => !status.addresses.is_empty(),
        // The token may have been replaced while this coordinator was stopped.
        Err(PeerError::OtherToken | PeerError::OtherRelease(_) | PeerError::WaitsForUpgrade) => {
            true
        }
        Err(PeerError::Failed(_)) => false,
    }
}
