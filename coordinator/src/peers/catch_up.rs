//! Before a backup of a coordinator in a group: waits until that coordinator has everything that
//! the group has acknowledged. This code runs in the backup's process, not in the coordinator's.

use std::path::Path;
use std::time::{Duration, Instant};

use bonfire_domain::model::metric::ReportBatch;
use bonfire_proto::Token;

use super::bootstrap::PeerStatus;
use super::requests::{PeerError, get_bytes, get_json};
use crate::config::data_dir::discover;
use crate::replication::group::{Coordinators, has_others, stored_nodes};

/// How long to wait for the other coordinators to respond, and for this coordinator to catch up.
const TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);

/// Why a coordinator may lack changes of its group.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CatchUpError {
    #[error("this coordinator is stopped")]
    Stopped,
    #[error("this coordinator does not reach a majority of the coordinators")]
    NoMajority,
    #[error("this coordinator does not catch up with the others")]
    TooSlow,
    #[error("this coordinator does not answer")]
    Unresponsive,
    #[error("this coordinator has bonfire {0}, so only that version can ask the others")]
    OtherRelease(String),
}

/// Waits until this coordinator has caught up, and returns the metrics and log lines in the
/// journals of the other coordinators. These reports are not in the Raft log. Each is only
/// guaranteed to be on a majority, so this coordinator may lack some.
///
/// # Errors
/// It cannot be shown that the data directory has all changes up to this call.
pub(crate) async fn catch_up(data: &Path) -> Result<Vec<ReportBatch>, CatchUpError> {
    if !has_others(data) {
        return Ok(Vec::new());
    }
    let deadline = Instant::now() + TIMEOUT;
    loop {
        // The group is read before each try, because it may change.
        let (nodes, token) = read_group(data).ok_or(CatchUpError::Stopped)?;
        if let Some(Err(PeerError::OtherRelease(version))) = own_status(&nodes, &token).await {
            return Err(CatchUpError::OtherRelease(version));
        }
        match try_once(&nodes, &token, deadline).await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(PAUSE).await,
            result => return result,
        }
    }
}

/// Whether the data directory belongs to a coordinator in a group, and that coordinator is stopped
/// or hangs.
pub async fn is_silent_member(data: &Path) -> bool {
    let is_silent = async {
        let Some((nodes, token)) = read_group(data) else {
            return true;
        };
        let status = own_status(&nodes, &token).await;
        !matches!(status, Some(Ok(_) | Err(PeerError::OtherRelease(_))))
    };
    has_others(data) && is_silent.await
}

/// `None` if this coordinator is no member of the group.
async fn own_status(nodes: &Coordinators, token: &Token) -> Option<Result<PeerStatus, PeerError>> {
    let address = nodes.addresses.get(&nodes.own_id)?;
    Some(get_json(address, token, "/v1/peers").await)
}

fn read_group(data: &Path) -> Option<(Coordinators, Token)> {
    let (_, token) = discover(data)?;
    Some((stored_nodes(data)?, token))
}

async fn try_once(
    nodes: &Coordinators,
    token: &Token,
    deadline: Instant,
) -> Result<Vec<ReportBatch>, CatchUpError> {
    let mut reports = Vec::new();
    let mut responding = 1;
    let mut target_index = 0;
    for (_, address) in nodes.others() {
        let Some(status) = status_of(address, token).await else {
            continue;
        };
        if status.generation > nodes.generation {
            return Err(CatchUpError::TooSlow);
        }

        let Some(peer_reports) = reports_of(address, token).await else {
            continue;
        };
        reports.extend(peer_reports);

        // Reports may just have moved from the peer's journals into a segment, which its log
        // records. Read the status again, so that `target_index` includes that log entry.
        let Some(status) = status_of(address, token).await else {
            continue;
        };
        if status.generation == nodes.generation {
            responding += 1;
            target_index = target_index.max(status.applied);
        }
    }

    if responding * 2 <= nodes.addresses.len() {
        return Err(CatchUpError::NoMajority);
    }

    let own_address = nodes
        .addresses
        .get(&nodes.own_id)
        .ok_or(CatchUpError::Stopped)?;
    loop {
        let status = status_of(own_address, token)
            .await
            .ok_or(CatchUpError::Unresponsive)?;
        if status.applied >= target_index {
            return Ok(reports);
        }
        if Instant::now() >= deadline {
            return Err(CatchUpError::TooSlow);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn status_of(address: &str, token: &Token) -> Option<PeerStatus> {
    get_json(address, token, "/v1/peers").await.ok()
}

async fn reports_of(address: &str, token: &Token) -> Option<Vec<ReportBatch>> {
    let request = get_bytes(address, token, "/v1/peers/reports");
    let body = tokio::time::timeout(TIMEOUT, request).await.ok()?.ok()?;
    postcard::from_bytes(&body).ok()
}
