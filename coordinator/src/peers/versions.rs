//! Keeps coordinators of different releases apart.
//!
//! Each path between coordinators begins with the release, and each response has the version. To
//! Raft, an upgrade is therefore a partition of the network: whichever majority has the new release
//! first also has every committed entry, and the others cannot commit anything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bonfire_domain::model::version::{RELEASE, VERSION};
use bonfire_proto::Token;
use bonfire_proto::client::{Cause, NO_LEADER};
use http::{HeaderValue, StatusCode};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::bootstrap::PeerStatus;
use super::requests::{PeerError, VERSION_HEADER, WAITS_FOR_UPGRADE, request_statuses};
use crate::access::tls::Encryption;
use crate::api::http::{unavailable, without_leader};
use crate::config::CoordinatorConfig;
use crate::config::data_dir::{TOKEN, check_restore_finished, needs_conversion, read_token};
use crate::config::error::{RunError, StartError};
use crate::observe::health::Health;
use crate::observe::metrics::Metrics;
use crate::replication::group::{Coordinators, peer_socket_address, stored_nodes};
use crate::server::accept::answer_once;
use crate::server::connections::Acceptor;
use crate::server::listen::bind;

/// Time between two rounds of requests.
const PAUSE: Duration = Duration::from_millis(250);

pub(super) fn with_version(mut response: Response) -> Response {
    let version = HeaderValue::from_static(VERSION);
    response.headers_mut().insert(VERSION_HEADER, version);
    response
}

/// The response to a coordinator of another release.
pub(super) async fn refuse_other_release() -> Response {
    let text = format!("it has bonfire {VERSION}: all coordinators need the same release");
    (StatusCode::CONFLICT, text).into_response()
}

/// If the data directory is of an earlier release and belongs to a group, waits until a majority of
/// the group has this release. Writes nothing, so the earlier release can still be started again.
///
/// # Errors
/// A file cannot be read, a port is in use, or `shutdown` is cancelled.
pub(super) async fn wait_for_majority(
    config: &CoordinatorConfig,
    shutdown: &CancellationToken,
) -> Result<(), StartError> {
    let data = &config.data;
    let Some(nodes) = stored_nodes(data) else {
        return Ok(());
    };
    if config.anew || nodes.addresses.len() < 2 || !needs_conversion(data) {
        return Ok(());
    }

    check_restore_finished(data)?;
    let encryption = config
        .encrypts()
        .then(|| Encryption::open(data, config))
        .transpose()?;
    let authority = encryption.as_ref().map(|e| e.authority.clone());
    let token = read_token(&data.join(TOKEN))?.with_authority(authority);

    let for_clients = bind(config.listen).await?;
    let for_peers = bind(peer_socket_address(config.listen)).await?;
    let tell_client = |request: &Request| {
        let reason = format!("{NO_LEADER}: more than half of them must have bonfire {RELEASE}");
        without_leader(request).map(|_| unavailable(request, Cause::NoLeader, &reason))
    };
    let tell_peer = |_: &Request| Some(with_version(WAITS_FOR_UPGRADE.into_response()));

    tokio::select! {
        () = poll_until_majority(&nodes, &config.join, &token) => Ok(()),
        () = answer_all(for_clients, config, encryption.clone(), tell_client) => Err(RunError::Panicked.into()),
        () = answer_all(for_peers, config, encryption, tell_peer) => Err(RunError::Panicked.into()),
        () = shutdown.cancelled() => {
            let text = "this coordinator was stopped while it waited for the upgrade of the others";
            Err(RunError::Fatal(text.to_owned()).into())
        }
    }
}

/// Answers one request on each connection. Never returns.
async fn answer_all(
    listener: TcpListener,
    config: &CoordinatorConfig,
    encryption: Option<Encryption>,
    respond: fn(&Request) -> Option<Response>,
) {
    let metrics = Arc::new(Metrics::new());
    let mut acceptor = Acceptor::new(&config.limits, 1, encryption, metrics, Health::default());
    loop {
        let (client, permit) = acceptor.accept(&listener).await;
        let limits = config.limits.clone();
        let encryption = acceptor.encryption.clone();
        tokio::spawn(async move {
            answer_once(client, &limits, encryption, respond).await;
            drop(permit);
        });
    }
}

