//! Looks for a newer generation of a coordinator's group. There is one if the members have changed
//! without this coordinator's knowledge.
//!
//! A group with a leader looks too. Two coordinators that return after `--anew` are a majority of
//! the old group, and would otherwise stay a second fleet with the same token.

use std::collections::BTreeSet;
use std::time::Duration;

use bonfire_proto::Token;
use tokio::sync::watch;

use super::bootstrap::PeerStatus;
use super::interface::PeerServer;
use super::no_leader::why_no_leader;
use super::requests::{PeerError, request_statuses};

/// Time between two checks of a coordinator without a leader.
const PAUSE: Duration = Duration::from_secs(1);
/// Time between two checks of a coordinator with a leader.
const PAUSE_WITH_LEADER: Duration = Duration::from_secs(5);
/// How long a member that does not answer delays the start of a coordinator.
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// A coordinator of a newer generation.
pub(super) struct NewerGroup {
    pub(super) address: String,
    pub(super) status: PeerStatus,
}

/// What the addresses of the group and of `--join` have answered.
#[derive(Default)]
struct Answers {
    newer: Option<NewerGroup>,
    /// The node ids of the members that run.
    running: BTreeSet<u64>,
    has_other_token: bool,
    /// Each address with another release, and what to do about it.
    other_releases: BTreeSet<String>,
}

/// Looks once, before the coordinator takes part in an election.
pub(super) async fn find_at_start(peer_server: &PeerServer, token: &Token) -> Option<NewerGroup> {
    let answers = tokio::time::timeout(FIRST_CHECK_TIMEOUT, ask_all(peer_server, token)).await;
    answers.ok()?.newer
}

/// Waits until there is a newer group. Meanwhile logs the reason if there is no leader.
pub(super) async fn wait_for(
    peer_server: &PeerServer,
    mut leader: watch::Receiver<Option<u64>>,
    token: &Token,
) -> NewerGroup {
    let mut last_logged = String::new();
    let mut checks = 0;
    loop {
        let _ = tokio::time::timeout(PAUSE_WITH_LEADER, leader.wait_for(Option::is_none)).await;
        tokio::time::sleep(PAUSE).await;

        let answers = ask_all(peer_server, token).await;
        if let Some(newer) = answers.newer {
            return newer;
        }
        if leader.borrow().is_some() {
            last_logged = String::new();
            checks = 0;
            continue;
        }

        checks += 1;
        if answers.has_other_token {
            // The token was probably just replaced. If the tokens continue to differ, `access.rs`
            // logs the remedy.
            continue;
        }

        let nodes = peer_server.nodes();
        let reason = if answers.other_releases.is_empty() {
            why_no_leader(&nodes, peer_server.join(), &answers.running, checks)
        } else {
            let others: Vec<String> = answers.other_releases.into_iter().collect();
            format!("waiting for the coordinators {}", others.join(", "))
        };
        if !reason.is_empty() && reason != last_logged {
            tracing::info!("{reason}");
            last_logged = reason;
        }
    }
}

/// Asks all addresses at once, and returns at the first answer of a newer group.
async fn ask_all(peer_server: &PeerServer, token: &Token) -> Answers {
    let nodes = peer_server.nodes();
    let addresses: BTreeSet<&String> = nodes.addresses.values().chain(peer_server.join()).collect();
    let mut requests = request_statuses(addresses, token);

    let mut answers = Answers::default();
    while let Some(Ok((address, status))) = requests.join_next().await {
        match status {
            Ok(status) if status.generation > nodes.generation && !status.addresses.is_empty() => {
                answers.newer = Some(NewerGroup { address, status });
                break;
            }
            // A coordinator only counts as running at the address that the group has for it.
            Ok(status) if nodes.addresses.get(&status.id) == Some(&address) => {
                answers.running.insert(status.id);
            }
            Err(PeerError::OtherToken) => answers.has_other_token = true,
            Err(error @ (PeerError::OtherRelease(_) | PeerError::WaitsForUpgrade)) => {
                answers
                    .other_releases
                    .insert(format!("{address} ({error})"));
            }
            Ok(_) | Err(PeerError::Failed(_)) => {}
        }
    }
    answers
}
