//! Keeps the data for access control in sync on all coordinators: named tokens, the fleet's own
//! token, and the host names in certificates.
//!
//! A *rotation* replaces the fleet's own token. Its record also has the replaced tokens.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bonfire_proto::{Token, address};
use bytes::Bytes;
use http::StatusCode;
use tokio::task::{JoinSet, spawn_blocking};

use super::bootstrap::PeerStatus;
use super::interface::PeerServer;
use super::requests::{PeerError, get_json, post_json};
use crate::access::tokens::rotation::{Rotation, adopt};
use crate::access::tokens::{self, Tokens, TokensError, system_time};
use crate::replication::replicator::NAMED_TOKENS_PATH;
use crate::server::disk::Disk;

const ROTATION_PATH: &str = "/v1/peers/rotation";
/// Time between two exchanges. Exchanges must be repeated, because `bonfire token` changes files
/// without telling the coordinator.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(2);
/// A problem is logged once, when it has occurred this many times in a row. A single failure is
/// normal, because tokens differ for a moment after each rotation.
const FAILURES_BEFORE_WARNING: u32 = 3;
const TOKEN_MISMATCH_MESSAGE: &str = "the fleet's token differs there: copy the file token from the data directory of the coordinator that has the \
                           right one to those of the others";

/// The routes that the other coordinators use for the exchange.
pub(super) fn routes<S>(tokens: Tokens) -> Router<S> {
    Router::new()
        .route(NAMED_TOKENS_PATH, get(named_tokens).post(receive_tokens))
        .route(ROTATION_PATH, post(receive_rotation))
        .with_state(tokens)
}

async fn named_tokens(State(tokens): State<Tokens>) -> Response {
    match tokens::all(tokens.data()) {
        Ok(tokens) => Json(tokens).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

async fn receive_tokens(State(tokens): State<Tokens>, body: Bytes) -> Response {
    let Ok(received) = serde_json::from_slice(&body) else {
        return StatusCode::BAD_REQUEST.into_response();
    };
    store(tokens, move |data| tokens::merge(data, received)).await
}

async fn receive_rotation(
    State(tokens): State<Tokens>,
    Json(received): Json<Rotation>,
) -> Response {
    store(tokens, move |data| Ok(adopt(data, received)?)).await
}

/// Applies a change to the token files, and reloads the tokens.
async fn store(
    tokens: Tokens,
    change: impl FnOnce(&Path) -> Result<(), TokensError> + Send + 'static,
) -> Response {
    let stored =
        spawn_blocking(move || change(tokens.data()).map(|()| tokens.update(system_time())));
    match stored.await {
        Ok(Ok(())) => StatusCode::NO_CONTENT.into_response(),
        Ok(Err(error)) => (StatusCode::CONFLICT, error.to_string()).into_response(),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

/// What is known about another coordinator.
#[derive(Default)]
struct PeerState {
    /// The host names and IP addresses that the coordinator has reported for certificates.
    names: BTreeSet<String>,
    /// Number of exchanges in a row that had a problem.
    failures: u32,
}

/// Regularly exchanges tokens and names with the other coordinators. Never returns.
pub(super) async fn exchange_regularly(peer_server: PeerServer, disk: Arc<Disk>) {
    let mut others: BTreeMap<String, PeerState> = BTreeMap::new();
    loop {
        let nodes = peer_server.nodes();
        let token = disk.tokens.fleet();
        others.retain(|peer, _| nodes.others().any(|(_, address)| address == peer));

        let mut exchanges = JoinSet::new();
        for address in nodes.others().map(|(_, address)| address.clone()) {
            let tokens = disk.tokens.clone();
            exchanges.spawn(async move { (exchange(&address, &tokens).await, address) });
        }

        while let Some(Ok((result, address))) = exchanges.join_next().await {
            let peer = others.entry(address.clone()).or_default();
            match result {
                Ok(names) => {
                    peer.failures = 0;
                    if let Some(names) = names {
                        peer.names = names;
                    }
                }
                Err(problem) => {
                    peer.failures = peer.failures.saturating_add(1);
                    if peer.failures == FAILURES_BEFORE_WARNING {
                        tracing::warn!("cannot exchange tokens with {address}: {problem}");
                    }
                }
            }

            if let Some(encryption) = &disk.encryption {
                let hosts = nodes
                    .addresses
                    .values()
                    .map(|member| address::host(member).to_owned());
                let reported = others.values().flat_map(|peer| peer.names.clone());
                encryption.set_other_names(hosts.chain(reported).collect());
            }
        }

        // Wake up early if the fleet's token is replaced, so that the new token is sent at once.
        let _ =
            tokio::time::timeout(EXCHANGE_INTERVAL, disk.tokens.clone().wait_replaced(token)).await;
    }
}

/// Copies the named tokens of another coordinator. If it refuses the fleet's token, sends it the
/// rotation instead. Returns its host names for certificates; `None` if it is unreachable.
///
/// # Errors
/// Any problem except that the coordinator is unreachable.
async fn exchange(address: &str, tokens: &Tokens) -> Result<Option<BTreeSet<String>>, String> {
    let token = tokens.fleet();
    let status: PeerStatus = match get_json(address, &token, "/v1/peers").await {
        Ok(status) => status,
        Err(PeerError::OtherToken) => {
            send_rotation(address, tokens).await?;
            // Only the next exchange shows whether the peer has adopted the token.
            return Err(TOKEN_MISMATCH_MESSAGE.to_owned());
        }
        Err(error @ PeerError::OtherRelease(_)) => return Err(error.into()),
        Err(PeerError::Failed(_) | PeerError::WaitsForUpgrade) => return Ok(None),
    };

    if let Ok(received) = get_json(address, &token, NAMED_TOKENS_PATH).await {
        let data = tokens.data().to_owned();
        spawn_blocking(move || tokens::merge(&data, received))
            .await
            .map_err(|e| e.to_string())?
            .map_err(|e| e.to_string())?;
    }
    Ok(Some(status.names))
}

/// Sends the fleet's new token to a coordinator that still has an old one. Tries each replaced
/// token to authenticate the request.
async fn send_rotation(address: &str, tokens: &Tokens) -> Result<(), String> {
    let rotation = Rotation::read(tokens.data()).map_err(|e| e.to_string())?;
    let authority = tokens.fleet().authority().map(str::to_owned);
    for secret in &rotation.replaced {
        let token = Token::parse(secret).map_err(|e| e.to_string())?;
        let token = token.with_authority(authority.clone());
        match post_json(address, &token, ROTATION_PATH, &rotation).await {
            Ok(()) => break,
            Err(PeerError::OtherToken) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
