//! Requests that coordinators send to each other.

use std::time::Duration;

use bonfire_domain::model::version::{self, Age, RELEASE, VERSION};
use bonfire_proto::Token;
use bonfire_proto::client::Fleet;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;

use super::bootstrap::PeerStatus;
use crate::replication::group::peer_address;

/// Timeout for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The header of each response with the version of its coordinator.
pub(super) const VERSION_HEADER: &str = "bonfire-version";
/// The response of a coordinator whose data directory is not converted yet.
pub(super) const WAITS_FOR_UPGRADE: StatusCode = StatusCode::TOO_EARLY;

/// Why a request has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerError {
    /// The other coordinator does not accept this coordinator's token.
    #[error("it has another token: start this one with --token-file")]
    OtherToken,
    #[error(
        "it has bonfire {0}, and this one has {VERSION}: all coordinators need the same release"
    )]
    OtherRelease(String),
    #[error("it waits until more than half of its group has bonfire {RELEASE}")]
    WaitsForUpgrade,
    #[error("{0}")]
    Failed(String),
}

impl From<PeerError> for String {
    fn from(error: PeerError) -> String {
        error.to_string()
    }
}

fn failed(reason: impl ToString) -> PeerError {
    PeerError::Failed(reason.to_string())
}

/// Sends a GET request to another coordinator, and decodes the JSON in the response.
pub(super) async fn get_json<T: DeserializeOwned>(
    address: &str,
    token: &Token,
    path: &str,
) -> Result<T, PeerError> {
    let body = tokio::time::timeout(RESPONSE_TIMEOUT, get_bytes(address, token, path))
        .await
        .map_err(|_| failed("no response"))??;
    serde_json::from_slice(&body).map_err(failed)
}

/// Asks several coordinators for their status at once. Each answer comes with its address.
pub(super) fn request_statuses<'a>(
    addresses: impl IntoIterator<Item = &'a String>,
    token: &Token,
) -> JoinSet<(String, Result<PeerStatus, PeerError>)> {
    let mut requests = JoinSet::new();
    for address in addresses {
        let address = address.clone();
        let token = token.clone();
        requests.spawn(async move {
            let status = get_json(&address, &token, "/v1/peers").await;
            (address, status)
        });
    }
    requests
}

/// Sends JSON to another coordinator.
///
/// # Errors
/// The connection fails, or the coordinator refuses the request.
pub(super) async fn post_json(
    address: &str,
    token: &Token,
    path: &str,
    body: &impl Serialize,
) -> Result<(), PeerError> {
    let body = serde_json::to_vec(body).map_err(failed)?;
    let request = Request::post(path)
        .header(CONTENT_TYPE, "application/json")
        .body(Full::from(body))
        .map_err(failed)?;
    let response = send(address, token, path, request).await?;
    match response.status() {
        StatusCode::CONFLICT => {
            let reason = read_body(response.into_body()).await?;
            Err(failed(String::from_utf8_lossy(&reason)))
        }
        _ => Ok(()),
    }
}

/// Sends a GET request to another coordinator.
pub(super) async fn get_bytes(
    address: &str,
    token: &Token,
    path: &str,
) -> Result<Bytes, PeerError> {
    read_body(get_stream(address, token, path).await?).await
}

/// Like [`get_bytes`], for long responses.
pub(super) async fn get_stream(
    address: &str,
    token: &Token,
    path: &str,
) -> Result<Incoming, PeerError> {
    let response = send(address, token, path, Request::default()).await?;
    match response.status() {
        status if status.is_success() => Ok(response.into_body()),
        StatusCode::FORBIDDEN => Err(failed(
            "this coordinator uses an access token: start it with the fleet's own token and a new data directory",
        )),
        status => Err(failed(format!("it responded with {status}"))),
    }
}

async fn read_body(body: Incoming) -> Result<Bytes, PeerError> {
    Ok(body.collect().await.map_err(failed)?.to_bytes())
}

async fn send(
    address: &str,
    token: &Token,
    path: &str,
    request: Request<Full<Bytes>>,
) -> Result<Response<Incoming>, PeerError> {
    let to = peer_address(address).ok_or_else(|| failed("the address is not HOST:PORT"))?;
    let fleet = Fleet::at(&to, token).map_err(failed)?;
    let response = fleet.blobs().forward(request, path).await.map_err(failed)?;
    let header = response.headers().get(VERSION_HEADER);
    match (
        header.and_then(|value| value.to_str().ok()),
        response.status(),
    ) {
        (Some(other), _) if version::compare(other, VERSION) != Age::Same => {
            Err(PeerError::OtherRelease(other.to_owned()))
        }
        // These releases neither name their version nor know the path.
        (None, StatusCode::NOT_FOUND | StatusCode::UNAUTHORIZED) => {
            Err(PeerError::OtherRelease("0.6 or older".to_owned()))
        }
        (_, StatusCode::UNAUTHORIZED) => Err(PeerError::OtherToken),
        (_, WAITS_FOR_UPGRADE) => Err(PeerError::WaitsForUpgrade),
        _ => Ok(response),
    }
}
