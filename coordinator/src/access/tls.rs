//! TLS for a coordinator: selects a certificate for each connection, and keeps the certificates up
//! to date.

mod authority;
mod custom;
mod names;

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bonfire_proto::tls::SERVER_NAME;
use parking_lot::{Mutex, MutexGuard};
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio_rustls::TlsAcceptor;

use crate::config::CoordinatorConfig;
use crate::config::data_dir::io_error;
use crate::config::error::StartError;

pub use authority::AUTHORITY;
pub(crate) use authority::AUTHORITY_KEY;
use authority::{Authority, Issued};
use custom::CustomCertificate;
use names::Names;

/// Minimum time between two checks whether a certificate must be replaced. A new connection starts
/// the check.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

/// Encrypts the connections of a coordinator. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Encryption {
    pub(crate) acceptor: TlsAcceptor,
    /// Fingerprint of the certificate authority.
    pub(crate) authority: String,
    resolver: Arc<Resolver>,
}

impl Encryption {
    /// Opens or creates the certificate authority of a data directory, and signs a new certificate
    /// for this coordinator.
    ///
    /// # Errors
    /// A file cannot be read or written, or does not contain a valid certificate or key.
    pub(crate) fn open(data: &Path, config: &CoordinatorConfig) -> Result<Encryption, StartError> {
        let authority = Authority::open(data)?;
        let names = Names::new(config);
        let fingerprint = authority.fingerprint();
        let custom = config.certificate.clone().map(CustomCertificate::open);
        let resolver = Arc::new(Resolver(Mutex::new(Certificates {
            fleet: authority.issue(names.all(), SystemTime::now())?,
            custom: custom.transpose()?,
            authority,
            names,
            last_check: None,
        })));

        let mut server = ServerConfig::builder_with_provider(bonfire_pinning::provider())
            .with_safe_default_protocol_versions()
            .map_err(|e| unusable(&data.join(AUTHORITY), &e))?
            .with_no_client_auth()
            .with_cert_resolver(resolver.clone());
        server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];

        Ok(Encryption {
            acceptor: TlsAcceptor::from(Arc::new(server)),
            authority: fingerprint,
            resolver,
        })
    }

    /// The names and IP addresses by which clients reach this coordinator.
    pub(crate) fn own_names(&self) -> BTreeSet<String> {
        self.resolver.lock().names.own()
    }

    /// Sets the names and IP addresses of the other coordinators. These coordinators forward
    /// connections to the leader without decrypting them, so the leader's certificate must be valid
    /// for all names.
    pub(crate) fn set_other_names(&self, names: BTreeSet<String>) {
        let mut certificates = self.resolver.lock();
        certificates.names.others = names;
        certificates.last_check = None;
    }
}

/// The error if a file does not contain a valid certificate or key.
fn unusable(path: &Path, why: &dyn Display) -> StartError {
    io_error(path, io::Error::other(why.to_string()))
}

struct Certificates {
    authority: Authority,
    names: Names,
    /// The certificate for workers and CLI commands, which ask for [`SERVER_NAME`].
    fleet: Issued,
    /// The certificate for all other clients, if one is configured.
    custom: Option<CustomCertificate>,
    /// When [`Certificates::update`] last ran.
    last_check: Option<Instant>,
}

impl Certificates {
    fn update(&mut self, now: SystemTime) {
        self.last_check = Some(Instant::now());
        let names = self.names.all();
        if self.fleet.is_outdated(&names, now) {
            match self.authority.issue(names, now) {
                Ok(issued) => self.fleet = issued,
                Err(error) => tracing::error!(%error, "cannot renew the coordinator's certificate"),
            }
        }
        if let Some(custom) = &mut self.custom {
            custom.reload();
        }
    }
}

/// Selects the certificate for a connection.
struct Resolver(Mutex<Certificates>);

impl Resolver {
    fn lock(&self) -> MutexGuard<'_, Certificates> {
        self.0.lock()
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let mut certificates = self.lock();
        if certificates
            .last_check
            .is_none_or(|time| time.elapsed() >= CHECK_PAUSE)
        {
            certificates.update(SystemTime::now());
        }
        Some(match &certificates.custom {
            Some(custom) if hello.server_name() != Some(SERVER_NAME) => custom.current(),
            _ => Arc::clone(&certificates.fleet.key),
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rustls::RootCertStore;
    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier;
    use rustls::pki_types::pem::PemObject;
    use rustls::pki_types::{CertificateDer, ServerName, UnixTime};

    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    /// Whether a client that trusts the authority in `data` accepts the current certificate.
    fn is_accepted(encryption: &Encryption, data: &Path, name: &str, at: SystemTime) -> bool {
        let mut roots = RootCertStore::empty();
        let authority = CertificateDer::from_pem_file(data.join(AUTHORITY)).unwrap();
        roots.add(authority).unwrap();
        let provider = bonfire_pinning::provider();
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
        let key = Arc::clone(&encryption.resolver.lock().fleet.key);
        let at = UnixTime::since_unix_epoch(at.duration_since(SystemTime::UNIX_EPOCH).unwrap());
        let verifier = verifier.build().unwrap();
        let name = ServerName::try_from(name);
        let verified = verifier.verify_server_cert(&key.cert[0], &[], &name.unwrap(), &[], at);
        verified.is_ok()
    }

    #[test]
    fn the_certificate_has_the_names_of_all_coordinators() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = CoordinatorConfig::new(dir.path());
        config.join = vec!["m1:7400".to_owned(), "[fd00::2]:7400".to_owned()];
        config.certificate_names = vec!["*.bonfire.svc".to_owned()];
        let encryption = Encryption::open(dir.path(), &config).unwrap();
        let now = SystemTime::now();
        let accepts = |name| is_accepted(&encryption, dir.path(), name, now);
        for name in [SERVER_NAME, "localhost", "m1", "fd00::2", "a.bonfire.svc"] {
            assert!(accepts(name), "{name}");
        }
        assert!(!accepts("m3"));
        encryption.set_other_names(["m3".to_owned(), "not a nämé".to_owned()].into());
        encryption.resolver.lock().update(now);
        assert!(accepts("m3") && accepts("m1"));
    }

    #[test]
    fn the_certificate_is_renewed_by_the_same_authority() {
        let dir = tempfile::tempdir().unwrap();
        let config = CoordinatorConfig::new(dir.path());
        let encryption = Encryption::open(dir.path(), &config).unwrap();
        let accepts = |at| is_accepted(&encryption, dir.path(), SERVER_NAME, at);
        let now = SystemTime::now();
        assert!(accepts(now - 300 * DAY) && accepts(now + 300 * DAY));
        // At most 825 days.
        assert!(!accepts(now - 412 * DAY) && !accepts(now + 412 * DAY));
        encryption.resolver.lock().update(now + 1_000 * DAY);
        assert!(accepts(now + 1_000 * DAY) && !accepts(now));
        // The clock is corrected.
        encryption.resolver.lock().update(now);
        assert!(accepts(now));
    }
}
