//! Encrypted connections. A fleet on several machines has its own certificate authority, whose
//! fingerprint is part of the token. With the token, clients can verify a coordinator at any
//! address. The server of a deployment signs its own certificate, and announces the fingerprint to
//! the coordinator.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bonfire_pinning::Pinned;
use http::Uri;
use http::uri::Authority;
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{CertificateError, ClientConfig, Error};
use tokio::net::TcpStream;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, Service, ServiceExt, service_fn};

use crate::Token;

pub use bonfire_pinning::fingerprint;

/// The host name in the certificates of all coordinators.
pub const SERVER_NAME: &str = "coordinator.bonfire.internal";
/// Timeout for a TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Additional time for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

type Stream = MaybeHttpsStream<TokioIo<TcpStream>>;

/// Connects to a coordinator or a server. Encrypts if the scheme is `https`.
pub type Connector = BoxCloneSyncService<Uri, Stream, BoxError>;

/// The start of a coordinator's URLs. The scheme is `https` if the token contains the fingerprint
/// of an authority.
pub(crate) fn base_url(address: &str, token: &Token) -> String {
    let scheme = token.authority().map_or("http", |_| "https");
    format!("{scheme}://{address}")
}

/// Creates a connector for coordinators.
///
/// - `protocol`: `h2` or `http/1.1`.
///
/// # Errors
/// The cryptography library has no suitable algorithms.
pub(crate) fn connector(token: &Token, protocol: &str) -> Result<Connector, Error> {
    let verifier = Pinned::authority(token.authority().unwrap_or_default());
    let connector = pinned_connector(verifier, protocol)?;
    Ok(BoxCloneSyncService::new(connector.map_future(connect)))
}

/// The start of the URLs of a deployment's server, for [`server_connector`].
///
/// - `certificate`: the fingerprint of its certificate, if it encrypts. It takes the place of the
///   URL's user, which is not sent. So a client reuses a connection only for the same certificate.
pub fn server_url(address: &str, certificate: Option<&str>) -> String {
    match certificate {
        Some(certificate) => format!("https://{certificate}@{address}"),
        None => format!("http://{address}"),
    }
}

/// Creates a connector for the servers of deployments, which speaks HTTP/1.1.
pub fn server_connector() -> Connector {
    BoxCloneSyncService::new(service_fn(connect_to_server))
}

async fn connect_to_server(uri: Uri) -> Result<Stream, BoxError> {
    let authority = uri.authority().map_or("", Authority::as_str);
    let (certificate, _) = authority.split_once('@').unwrap_or_default();
    let mut connector = pinned_connector(Pinned::certificates([certificate]), "http/1.1")?;
    tokio::time::timeout(CONNECT_TIMEOUT + HANDSHAKE_TIMEOUT, connector.call(uri)).await?
}

fn pinned_connector(
    verifier: Pinned,
    protocol: &str,
) -> Result<HttpsConnector<HttpConnector>, Error> {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));

    let provider = bonfire_pinning::provider();
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    config.alpn_protocols = vec![protocol.as_bytes().to_vec()];

    let name = ServerName::try_from(SERVER_NAME).map_err(|e| Error::General(e.to_string()))?;
    // Coordinators may have any address, so their certificates are checked for this name.
    let name = Arc::new(FixedServerNameResolver::new(name));
    Ok(HttpsConnector::new(tcp, config, false, name))
}

/// Limits the time for connecting, and explains a failed handshake.
async fn connect(
    connecting: impl Future<Output = Result<Stream, BoxError>>,
) -> Result<Stream, BoxError> {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT + HANDSHAKE_TIMEOUT, connecting)
        .await
        .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?;
    connected.map_err(explain_error)
}

/// Replaces a TLS error by its most likely reason.
fn explain_error(error: BoxError) -> BoxError {
    let mut cause = &*error;
    while let Some(inner) = cause.downcast_ref().and_then(io::Error::get_ref) {
        cause = inner;
    }
    match cause.downcast_ref() {
        Some(Error::InvalidCertificate(
            CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. },
        )) => {
            "its certificate is not valid at this machine's time: correct the clock of this machine or that of the coordinator".into()
        }
        Some(Error::InvalidCertificate(_)) => {
            "its certificate does not belong to the fleet of this token: use the token in that coordinator's data directory (--token-file DIR/token), or check the address".into()
        }
        Some(Error::InvalidMessage(_)) => {
            "it does not encrypt, but the token requires encryption: the coordinator was started with --insecure, or another program uses this port".into()
        }
        _ => error,
    }
}
