//! Decides whether the certificate of a server outside the fleet is accepted. The rules follow
//! those of curl and psql. webpki's verifier alone refuses the certificates of many private
//! servers, and does not check the trusted certificate itself.

mod chain;
mod refusal;

use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName,
    SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, SignatureScheme, SupportedProtocolVersion,
};
use webpki::{OwnedCertRevocationList, RawPublicKeyEntity};

use self::chain::{Authorities, Rules, check_name};
use self::refusal::Refusal;
pub use self::refusal::certificate_problem;
use super::WebError;
use super::certificate::{Certificate, Revocations};

/// The variable that names a file with certificates to use instead of the system's.
pub const CERTIFICATES: &str = "SSL_CERT_FILE";

/// Is read for the first encrypted connection. The built-in authorities count, too, since small
/// images have no certificates.
static SYSTEM: LazyLock<Authorities> = LazyLock::new(|| {
    let mut system = Authorities::new(&rustls_native_certs::load_native_certs().certs);
    let built_in = webpki_roots::TLS_SERVER_ROOTS.iter().cloned();
    system.anchors.extend(built_in);
    system
});

/// What must be true of the certificate of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// The connection is encrypted, but the server may be any.
    Nothing,
    Issuer,
    IssuerAndName,
}

/// The certificates that a client trusts.
#[derive(Clone, Debug)]
pub struct Trust {
    /// A file and its certificates. `None`: those of the system.
    own: Option<Arc<(PathBuf, Authorities)>>,
    check: Check,
    needs_root: bool,
    crls: Arc<[Revocations]>,
    versions: Vec<&'static SupportedProtocolVersion>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    /// The built-in authorities, and those of the system or in `SSL_CERT_FILE` and `SSL_CERT_DIR`.
    pub fn system() -> Trust {
        Trust {
            own: None,
            check: Check::IssuerAndName,
            needs_root: false,
            crls: Arc::default(),
            versions: rustls::DEFAULT_VERSIONS.to_vec(),
            algorithms: bonfire_pinning::provider().signature_verification_algorithms,
        }
    }

    /// Only the certificates in a PEM file.
    ///
    /// # Errors
    /// The file cannot be read or has no certificates.
    pub fn file(path: &Path) -> Result<Trust, WebError> {
        Ok(Trust::only(path, &read_certificates(path)?))
    }

    fn only(path: &Path, certificates: &[CertificateDer<'_>]) -> Trust {
        Trust {
            own: Some(Arc::new((path.to_owned(), Authorities::new(certificates)))),
            ..Trust::system()
        }
    }

    /// As in the clients of PostgreSQL and MySQL, the chain must end in a trusted root. The name is
    /// always checked with the system's authorities, since anybody can get a certificate from
    /// these.
    #[must_use]
    pub fn for_database(self, check: Check) -> Trust {
        let check = match (check, &self.own) {
            (Check::Issuer, None) => Check::IssuerAndName,
            _ => check,
        };
        Trust {
            check,
            needs_root: true,
            ..self
        }
    }

    /// Refuses the certificates that are revoked in these PEM files, and those whose authority has
    /// no current list there.
    ///
    /// # Errors
    /// A file cannot be read, or has no lists that can be used.
    pub fn without_revoked(self, files: &[PathBuf]) -> Result<Trust, WebError> {
        let mut crls = Vec::new();
        for path in files {
            for der in
                read_pem::<CertificateRevocationListDer<'_>>(path, "lists of revoked certificates")?
            {
                let list = Revocations::parse(&der)
                    .ok()
                    .filter(|list| OwnedCertRevocationList::from_der(&list.restated.der).is_ok());
                crls.push(list.ok_or_else(|| {
                    let file = path.display();
                    WebError(format!(
                        "{file} has a list that is malformed, indirect, or only a list of changes"
                    ))
                })?);
            }
        }
        crls.sort_by_key(|list| Reverse(list.fields.this_update.to_unix_duration()));
        let crls = crls.into();
        Ok(Trust { crls, ..self })
    }

    #[must_use]
    pub fn with_check(self, check: Check) -> Trust {
        Trust { check, ..self }
    }

    /// Uses only these versions of TLS.
    #[must_use]
    pub fn with_versions(self, versions: Vec<&'static SupportedProtocolVersion>) -> Trust {
        Trust { versions, ..self }
    }

    /// The settings for encrypted connections.
    ///
    /// - `identity`: PEM files with the client's own certificate and its key.
    ///
    /// # Errors
    /// These files cannot be read.
    pub fn config(self, identity: Option<(&Path, &Path)>) -> Result<ClientConfig, WebError> {
        let provider = bonfire_pinning::provider();
        let config = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&self.versions)
            .map_err(|e| WebError(format!("no encrypted connections: {e}")))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self));
        let Some((certificate, key)) = identity else {
            return Ok(config.with_no_client_auth());
        };
        let invalid = |e: String| {
            let file = key.display();
            WebError(format!(
                "cannot read a key without a password from {file}: {e}"
            ))
        };
        let key = PrivateKeyDer::from_pem_file(key).map_err(|e| invalid(e.to_string()))?;
        let key = provider
            .key_provider
            .load_private_key(key)
            .map_err(|e| invalid(e.to_string()))?;
        // `with_client_auth_cert` would refuse a certificate of version 1.
        let identity = CertifiedKey::new(read_certificates(certificate)?, key);
        Ok(config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))))
    }

    fn verify(
        &self,
        der: &[u8],
        sent: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Refusal> {
        if self.check == Check::Nothing {
            return Ok(());
        }
        let server = Certificate::parse(der)?;
        let rules = Rules {
            trusted: self.own.as_ref().map_or_else(|| &*SYSTEM, |own| &own.1),
            needs_root: self.needs_root,
            crls: &self.crls,
            algorithms: self.algorithms.all,
            now,
        };
        rules.check(&server, sent)?;
        match self.check {
            Check::IssuerAndName => check_name(&server, name),
            _ => Ok(()),
        }
    }
}

