//! Says in words why the certificate of a server is refused.

use std::borrow::Cow;

use super::read_certificates;
use crate::{Problem, variable};

/// Begins the text of a refusal. The libraries for HTTP, databases and streams pass on little more
/// than texts.
const MARK: &str = "invalid peer certificate: ";
const REPLACE: &str = "ask the owner of the server for another certificate";
const RENEW_LIST: &str =
    "get the current list of revoked certificates from each authority of the server";

#[derive(Clone, Debug)]
pub(super) struct Refusal {
    /// Continues "the certificate of the server".
    pub text: Cow<'static, str>,
    /// `None`: trust another certificate.
    pub hint: Option<Cow<'static, str>>,
}

impl Refusal {
    pub const UNTRUSTED: Refusal = Refusal {
        text: Cow::Borrowed("is not from a trusted authority"),
        hint: None,
    };
    pub const NO_ROOT: Refusal = Refusal::new(
        "has no trusted root",
        "add the root certificate to the trusted ones, since an intermediate one is not enough for a database",
    );
    pub const OUT_OF_DATE: Refusal = Refusal::new(
        "or of its authority has expired, or is not valid yet",
        "renew the certificate, or correct the clock of this machine",
    );
    pub const WRONG_USE: Refusal =
        Refusal::new("or of its authority is not meant for servers", REPLACE);
    pub const NO_AUTHORITY: Refusal =
        Refusal::new("is signed with one that may not sign certificates", REPLACE);
    pub const TOO_LONG: Refusal =
        Refusal::new("has a longer chain than its authority allows", REPLACE);
    pub const UNKNOWN_EXTENSION: Refusal = Refusal::new(
        "or of its authority has a critical extension that is not supported",
        REPLACE,
    );
    pub const REVOKED: Refusal = Refusal::new("or of its authority is revoked", REPLACE);
    pub const MALFORMED: Refusal = Refusal::new("or of its authority is malformed", REPLACE);
    pub const UNSUPPORTED: Refusal = Refusal::new(
        "or of its authority has a key or signature that is weak or not supported",
        "use RSA with at least 2048 bits, P-256, P-384 or Ed25519, and no SHA-1",
    );
    pub const NOT_OWNED: Refusal = Refusal::new(
        "does not fit the key that the server uses, or that key is too weak",
        REPLACE,
    );

    const fn new(text: &'static str, hint: &'static str) -> Refusal {
        Refusal {
            text: Cow::Borrowed(text),
            hint: Some(Cow::Borrowed(hint)),
        }
    }

    pub fn wrong_name(name: &str, hosts: &[String]) -> Refusal {
        let hint = match hosts {
            [] => "it names no host, so ask the owner of the server for another one".to_owned(),
            _ => format!("use a host that it names: {}", hosts.join(", ")),
        };
        Refusal {
            text: format!("is not valid for name {name}").into(),
            hint: Some(hint.into()),
        }
    }
}

impl From<x509_cert::der::Error> for Refusal {
    fn from(_: x509_cert::der::Error) -> Refusal {
        Refusal::MALFORMED
    }
}

impl From<webpki::Error> for Refusal {
    fn from(error: webpki::Error) -> Refusal {
        use webpki::Error as E;
        match error {
            // An authority of version 1 counts only if it is trusted itself.
            E::UnknownIssuer | E::UnsupportedCertVersion | E::InvalidSignatureForPublicKey => {
                Refusal::UNTRUSTED
            }
            E::CertExpired { .. } | E::CertNotValidYet { .. } | E::InvalidCertValidity => {
                Refusal::OUT_OF_DATE
            }
            E::RequiredEkuNotFoundContext(_) | E::EmptyEkuExtension => Refusal::WRONG_USE,
            E::EndEntityUsedAsCa => Refusal::NO_AUTHORITY,
            E::PathLenConstraintViolated | E::MaximumPathDepthExceeded => Refusal::TOO_LONG,
            E::UnsupportedCriticalExtension => Refusal::UNKNOWN_EXTENSION,
            E::NameConstraintViolation | E::MalformedDnsIdentifier => {
                Refusal::new("has a name for which its authority may not sign", REPLACE)
            }
            E::CertRevoked | E::CertDistrusted => Refusal::REVOKED,
            E::UnknownRevocationStatus
            | E::CrlExpired { .. }
            | E::IssuerNotCrlSigner
            | E::InvalidCrlSignatureForPublicKey
            | E::UnsupportedCrlSignatureAlgorithmContext(_)
            | E::UnsupportedCrlSignatureAlgorithmForPublicKeyContext(_) => Refusal::new(
                "may be revoked: a list is missing, out of date or not signed by its authority",
                RENEW_LIST,
            ),
            E::UnsupportedSignatureAlgorithmContext(_)
            | E::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => Refusal::UNSUPPORTED,
            _ => Refusal::MALFORMED,
        }
    }
}

impl From<Refusal> for rustls::Error {
    fn from(Refusal { text, hint }: Refusal) -> rustls::Error {
        let hint = hint.map(|hint| format!("; {hint}")).unwrap_or_default();
        // The variants for certificates would be printed as Rust values.
        rustls::Error::General(format!("{MARK}{text}{hint}"))
    }
}

/// Explains an error of a connection, if it is about the certificate of the server.
///
/// - `setting`: what names a file with trusted certificates.
pub fn certificate_problem(error: &str, setting: &str) -> Option<Problem> {
    let (_, detail) = error.split_once(MARK)?;
    let (text, hint) = match detail.split_once("; ") {
        Some((text, hint)) => (text.to_owned(), hint.to_owned()),
        // From a library that has its own check.
        None if detail.starts_with("UnknownIssuer") => {
            (Refusal::UNTRUSTED.text.into_owned(), trust_hint(setting))
        }
        None if detail.starts_with("is ") => (detail.to_owned(), trust_hint(setting)),
        None => (format!("is not accepted: {detail}"), trust_hint(setting)),
    };
    Some(Problem {
        text: format!("the certificate of the server {text}"),
        hint: Some(hint),
        is_permanent: true,
    })
}

fn trust_hint(setting: &str) -> String {
    match variable(setting).map(|file| read_certificates(file.as_ref())) {
        Some(Err(error)) => format!("correct {setting}: {error}"),
        Some(Ok(_)) => add_to(&format!("the file in {setting}")),
        None => format!(
            "set {setting} to a file with the certificate of the server's authority, or with its own if it is self-signed"
        ),
    }
}

pub(super) fn add_to(file: &str) -> String {
    format!(
        "add the certificate of the server's authority, or its own if it is self-signed, to {file}"
    )
}
