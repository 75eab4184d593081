//! Encrypts the connections to the server of a deployment. The server signs its own certificate,
//! whose key never leaves this process. The coordinator trusts the fingerprint that the server
//! announces through its worker.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::serve::Listener;
use bonfire_client::Error;
use bonfire_proto::tls::fingerprint;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::server::TlsStream;

/// The name does not matter, because the certificate is identified by its fingerprint.
const NAME: &str = "server.bonfire.internal";
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

type Connection = (TlsStream<TcpStream>, SocketAddr);

pub struct Certificate {
    pub fingerprint: String,
    acceptor: TlsAcceptor,
}

impl Certificate {
    /// # Errors
    /// The operating system gives no random bytes.
    pub fn create() -> Result<Certificate, Error> {
        let create = || -> Result<Certificate, Box<dyn std::error::Error>> {
            let created = rcgen::generate_simple_self_signed([NAME.to_owned()])?;
            let key = PrivateKeyDer::Pkcs8(created.signing_key.serialize_der().into());
            let config = ServerConfig::builder_with_provider(bonfire_pinning::provider())
                .with_safe_default_protocol_versions()?
                .with_no_client_auth()
                .with_single_cert(vec![created.cert.der().clone()], key)?;
            Ok(Certificate {
                fingerprint: fingerprint(created.cert.der()),
                acceptor: TlsAcceptor::from(Arc::new(config)),
            })
        };
        create().map_err(|e| Error::failed(format!("cannot create the server's certificate: {e}")))
    }

    /// Encrypts the connections of a port with this certificate.
    pub fn encrypt(self, port: TcpListener) -> TlsListener {
        TlsListener {
            port,
            acceptor: self.acceptor,
            handshakes: JoinSet::new(),
        }
    }
}

pub struct TlsListener {
    port: TcpListener,
    acceptor: TlsAcceptor,
    /// Each has its own task, so that a silent client does not delay the others.
    handshakes: JoinSet<io::Result<Connection>>,
}

impl Listener for TlsListener {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> Connection {
        loop {
            tokio::select! {
                (stream, client) = Listener::accept(&mut self.port) => {
                    self.handshakes.spawn(handshake(self.acceptor.clone(), stream, client));
                }
                Some(ended) = self.handshakes.join_next() => {
                    if let Ok(Ok(connection)) = ended {
                        return connection;
                    }
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.port.local_addr()
    }
}

async fn handshake(
    acceptor: TlsAcceptor,
    stream: TcpStream,
    client: SocketAddr,
) -> io::Result<Connection> {
    // Otherwise the last record of a response may wait for a TCP acknowledgement.
    stream.set_nodelay(true)?;
    let stream = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await??;
    Ok((stream, client))
}
