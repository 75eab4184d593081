//! Certificates and lists of revoked certificates, in the forms that webpki knows.
//!
//! webpki refuses some forms that curl and psql accept, and that many private servers have: version
//! 1, a server that calls itself an authority, and a host that is only the common name. It gets a
//! [`Restated`] copy of these, to which it applies all its rules.

use std::net::IpAddr;

use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_cert::Version;
use x509_cert::certificate::{CertificateInner, Raw, TbsCertificateInner};
use x509_cert::crl::TbsCertList;
use x509_cert::der::asn1::{Any, Ia5String, OctetString};
use x509_cert::der::oid::db::{rfc4519, rfc5280, rfc5912};
use x509_cert::der::oid::{AssociatedOid, ObjectIdentifier};
use x509_cert::der::{self, Decode, DecodeOwned, Encode, Tag, TagNumber, Tagged};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{
    AuthorityKeyIdentifier, BasicConstraints, SubjectAltName, SubjectKeyIdentifier,
};

/// The tags of two optional fields of a certificate.
const VERSION: Tag = Tag::ContextSpecific {
    constructed: true,
    number: TagNumber(0),
};
const EXTENSIONS: Tag = Tag::ContextSpecific {
    constructed: true,
    number: TagNumber(3),
};

#[derive(Debug)]
pub(super) struct Certificate {
    pub der: CertificateDer<'static>,
    pub fields: TbsCertificateInner<Raw>,
}

impl Certificate {
    pub fn parse(der: &[u8]) -> der::Result<Certificate> {
        Ok(Certificate {
            fields: CertificateInner::<Raw>::from_der(der)?
                .tbs_certificate()
                .clone(),
            der: der.to_vec().into(),
        })
    }

    pub fn extensions(&self) -> &[Extension] {
        self.fields.extensions().map_or(&[], Vec::as_slice)
    }

    pub fn extension_of<T: DecodeOwned<Error = der::Error>>(
        &self,
        id: ObjectIdentifier,
    ) -> der::Result<Option<T>> {
        let found = self
            .extensions()
            .iter()
            .find(|e| e.extn_id == id)
            .map(|e| T::from_der(e.extn_value.as_bytes()));
        found.transpose()
    }

    pub fn extension<T: DecodeOwned<Error = der::Error> + AssociatedOid>(
        &self,
    ) -> der::Result<Option<T>> {
        self.extension_of(T::OID)
    }

    /// Whether the name, key identifier and serial number that it gives for its issuer are those of
    /// `issuer`. Verifies no signature.
    pub fn names_as_issuer(&self, issuer: &Certificate) -> bool {
        let wanted = self
            .extension::<AuthorityKeyIdentifier>()
            .ok()
            .flatten()
            .unwrap_or_default();
        let key = issuer.extension::<SubjectKeyIdentifier>().ok().flatten();
        let keys = wanted.key_identifier.zip(key);
        let serial = issuer.fields.serial_number();
        self.fields.issuer() == issuer.fields.subject()
            && keys.is_none_or(|(wanted, key)| wanted == key.0)
            && (wanted.authority_cert_serial_number)
                .is_none_or(|n| n.as_bytes() == serial.as_bytes())
    }

    /// Whether a chain ends here.
    pub fn is_root(&self) -> bool {
        self.names_as_issuer(self)
    }

    fn alternative_names(&self) -> der::Result<Vec<GeneralName>> {
        let names = self.extension::<SubjectAltName>()?;
        Ok(names.map(|names| names.0).unwrap_or_default())
    }

    fn common_names(&self) -> impl Iterator<Item = &str> {
        let attributes = self.fields.subject().iter();
        let names = attributes.filter(|attribute| attribute.oid == rfc4519::CN);
        names.map(|name| str::from_utf8(name.value.value()).unwrap_or_default())
    }

    /// The hosts for which it is valid. The common name counts only without others. Of several,
    /// curl and psql take different ones.
    pub fn hosts(&self) -> der::Result<Vec<GeneralName>> {
        let mut hosts = self.alternative_names()?;
        hosts.retain(|name| matches!(name, GeneralName::DnsName(_) | GeneralName::IpAddress(_)));
        if hosts.is_empty()
            && let [name] = self.common_names().collect::<Vec<_>>()[..]
        {
            hosts.extend(as_host(name));
        }
        Ok(hosts)
    }

    /// The names to which the name constraints of its authorities apply.
    pub fn constrained_names(&self) -> der::Result<Vec<GeneralName>> {
        let mut names = self.alternative_names()?;
        if !names.iter().any(|n| matches!(n, GeneralName::DnsName(_))) {
            let domains = self.common_names().filter(|name| name.contains('.'));
            names.extend(domains.filter_map(as_domain));
            names.extend(self.hosts()?);
        }
        Ok(names)
    }