/// The key in a certificate of any version.
fn key_of(der: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, Refusal> {
    Ok(webpki::spki_for_anchor(&webpki::anchor_from_trusted_cert(
        der,
    )?))
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Err(mut refusal) = self.verify(der, intermediates, name, now) else {
            return Ok(ServerCertVerified::assertion());
        };
        if let Some(own) = &self.own {
            let hint = refusal::add_to(&own.0.display().to_string());
            refusal.hint.get_or_insert(hint.into());
        }
        Err(refusal.into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = key_of(der)?;
        let key = RawPublicKeyEntity::try_from(&key).map_err(Refusal::from)?;
        let schemes = self.algorithms.mapping.iter();
        let is_valid = schemes
            .filter(|(scheme, _)| *scheme == signed.scheme)
            .flat_map(|(_, algorithms)| algorithms.iter())
            .any(|algorithm| {
                key.verify_signature(*algorithm, message, signed.signature())
                    .is_ok()
            });
        if is_valid {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(Refusal::NOT_OWNED.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature_with_raw_key(
            message,
            &key_of(der)?,
            signed,
            &self.algorithms,
        )
        .map_err(|_| Refusal::NOT_OWNED.into())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, WebError> {
    read_pem(path, "certificates")
}

fn read_pem<T: PemObject>(path: &Path, what: &str) -> Result<Vec<T>, WebError> {
    let file = path.display();
    let bytes = std::fs::read(path).map_err(|e| WebError(format!("cannot read {file}: {e}")))?;
    let found: Result<Vec<T>, _> = T::pem_slice_iter(&bytes).collect();
    let found = found.ok().filter(|all| !all.is_empty());
    found.ok_or_else(|| WebError(format!("{file} has no {what} in the format PEM")))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// A time at which all certificates of these tests are valid.
    const NOW: u64 = 1_798_373_550;
    const YEAR: u64 = 365 * 86_400;
    const SELF_SIGNED: usize = 0;
    const ROOT: usize = 1;
    const OTHER_ROOT: usize = 2;
    const VERSION_1: usize = 3;
    const WITH_NAMES: usize = 4;

    fn certificate(index: usize) -> CertificateDer<'static> {
        let mut all = CertificateDer::pem_slice_iter(include_bytes!("certificates.txt"));
        all.nth(index).unwrap().unwrap()
    }

    /// The explanation if the certificate is refused, and otherwise an empty text.
    fn refusal(trusted: usize, check: Check, server: usize, host: &str, now: u64) -> String {
        let trust = Trust {
            check,
            ..Trust::only(Path::new("trusted"), &[certificate(trusted)])
        };
        let name = ServerName::try_from(host).unwrap();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now));
        match trust.verify_server_cert(&certificate(server), &[], &name, &[], now) {
            Ok(_) => String::new(),
            Err(e) => certificate_problem(&e.to_string(), "UNSET").unwrap().text,
        }
    }

    #[test]
    fn private_certificates_need_trust_the_name_and_the_time() {
        for (trusted, server, host) in [
            (SELF_SIGNED, SELF_SIGNED, "db.example.org"),
            (ROOT, VERSION_1, "DB.example.org"),
            (ROOT, WITH_NAMES, "files.example.org"),
            (WITH_NAMES, WITH_NAMES, "files.example.org"),
        ] {
            let full =
                |trusted, host, now| refusal(trusted, Check::IssuerAndName, server, host, now);
            assert_eq!(full(trusted, host, NOW), "");
            assert!(full(trusted, "example.org", NOW).contains("not valid for name"));
            assert!(full(trusted, host, NOW + YEAR).contains("expired"));
            assert!(full(trusted, host, NOW - YEAR).contains("not valid yet"));
            assert!(full(OTHER_ROOT, host, NOW).contains("certificate of the server is not"));
            assert_eq!(refusal(trusted, Check::Issuer, server, "other", NOW), "");
            assert_ne!(refusal(OTHER_ROOT, Check::Issuer, server, host, NOW), "");
            assert_eq!(refusal(OTHER_ROOT, Check::Nothing, server, "other", 0), "");
        }
    }

    #[test]
    fn the_common_name_does_not_count_beside_other_names() {
        let found = refusal(
            ROOT,
            Check::IssuerAndName,
            WITH_NAMES,
            "db.example.org",
            NOW,
        );
        assert!(found.contains("not valid for name"), "{found}");
    }

    #[test]
    fn no_authority_of_the_system_is_left_out() {
        let certificates = rustls_native_certs::load_native_certs().certs;
        assert_eq!(
            Authorities::new(&certificates).anchors.len(),
            certificates.len()
        );
    }

    #[test]
    fn a_changed_certificate_is_refused() {
        let trust = Trust::only(Path::new("trusted"), &[certificate(ROOT)]);
        let name = ServerName::try_from("db.example.org").unwrap();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW));
        let whole = certificate(VERSION_1).to_vec();
        assert!(trust.verify(&whole, &[], &name, now).is_ok());
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            for bytes in [&changed[..], &whole[..at]] {
                assert!(trust.verify(bytes, &[], &name, now).is_err(), "{at}");
            }
        }
    }
}
