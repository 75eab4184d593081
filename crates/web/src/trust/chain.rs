//! Has webpki verify a chain of certificates, and adds the rules of OpenSSL that webpki leaves out:
//! those for the trusted certificate itself, and those for the uses of a key.

use std::cell::Cell;
use std::net::IpAddr;

use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, TrustAnchor, UnixTime,
};
use webpki::{
    CertRevocationList, EndEntityCert, ExpirationPolicy, OwnedCertRevocationList,
    RevocationOptionsBuilder, VerifiedPath,
};
use x509_cert::Version;
use x509_cert::der::asn1::BitString;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::rfc5280;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage};

use super::refusal::Refusal;
use crate::certificate::{Certificate, OnOriginals, Restated, Revocations};

const NETSCAPE_TYPE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.16.840.1.113730.1.1");
/// Bits of `nsCertType`.
const NETSCAPE_SERVER: u8 = 0x40;
const NETSCAPE_AUTHORITY: u8 = 0x04;
/// Bits of `keyUsage`. A server needs one of `digitalSignature`, `keyEncipherment` and
/// `keyAgreement`.
const SERVES: u8 = 0xa8;
const SIGNS_CERTIFICATES: u8 = 0x04;
const SIGNS_LISTS: u8 = 0x02;
/// The extensions that may be critical in a trusted certificate.
const KNOWN: [ObjectIdentifier; 11] = [
    NETSCAPE_TYPE,
    rfc5280::ID_CE_BASIC_CONSTRAINTS,
    rfc5280::ID_CE_CERTIFICATE_POLICIES,
    rfc5280::ID_CE_CRL_DISTRIBUTION_POINTS,
    rfc5280::ID_CE_EXT_KEY_USAGE,
    rfc5280::ID_CE_INHIBIT_ANY_POLICY,
    rfc5280::ID_CE_KEY_USAGE,
    rfc5280::ID_CE_NAME_CONSTRAINTS,
    rfc5280::ID_CE_POLICY_CONSTRAINTS,
    rfc5280::ID_CE_POLICY_MAPPINGS,
    rfc5280::ID_CE_SUBJECT_ALT_NAME,
];

/// Trusted certificates.
#[derive(Debug, Default)]
pub(super) struct Authorities {
    /// One for each of `certificates`, and then those of which only the name and the key are known.
    pub anchors: Vec<TrustAnchor<'static>>,
    certificates: Vec<Certificate>,
}

impl Authorities {
    /// Leaves out those that are malformed.
    pub fn new(certificates: &[CertificateDer<'_>]) -> Authorities {
        let read = |der: &CertificateDer<'_>| {
            let anchor = webpki::anchor_from_trusted_cert(der).ok()?.to_owned();
            Some((anchor, Certificate::parse(der).ok()?))
        };
        let (anchors, certificates) = certificates.iter().filter_map(read).unzip();
        Authorities {
            anchors,
            certificates,
        }
    }
}

pub(super) struct Rules<'a> {
    pub trusted: &'a Authorities,
    /// Whether the chain must end in a root. Otherwise, any trusted certificate ends it.
    pub needs_root: bool,
    /// The newest first. If there are any, each authority of the chain needs one.
    pub crls: &'a [Revocations],
    pub algorithms: &'a [&'a dyn SignatureVerificationAlgorithm],
    pub now: UnixTime,
}