    /// As a certificate of version 3, for a server with these names.
    pub fn restated(&self, names: Vec<GeneralName>) -> der::Result<Restated> {
        let mut extensions = self.extensions().to_vec();
        extensions.retain(|e| ![BasicConstraints::OID, SubjectAltName::OID].contains(&e.extn_id));
        if !names.is_empty() {
            extensions.push(extension(SubjectAltName::OID, &names)?);
        }

        // The library cannot change a certificate's fields, so the copy is put together from parts.
        let mut parts = Vec::<Any>::from_der(&self.fields.to_der()?)?;
        let tags = [VERSION, EXTENSIONS];
        parts.retain(|part| !tags.contains(&part.tag()));
        parts.insert(0, Any::new(VERSION, Version::V3.to_der()?)?);
        if !extensions.is_empty() {
            parts.push(Any::new(EXTENSIONS, extensions.to_der()?)?);
        }
        Restated::new(&self.der, parts.to_der()?)
    }
}

/// The fields, the algorithm and the signature of a signed document.
fn signed_parts(der: &[u8]) -> der::Result<[Any; 3]> {
    let parts = Vec::<Any>::from_der(der)?.try_into();
    parts.map_err(|_| Tag::Sequence.length_error().into())
}

fn as_host(name: &str) -> Option<GeneralName> {
    let octets = match name.parse() {
        Ok(IpAddr::V4(address)) => address.octets().to_vec(),
        Ok(IpAddr::V6(address)) => address.octets().to_vec(),
        Err(_) => return as_domain(name),
    };
    OctetString::new(octets).ok().map(GeneralName::IpAddress)
}

fn as_domain(name: &str) -> Option<GeneralName> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.*".contains(c);
    let name = Some(name).filter(|name| !name.is_empty() && name.chars().all(is_allowed))?;
    Ia5String::new(name).ok().map(GeneralName::DnsName)
}

fn extension(extn_id: ObjectIdentifier, value: &impl Encode) -> der::Result<Extension> {
    Ok(Extension {
        extn_id,
        critical: false,
        extn_value: OctetString::new(value.to_der()?)?,
    })
}

/// A list of revoked certificates.
#[derive(Debug)]
pub(super) struct Revocations {
    pub fields: TbsCertList,
    /// Of version 2, with extensions. `openssl ca` writes version 1 by default.
    pub restated: Restated,
}

impl Revocations {
    pub fn parse(der: &[u8]) -> der::Result<Revocations> {
        let [signed, _, _] = signed_parts(der)?;
        let mut parts: Vec<Any> = signed.decode_as()?;
        if parts.first().is_some_and(|part| part.tag() != Tag::Integer) {
            parts.insert(0, Any::from_der(&Version::V2.to_der()?)?);
        }
        let mut fields = TbsCertList::from_der(&parts.to_der()?)?;
        let number = extension(rfc5280::ID_CE_CRL_NUMBER, &0_u8)?;
        fields.crl_extensions.get_or_insert(vec![number]);
        let restated = Restated::new(der, fields.to_der()?)?;
        Ok(Revocations { fields, restated })
    }
}

/// A copy of a signed document with other fields, and with the signature of the original.
#[derive(Debug)]
pub(super) struct Restated {
    pub der: Vec<u8>,
    fields: Vec<u8>,
    original_fields: Vec<u8>,
}

impl Restated {
    fn new(original: &[u8], fields: Vec<u8>) -> der::Result<Restated> {
        let [signed, algorithm, signature] = signed_parts(original)?;
        Ok(Restated {
            der: vec![Any::from_der(&fields)?, algorithm, signature].to_der()?,
            fields,
            original_fields: signed.to_der()?,
        })
    }
}

/// Verifies the signature of each of these copies on its original, and other signatures as usual.
#[derive(Debug)]
pub(super) struct OnOriginals<'a> {
    pub algorithm: &'a dyn SignatureVerificationAlgorithm,
    pub copies: &'a [&'a Restated],
}

impl SignatureVerificationAlgorithm for OnOriginals<'_> {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let copy = self.copies.iter().find(|copy| copy.fields == message);
        let message = copy.map_or(message, |copy| copy.original_fields.as_slice());
        self.algorithm.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

/// The hash of a server's certificate that ties a login to the connection (`tls-server-end-point`,
/// RFC 5929, 4.1). `None` for other signatures than RSA (PKCS 1) and ECDSA.
pub fn channel_binding(der: &[u8]) -> Option<Vec<u8>> {
    let hash = match Certificate::parse(der).ok()?.fields.signature().oid {
        // MD5 and SHA-1 are replaced by SHA-256.
        rfc5912::MD_5_WITH_RSA_ENCRYPTION
        | rfc5912::SHA_1_WITH_RSA_ENCRYPTION
        | rfc5912::SHA_256_WITH_RSA_ENCRYPTION
        | rfc5912::ECDSA_WITH_SHA_256 => &SHA256,
        rfc5912::SHA_384_WITH_RSA_ENCRYPTION | rfc5912::ECDSA_WITH_SHA_384 => &SHA384,
        rfc5912::SHA_512_WITH_RSA_ENCRYPTION | rfc5912::ECDSA_WITH_SHA_512 => &SHA512,
        _ => return None,
    };
    Some(digest::digest(hash, der).as_ref().to_vec())
}
