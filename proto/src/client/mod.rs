//! Typed gRPC clients for the coordinator.
//!
//! Connections are opened by the first call, so only a successful call shows that a coordinator is
//! running. Orders, heartbeats and simple calls share one connection. Reports and blobs use
//! separate connections, so that large transfers do not delay orders.

mod attach;
mod cause;
mod error;
mod fleet;
mod receiver;
mod report;
mod session;

pub use cause::{Cause, NO_LEADER, TOO_MANY_CONNECTIONS};
pub use error::ClientError;
pub use fleet::{Fleet, Hello, Watch};
pub use receiver::Receiver;
pub use report::{ReportReceiver, ReportSender};
pub use session::{SessionReceiver, SessionSender};

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::JoinSet;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::{Interceptor, interceptor::InterceptedService};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use crate::Token;
use crate::tls::{self, Connector};

/// Timeout for a connection, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a call without streams.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Each connection is pinged at this interval, and closed if the coordinator does not answer within
/// the timeout. A worker connected to a hung follower must notice the hang and reconnect before the
/// leader declares the worker lost.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(2);
pub(crate) const PING_TIMEOUT: Duration = Duration::from_secs(4);
/// The next address is tried as well if a coordinator has not responded within this time.
const HEAD_START: Duration = Duration::from_millis(250);
/// The pause before an address is retried, while another address has neither responded nor failed.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of unread bytes in a stream, and in a connection. The limit of a connection is
/// much higher, so that one unread stream does not block the others.
const STREAM_WINDOW: u32 = 256 << 10;
const CONNECTION_WINDOW: u32 = 4 << 20;

/// Connects to the first address at which a coordinator responds. A hung coordinator does not delay
/// the other addresses.
///
/// # Errors
/// [`ClientError::Unreachable`] if no coordinator responds, or the error that the first coordinator
/// returns. A coordinator of another release is an error only if no other one can serve.
pub async fn connect(addresses: &[String], token: &Token) -> Result<Fleet, ClientError> {
    let mut result = reconnect(addresses, token).await;
    if let Err(ClientError::Unreachable {
        address, reason, ..
    }) = &mut result
    {
        if reason.contains("Connection refused") && !is_loopback(address) {
            reason.push_str("; if the coordinator runs, it may accept only its own machine: start it with --listen 0.0.0.0");
        }
        // A port with encryption closes the connection when it receives plain text.
        let is_closed = ["closed", "reset"].iter().any(|word| reason.contains(word));
        if is_closed && token.authority().is_none() {
            reason.push_str(
                "; if the fleet encrypts, use its complete token, including the part after the dot",
            );
        }
    }
    result
}

fn is_loopback(address: &str) -> bool {
    address.starts_with("localhost:")
        || address
            .parse::<SocketAddr>()
            .is_ok_and(|socket| socket.ip().is_loopback())
}

/// Why the coordinator at one address could not be reached.
struct ConnectFailure {
    reason: String,
    cause: Option<Cause>,
}

/// Like [`connect`], for a token with which a connection has succeeded before.
///
/// # Errors
/// As [`connect`].
pub async fn reconnect(addresses: &[String], token: &Token) -> Result<Fleet, ClientError> {
    let mut calls = JoinSet::new();
    let mut untried = addresses.iter().enumerate();
    // The last failure of each address, by the address's position.
    let mut failures = BTreeMap::new();
    let mut refusals = BTreeMap::new();
    while failures.len() + refusals.len() < addresses.len() {
        if let Some((position, address)) = untried.next() {
            calls.spawn(hello_after(
                position,
                Fleet::at(address, token)?,
                Duration::ZERO,
            ));
        }
        let Ok(Some(joined)) = tokio::time::timeout(HEAD_START, calls.join_next()).await else {
            continue;
        };

        let interrupted = |e| ClientError::Local(format!("connecting was interrupted: {e}"));
        let (position, fleet, result) = joined.map_err(interrupted)?;
        match result {
            Ok(_) => return Ok(fleet),
            Err(ClientError::Unreachable { reason, cause, .. }) => {
                failures.insert(position, ConnectFailure { reason, cause });
                // Another address may hang, and may be that of the leader. This coordinator then
                // has no leader now, but will have one after the election, so ask it again.
                calls.spawn(hello_after(position, fleet, RETRY_PAUSE));
            }
            // A coordinator that an upgrade has left behind must not hide the others.
            Err(error @ ClientError::InvalidRequest(_)) => {
                failures.remove(&position);
                refusals.insert(position, error);
            }
            Err(error) => return Err(error),
        }
    }

    let may_get_leader = failures.values().any(|failure| failure.cause.is_some());
    if !may_get_leader && let Some((_, refusal)) = refusals.pop_first() {
        return Err(refusal);
    }

    let describe = |(position, failure): (&usize, &ConnectFailure)| match position {
        0 => failure.reason.clone(),
        _ => format!("{}: {}", addresses[*position], failure.reason),
    };
    let reasons: Vec<String> = failures.iter().map(describe).collect();
    Err(ClientError::Unreachable {
        address: addresses.first().cloned().unwrap_or_default(),
        reason: if reasons.is_empty() {
            "no address was given".to_owned()
        } else {
            reasons.join("; ")
        },
        cause: failures.values().filter_map(|failure| failure.cause).max(),
    })
}

/// Calls a coordinator after a pause.
async fn hello_after(
    position: usize,
    fleet: Fleet,
    pause: Duration,
) -> (usize, Fleet, Result<Hello, ClientError>) {
    if !pause.is_zero() {
        tokio::time::sleep(pause).await;
    }
    let result = fleet.hello().await;
    (position, fleet, result)
}

pub(crate) type AuthorizedChannel = InterceptedService<Channel, AddToken>;

/// A channel that connects at its first call, and again after a lost connection.
pub(crate) fn channel(address: &str, token: &Token) -> Result<AuthorizedChannel, ClientError> {
    let endpoint = Endpoint::from_shared(tls::base_url(address, token))
        .map_err(|e| {
            ClientError::InvalidRequest(format!("{address:?} is not a valid address: {e}"))
        })?
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW);

    let mut bearer = MetadataValue::try_from(token.bearer()).map_err(|_| {
        ClientError::InvalidRequest("the token cannot be sent in a header".to_owned())
    })?;
    bearer.set_sensitive(true);
    Ok(InterceptedService::new(
        endpoint.connect_with_connector_lazy(connector(token, "h2")?),
        AddToken(bearer),
    ))
}

fn connector(token: &Token, protocol: &str) -> Result<Connector, ClientError> {
    tls::connector(token, protocol).map_err(|e| ClientError::InvalidRequest(e.to_string()))
}

/// Adds the token to each call.
#[derive(Clone)]
pub(crate) struct AddToken(MetadataValue<Ascii>);

impl Interceptor for AddToken {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request
            .metadata_mut()
            .insert("authorization", self.0.clone());
        Ok(request)
    }
}
