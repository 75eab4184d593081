//! How members identify each other: by random keys, or by certificates if the connections are
//! encrypted.

use std::fmt;
use std::io;
use std::sync::Arc;

use bonfire_pinning::{Pinned, fingerprint};
use ring::rand::{SecureRandom, SystemRandom};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, Error, ServerConfig, ServerConnection};

/// The name does not matter, because certificates are identified by their fingerprint.
const NAME: &str = "member.bonfire.internal";

/// Address and key of a member. As text: `HOST:PORT KEY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// `HOST:PORT`
    pub address: String,
    /// 64 hexadecimal digits: the fingerprint of its certificate or, without encryption, random
    /// ones.
    pub key: String,
}

impl Member {
    /// Parses the text form of a [`Member`].
    pub fn parse(text: &str) -> Option<Member> {
        let (address, key) = text.split_once(' ')?;
        (key.len() == 64).then(|| Member {
            address: address.to_owned(),
            key: key.to_owned(),
        })
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.address, self.key)
    }
}

/// The identity of this member. A new one is created for each attempt.
pub struct Identity {
    pub(crate) key: String,
    /// The certificate and its private key, if the fleet uses encryption.
    pub(crate) certificate: Option<(CertificateDer<'static>, PrivateKeyDer<'static>)>,
}

impl Identity {
    /// - `encrypts`: whether connections are encrypted.
    ///
    /// # Errors
    /// The operating system gives no random bytes, or the certificate cannot be created.
    pub fn new(encrypts: bool) -> io::Result<Identity> {
        if !encrypts {
            let mut bytes = [0; 32];
            let filled = SystemRandom::new().fill(&mut bytes);
            let problem = "cannot get random bytes from the operating system";
            filled.map_err(|_| io::Error::other(problem))?;
            let key = hex(&bytes);
            let certificate = None;
            return Ok(Identity { key, certificate });
        }
        let created = rcgen::generate_simple_self_signed([NAME.to_owned()])
            .map_err(|e| io::Error::other(e.to_string()))?;
        let certificate = created.cert.der().clone();
        let private_key = PrivateKeyDer::try_from(created.signing_key.serialize_der())
            .map_err(io::Error::other)?;
        Ok(Identity {
            key: fingerprint(&certificate),
            certificate: Some((certificate, private_key)),
        })
    }

    /// The key by which the other members identify this one.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// The TLS state for connecting to the member with this key; `None` without encryption.
    pub(crate) fn tls_client(&self, key: &str) -> Result<Option<ClientConnection>, Error> {
        let Some((certificate, private_key)) = &self.certificate else {
            return Ok(None);
        };
        let config = ClientConfig::builder_with_provider(bonfire_pinning::provider())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Pinned::certificates([key])))
            .with_client_auth_cert(vec![certificate.clone()], private_key.clone_key())?;
        let name = ServerName::try_from(NAME).map_err(|e| Error::General(e.to_string()))?;
        ClientConnection::new(Arc::new(config), name).map(Some)
    }

    /// The TLS state for accepting a connection from one of these members; `None` without
    /// encryption.
    pub(crate) fn tls_server(&self, members: &[Member]) -> Result<Option<ServerConnection>, Error> {
        let Some((certificate, private_key)) = &self.certificate else {
            return Ok(None);
        };
        let pinned = Pinned::certificates(members.iter().map(|member| member.key.as_str()));
        let config = ServerConfig::builder_with_provider(bonfire_pinning::provider())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(Arc::new(pinned))
            .with_single_cert(vec![certificate.clone()], private_key.clone_key())?;
        ServerConnection::new(Arc::new(config)).map(Some)
    }
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