impl Rules<'_> {
    pub fn check(&self, server: &Certificate, sent: &[CertificateDer<'_>]) -> Result<(), Refusal> {
        let is_trusted = self
            .trusted
            .certificates
            .iter()
            .any(|c| c.der == server.der);
        if server.is_root() && !is_trusted {
            return Err(Refusal::UNTRUSTED);
        }
        if !is_trusted || !self.crls.is_empty() || (self.needs_root && !server.is_root()) {
            self.find_chain(server, sent)?;
        }
        self.check_common(server)?;
        let is_for_servers = has_bit(server, rfc5280::ID_CE_KEY_USAGE, SERVES)? != Some(false)
            && has_bit(server, NETSCAPE_TYPE, NETSCAPE_SERVER)? != Some(false);
        require(is_for_servers, Refusal::WRONG_USE)
    }

    fn find_chain(&self, server: &Certificate, sent: &[CertificateDer<'_>]) -> Result<(), Refusal> {
        let restated = server.restated(server.constrained_names()?)?;
        let mut copies: Vec<&Restated> = self.crls.iter().map(|list| &list.restated).collect();
        copies.push(&restated);
        let on_originals: Vec<_> = self
            .algorithms
            .iter()
            .map(|&algorithm| OnOriginals {
                algorithm,
                copies: &copies,
            })
            .collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            on_originals.iter().map(|one| one as _).collect();

        let mut crls: Vec<CertRevocationList<'_>> = Vec::new();
        for list in self.crls {
            if list.fields.this_update.to_unix_duration().as_secs() <= self.now.as_secs() {
                crls.push(OwnedCertRevocationList::from_der(&list.restated.der)?.into());
            }
        }
        let crls: Vec<_> = crls.iter().collect();
        let revocation = RevocationOptionsBuilder::new(&crls)
            .ok()
            .map(|r| r.with_expiration_policy(ExpirationPolicy::Enforce).build());
        if revocation.is_none() && !self.crls.is_empty() {
            return Err(webpki::Error::UnknownRevocationStatus.into());
        }

        let mut intermediates = sent.to_vec();
        let trusted = self.trusted.certificates.iter();
        intermediates.extend(
            trusted
                .filter(|c| self.needs_root && !c.is_root())
                .map(|c| c.der.clone()),
        );
        // After a refusal, webpki tries other chains.
        let refusal = Cell::new(None);
        let check_path = |path: &VerifiedPath<'_>| {
            self.check_path(server, path).map_err(|found| {
                refusal.set(Some(found));
                webpki::Error::UnknownIssuer
            })
        };
        let der = CertificateDer::from(restated.der.as_slice());
        let end = EndEntityCert::try_from(&der)?;
        let found = end.verify_for_usage(
            &algorithms,
            &self.trusted.anchors,
            &intermediates,
            self.now,
            webpki::KeyUsage::server_auth(),
            revocation,
            Some(&check_path),
        );
        match (found, refusal.take()) {
            (Ok(_), _) => Ok(()),
            (
                Err(webpki::Error::UnknownIssuer | webpki::Error::UnsupportedCertVersion),
                Some(refusal),
            ) => Err(refusal),
            (Err(error), _) => Err(error.into()),
        }
    }

    fn check_path(&self, server: &Certificate, path: &VerifiedPath<'_>) -> Result<(), Refusal> {
        let mut trusted = self.trusted.anchors.iter().zip(&self.trusted.certificates);
        let last = trusted
            .find(|(anchor, _)| std::ptr::eq(*anchor, path.anchor()))
            .map(|(_, certificate)| certificate);
        if last.is_some_and(|last| last.der == server.der) {
            return Ok(());
        }
        let intermediates = path
            .intermediate_certificates()
            .map(|certificate| Certificate::parse(&certificate.der()))
            .collect::<Result<Vec<_>, _>>()?;
        let mut signed = server;
        let mut below = 0;
        for authority in intermediates.iter().chain(last) {
            require(signed.names_as_issuer(authority), Refusal::UNTRUSTED)?;
            self.check_authority(authority, below)?;
            below += usize::from(authority.fields.subject() != authority.fields.issuer());
            signed = authority;
        }
        let is_complete = !self.needs_root || last.is_none_or(Certificate::is_root);
        require(is_complete, Refusal::NO_ROOT)
    }

    /// - `below`: the number of authorities between this one and the server.
    fn check_authority(&self, authority: &Certificate, below: usize) -> Result<(), Refusal> {
        self.check_common(authority)?;
        let constraints = authority.extension::<BasicConstraints>()?;
        let may_sign = has_bit(authority, rfc5280::ID_CE_KEY_USAGE, SIGNS_CERTIFICATES)?;
        let is_authority = match &constraints {
            Some(constraints) => constraints.ca,
            // Old roots. webpki accepts no intermediate certificate without constraints.
            None => {
                may_sign.is_some()
                    || (authority.fields.version() == Version::V1 && authority.is_root())
                    || has_bit(authority, NETSCAPE_TYPE, NETSCAPE_AUTHORITY)? == Some(true)
            }
        };

        require(
            is_authority && may_sign != Some(false),
            Refusal::NO_AUTHORITY,
        )?;
        let longest = constraints.and_then(|constraints| constraints.path_len_constraint);
        require(
            longest.is_none_or(|n| below <= usize::from(n)),
            Refusal::TOO_LONG,
        )?;
        let signs_lists = has_bit(authority, rfc5280::ID_CE_KEY_USAGE, SIGNS_LISTS)? != Some(false);
        require(
            self.crls.is_empty() || signs_lists,
            webpki::Error::IssuerNotCrlSigner.into(),
        )?;

        // webpki does not look for the trusted certificate in the lists.
        let mut crls = self.crls.iter().map(|list| &list.fields);
        let list = crls.find(|list| list.issuer == *authority.fields.issuer());
        let mut revoked = list
            .iter()
            .flat_map(|list| list.revoked_certificates.iter().flatten());
        let serial = authority.fields.serial_number().as_bytes();
        require(
            revoked.all(|one| one.serial_number.as_bytes() != serial),
            Refusal::REVOKED,
        )
    }

    /// The rules for servers and authorities alike.
    fn check_common(&self, certificate: &Certificate) -> Result<(), Refusal> {
        let validity = certificate.fields.validity();
        let [start, end] =
            [validity.not_before, validity.not_after].map(|t| t.to_unix_duration().as_secs());
        require(
            (start..=end).contains(&self.now.as_secs()),
            Refusal::OUT_OF_DATE,
        )?;
        let mut extensions = certificate.extensions().iter();
        let is_known = extensions.all(|e| !e.critical || KNOWN.contains(&e.extn_id));
        require(is_known, Refusal::UNKNOWN_EXTENSION)?;
        let uses = certificate.extension::<ExtendedKeyUsage>()?;
        let is_for_servers = uses.is_none_or(|uses| uses.0.contains(&rfc5280::ID_KP_SERVER_AUTH));
        require(is_for_servers, Refusal::WRONG_USE)
    }
}

