//! The address of an object store, and the reasons why an object store cannot be used.

const SCHEMES: [&str; 7] = ["s3", "s3a", "gs", "az", "azure", "abfs", "abfss"];
const ADDRESS_BYTES_MAX: usize = 512;

/// Why the store cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub struct StoreFault {
    pub(crate) kind: FaultKind,
    pub(crate) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// The store is unreachable, or throttles.
    Unavailable,
    /// Credentials, rights or the bucket are missing.
    Denied,
    /// The fleet's path in the bucket (its prefix) does not belong to this data directory.
    NotOurs,
    /// Bytes do not match their digest.
    Damaged,
}

impl StoreFault {
    pub(crate) fn new(kind: FaultKind, text: impl Into<String>) -> StoreFault {
        let text = text.into();
        StoreFault { kind, text }
    }

    /// An error that may go away by itself.
    pub(crate) fn unavailable(error: impl ToString) -> StoreFault {
        StoreFault::new(FaultKind::Unavailable, error.to_string())
    }
}

/// Checks the address of a store, and removes slashes at its end.
///
/// # Errors
/// A message that describes the expected format. The message does not repeat the address, because
/// the address may contain a password.
pub fn parse_store_address(text: &str) -> Result<String, String> {
    let address = text.trim_end_matches('/');
    let (scheme, rest) = address.split_once("://").unwrap_or_default();
    if !SCHEMES.contains(&scheme) {
        return Err("expected s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX; for another server than Amazon's, also set AWS_ENDPOINT".to_owned());
    }
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.=@".contains(c);
    let is_valid = |part: &str| !matches!(part, "" | "." | "..") && part.chars().all(is_allowed);
    if address.len() > ADDRESS_BYTES_MAX || !rest.split('/').all(is_valid) {
        return Err(format!(
            "expected a bucket and a prefix of up to {ADDRESS_BYTES_MAX} letters, digits and - _ . = /; credentials and the server belong in the environment"
        ));
    }
    Ok(address.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_checked() {
        let parsed = parse_store_address("s3://bucket/a/b/");
        assert_eq!(parsed.as_deref(), Ok("s3://bucket/a/b"));
        assert!(parse_store_address("gs://bucket").is_ok());
        let invalid = [
            "bucket/a",
            "s3://",
            "http://host/bucket",
            "s3:///a",
            "s3://bucket/a//b",
            "s3://bucket/../b",
            "s3://key:secret@bucket/a",
            "s3://bucket/a?region=b",
        ];
        for address in invalid {
            let refused = parse_store_address(address);
            assert!(refused.is_err_and(|e| !e.contains("secret")), "{address}");
        }
    }
}
