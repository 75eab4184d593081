//! Verifies certificates by their fingerprints, for connections to coordinators and between the
//! members of a trial. Also chooses the algorithms of TLS.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};

/// The algorithms of all TLS connections.
#[expect(
    deprecated,
    reason = "ring has no post-quantum algorithms, but aws-lc, which has, makes each first build longer"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// SHA-256 of a certificate in hexadecimal digits.
pub fn fingerprint(certificate: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, certificate);
    digest
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// A verifier that trusts only known fingerprints.
#[derive(Debug)]
pub struct Pinned {
    fingerprints: Vec<String>,
    /// Whether the fingerprint is that of the authority that has signed the server's certificate.
    is_authority: bool,
    provider: Arc<CryptoProvider>,
}

impl Pinned {
    /// Accepts servers and clients whose own certificate has one of these fingerprints, whoever has
    /// signed it.
    pub fn certificates<'a>(fingerprints: impl IntoIterator<Item = &'a str>) -> Pinned {
        Pinned {
            fingerprints: fingerprints.into_iter().map(str::to_owned).collect(),
            is_authority: false,
            provider: provider(),
        }
    }

    /// Accepts servers with a valid certificate from the authority that has this fingerprint. They
    /// must send its certificate, too.
    pub fn authority(fingerprint: &str) -> Pinned {
        Pinned {
            is_authority: true,
            ..Pinned::certificates([fingerprint])
        }
    }

    /// The first of these certificates that has a known fingerprint.
    fn find<'a, 'der>(
        &self,
        certificates: impl IntoIterator<Item = &'a CertificateDer<'der>>,
    ) -> Result<&'a CertificateDer<'der>, Error> {
        let mut certificates = certificates.into_iter();
        let found = certificates.find(|one| self.fingerprints.contains(&fingerprint(one)));
        found.ok_or_else(|| CertificateError::UnknownIssuer.into())
    }
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.is_authority {
            return self
                .find([certificate])
                .map(|_| ServerCertVerified::assertion());
        }
        let mut roots = RootCertStore::empty();
        roots.add(self.find(chain)?.clone().into_owned())?;
        let verifier = WebPkiServerVerifier::builder_with_provider(
            Arc::new(roots),
            Arc::clone(&self.provider),
        );
        let verifier = verifier
            .build()
            .map_err(|e| Error::General(e.to_string()))?;
        verifier.verify_server_cert(certificate, &[], name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = &self.provider.signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Pinned {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _chain: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.find([certificate])
            .map(|_| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls12_signature(self, message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls13_signature(self, message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ServerCertVerifier::supported_verify_schemes(self)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

    use super::*;

    /// The certificates of a server named `a`, and of its new authority.
    fn signed() -> [CertificateDer<'static>; 2] {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = params.self_signed(&key).unwrap();
        let server = CertificateParams::new(["a".to_owned()]).unwrap();
        let server = server.signed_by(&KeyPair::generate().unwrap(), &Issuer::new(params, key));
        [server.unwrap().der().clone(), authority.der().clone()]
    }

    fn accepts(pinned: &Pinned, name: &str, chain: &[CertificateDer<'_>]) -> bool {
        let name = ServerName::try_from(name).unwrap();
        let verified =
            pinned.verify_server_cert(&chain[0], &chain[1..], &name, &[], UnixTime::now());
        verified.is_ok()
    }

    #[test]
    fn an_authority_must_have_signed_the_certificate_for_this_name() {
        let ours = signed();
        let [other_server, other_authority] = signed();
        let pinned = Pinned::authority(&fingerprint(&ours[1]));
        assert!(accepts(&pinned, "a", &ours));
        assert!(!accepts(&pinned, "b", &ours));
        assert!(!accepts(&pinned, "a", &ours[..1]));
        assert!(!accepts(
            &pinned,
            "a",
            &[other_server, other_authority, ours[1].clone()]
        ));
    }

    #[test]
    fn a_pinned_certificate_must_be_the_peers_own() {
        let [ours, _] = signed();
        let [other, _] = signed();
        let pinned = Pinned::certificates([fingerprint(&ours).as_str()]);
        for (chain, expected) in [
            ([ours.clone(), other.clone()], true),
            ([other, ours], false),
        ] {
            assert_eq!(accepts(&pinned, "b", &chain), expected);
            let verified = pinned.verify_client_cert(&chain[0], &chain[1..], UnixTime::now());
            assert_eq!(verified.is_ok(), expected);
        }
    }
}
