//! The fleet's certificate authority, which signs the certificates of coordinators. The authority
//! never changes, because tokens contain its fingerprint.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::unusable;
use crate::config::data_dir::{io_error, write_private};
use crate::config::error::StartError;

/// The files with the authority's certificate and key in the data directory.
pub const AUTHORITY: &str = "authority.pem";
pub(crate) const AUTHORITY_KEY: &str = "authority.key";

/// A certificate is valid for this long before and after it is issued, so that clients with a wrong
/// clock accept it. Apple's systems allow 825 days in total (<https://support.apple.com/103769>).
const VALIDITY_MARGIN: Duration = Duration::from_secs(365 * 86_400);
/// Age at which a certificate is renewed.
const AGE_MAX: Duration = Duration::from_secs(30 * 86_400);

pub(super) struct Authority {
    /// The file with `certificate`.
    path: PathBuf,
    certificate: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate of a coordinator, with its chain and key.
pub(super) struct Issued {
    pub(super) key: Arc<CertifiedKey>,
    names: BTreeSet<String>,
    issued_at: SystemTime,
}

impl Issued {
    /// Whether a new certificate is needed: the names have changed, the certificate is old, or the
    /// clock was set far back.
    pub(super) fn is_outdated(&self, names: &BTreeSet<String>, now: SystemTime) -> bool {
        let age = now.duration_since(self.issued_at);
        self.names != *names || age.unwrap_or_else(|e| e.duration()) >= AGE_MAX
    }
}

impl Authority {
    /// Opens or creates the authority of a data directory.
    pub(super) fn open(data: &Path) -> Result<Authority, StartError> {
        let path = data.join(AUTHORITY);
        let key_path = data.join(AUTHORITY_KEY);
        let failed = |e: rcgen::Error| unusable(&path, &e);
        let parameters = parameters();
        let key = if path.exists() {
            let text = fs::read_to_string(&key_path).map_err(|e| io_error(&key_path, e))?;
            KeyPair::from_pem(&text).map_err(|e| unusable(&key_path, &e))?
        } else {
            let key = KeyPair::generate().map_err(failed)?;
            let certificate = parameters.self_signed(&key).map_err(failed)?;
            // The certificate is written last. If the certificate is missing after a crash, the
            // next start creates the key and the certificate again.
            write_private(&key_path, key.serialize_pem().as_bytes())?;
            write_private(&path, certificate.pem().as_bytes())?;
            key
        };
        Ok(Authority {
            certificate: CertificateDer::from_pem_file(&path).map_err(|e| unusable(&path, &e))?,
            issuer: Issuer::new(parameters, key),
            path,
        })
    }

    pub(super) fn fingerprint(&self) -> String {
        bonfire_proto::tls::fingerprint(&self.certificate)
    }

    /// Signs a server certificate with a new key, for these host names and IP addresses.
    pub(super) fn issue(
        &self,
        names: BTreeSet<String>,
        now: SystemTime,
    ) -> Result<Issued, StartError> {
        let failed = |e: rcgen::Error| unusable(&self.path, &e);
        let listed: Vec<String> = names.iter().cloned().collect();
        let mut server = CertificateParams::new(listed).map_err(failed)?;
        let subject = &mut server.distinguished_name;
        subject.push(DnType::CommonName, "bonfire coordinator");
        server.use_authority_key_identifier_extension = true;
        server.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];

        let epoch = date_time_ymd(1970, 1, 1);
        let since_epoch = now
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default();
        server.not_before = epoch + since_epoch.saturating_sub(VALIDITY_MARGIN);
        server.not_after = epoch + since_epoch + VALIDITY_MARGIN;

        let key = KeyPair::generate().map_err(failed)?;
        let signed = server.signed_by(&key, &self.issuer).map_err(failed)?;
        let key =
            PrivateKeyDer::try_from(key.serialize_der()).map_err(|e| unusable(&self.path, &e))?;

        // Workers and commands find the authority in the chain, by its fingerprint.
        let chain = vec![signed.der().clone(), self.certificate.clone()];
        let key = CertifiedKey::from_der(chain, key, &bonfire_pinning::provider())
            .map_err(|e| unusable(&self.path, &e))?;
        Ok(Issued {
            key: Arc::new(key),
            names,
            issued_at: now,
        })
    }
}

/// Parameters of the authority's certificate. They must never change. Each start builds the issuer
/// from them, and the issuer must match the certificate that an earlier version has stored.
fn parameters() -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters
        .distinguished_name
        .push(DnType::CommonName, "bonfire fleet");
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    parameters.not_before = date_time_ymd(2020, 1, 1);
    parameters.not_after = date_time_ymd(2070, 1, 1);
    parameters
}