pub(super) fn check_name(server: &Certificate, name: &ServerName<'_>) -> Result<(), Refusal> {
    let hosts = server.hosts()?;
    let texts: Vec<String> = hosts.iter().filter_map(host_text).take(10).collect();
    let der = CertificateDer::from(server.restated(hosts)?.der);
    let checked = EndEntityCert::try_from(&der)?.verify_is_valid_for_subject_name(name);
    checked.map_err(|_| Refusal::wrong_name(&name.to_str(), &texts))
}

fn host_text(host: &GeneralName) -> Option<String> {
    match host {
        GeneralName::DnsName(name) => Some(name.as_str().escape_debug().to_string()),
        GeneralName::IpAddress(octets) => {
            let short = <[u8; 4]>::try_from(octets.as_bytes()).map(IpAddr::from);
            let long = <[u8; 16]>::try_from(octets.as_bytes()).map(IpAddr::from);
            short.or(long).ok().map(|address| address.to_string())
        }
        _ => None,
    }
}

/// Whether an extension has one of these bits in its first byte. `None` without the extension.
fn has_bit(
    certificate: &Certificate,
    id: ObjectIdentifier,
    bits: u8,
) -> Result<Option<bool>, Refusal> {
    let found = certificate.extension_of::<BitString>(id)?;
    Ok(found.map(|all| all.raw_bytes().first().is_some_and(|byte| byte & bits != 0)))
}

fn require(condition: bool, refusal: Refusal) -> Result<(), Refusal> {
    condition.then_some(()).ok_or(refusal)
}