async fn poll_until_majority(nodes: &Coordinators, join: &[String], token: &Token) {
    let addresses: BTreeSet<&String> = nodes.addresses.values().chain(join).collect();
    let mut last_logged = String::new();
    loop {
        let mut requests = request_statuses(addresses.iter().copied(), token);

        // Decide after each answer, so that a coordinator that hangs delays nothing.
        let mut answers = Answers::new();
        let mut reason = String::new();
        while let Some(Ok((address, status))) = requests.join_next().await {
            answers.insert(address, status);
            match why_wait(nodes, &answers) {
                Some(text) => reason = text,
                None => return,
            }
        }

        if reason != last_logged {
            tracing::info!("{reason}");
            last_logged = reason;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// What each address has answered to the request for its status.
type Answers = BTreeMap<String, Result<PeerStatus, PeerError>>;

/// What this coordinator waits for. `None` if it may convert its data directory.
fn why_wait(nodes: &Coordinators, answers: &Answers) -> Option<String> {
    // The members have changed meanwhile, so the stored ones may never come back.
    let is_newer_group =
        |status: &PeerStatus| status.generation > nodes.generation && !status.addresses.is_empty();
    if answers.values().flatten().any(is_newer_group) {
        return None;
    }

    let mut lacking = Vec::new();
    let mut silent = 0;
    for (id, address) in nodes.others() {
        match answers.get(address) {
            Some(Ok(status)) if status.id == *id => {}
            // With another token, this coordinator has missed a rotation, and gets it later.
            Some(Err(PeerError::WaitsForUpgrade | PeerError::OtherToken)) => {}
            Some(Ok(_)) => lacking.push(format!("{address} has another data directory")),
            Some(Err(PeerError::OtherRelease(version))) => {
                lacking.push(format!("{address} has {version}"));
            }
            Some(Err(PeerError::Failed(_))) | None => {
                silent += 1;
                lacking.push(format!("{address} does not answer"));
            }
        }
    }
    if lacking.len() * 2 < nodes.addresses.len() {
        return None;
    }

    let mut text = format!(
        "waiting for more than half of the coordinators to have bonfire {RELEASE}, with the data directory unchanged: {}",
        lacking.join(", ")
    );
    if silent == nodes.others().count() {
        text += "; only if they are lost for good, as after a restore from a backup, start this one with --anew";
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `others`: what the other members answer, a word for each.
    fn reason(others: &str) -> Option<String> {
        let mut nodes = Coordinators {
            own_id: 1,
            addresses: [(1, "c1".to_owned())].into(),
            ..Coordinators::default()
        };
        let mut answers = Answers::new();
        for (id, word) in (2..).zip(others.split(' ')) {
            let status = |id: u64, generation: u64| {
                let status = serde_json::json!({ "id": id, "join": [], "all": { "9": "c9" }, "generation": generation });
                Ok(serde_json::from_value(status).unwrap())
            };
            let answer = match word {
                "runs" => status(id, 0),
                "empty" => status(99, 0),
                "newer-group" => status(99, 1),
                "waits" => Err(PeerError::WaitsForUpgrade),
                "rotated" => Err(PeerError::OtherToken),
                "old" => Err(PeerError::OtherRelease("0.1.0".to_owned())),
                _ => Err(PeerError::Failed("refused".to_owned())),
            };
            nodes.addresses.insert(id, format!("c{id}"));
            answers.insert(format!("c{id}"), answer);
        }
        why_wait(&nodes, &answers)
    }

    #[test]
    fn only_a_majority_of_the_members_ends_the_wait() {
        for others in [
            "waits old",
            "down runs",
            "rotated down",
            "newer-group down",
            "waits runs old old",
        ] {
            assert_eq!(reason(others), None, "{others}");
        }
        for others in [
            "old",
            "old old",
            "empty old",
            "waits old old",
            "runs old old down",
        ] {
            assert!(reason(others).is_some(), "{others}");
        }
    }

    #[test]
    fn a_new_group_is_only_advised_if_nobody_answers() {
        let text = reason("old down").unwrap();
        assert!(
            text.ends_with(": c2 has 0.1.0, c3 does not answer"),
            "{text}"
        );
        assert!(reason("down down").unwrap().ends_with("--anew"));
    }
}
