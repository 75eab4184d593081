//! File keys. A browser cannot add a header to the request for an image, a frame or a download, so
//! the pages put a file key into its address instead of the token.
//!
//! A key is `EXPIRY.SIGNATURE`, signed with the digest of a token. So nothing is stored, each
//! coordinator of a group accepts the key, and it ends with its token.
//!
//! People pass addresses on. So a key has a scope: the files under `/show`, whose digests nobody
//! can guess, or the path of one download.

use bonfire_domain::{Digest, WallMs};
use subtle::ConstantTimeEq;

use super::{TokenHolder, Tokens};

/// `pages/caller.js` gets a new key after half of this time.
const VALID_MS: u64 = 24 * 3_600_000;

pub(crate) const SHOW: &str = "/show/";

/// The scope that a key needs for a path. `None` if no key opens the path.
pub(crate) fn scope(path: &str) -> Option<&str> {
    let download = path.starts_with("/download/").then_some(path);
    download.or(path.starts_with(SHOW).then_some(SHOW))
}

/// A new key for the token with this secret.
pub(crate) fn create(secret: &[u8], scope: &str, now: WallMs) -> String {
    sign(Digest::of(secret), scope, WallMs(now.0 + VALID_MS))
}

/// The holder of the token for which `key` was made; `None` if either of them is not valid.
pub(crate) fn holder(tokens: &Tokens, key: &str, scope: &str, now: WallMs) -> Option<TokenHolder> {
    let (expires, _) = key.split_once('.')?;
    let expires = WallMs(expires.parse().ok()?);
    if expires <= now {
        return None;
    }
    tokens.find_by_digest(|token| {
        sign(token, scope, expires)
            .as_bytes()
            .ct_eq(key.as_bytes())
            .into()
    })
}

fn sign(token: Digest, scope: &str, expires: WallMs) -> String {
    let key = blake3::derive_key("bonfire file keys", token.hex().as_bytes());
    let signature = blake3::keyed_hash(&key, format!("{} {scope}", expires.0).as_bytes());
    format!("{}.{}", expires.0, signature.to_hex())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_proto::Token;

    use super::*;

    #[test]
    fn a_key_works_for_a_day() {
        let dir = tempfile::tempdir().unwrap();
        let token = Token::from_bits([1; 32]);
        let key = create(token.expose().as_bytes(), SHOW, WallMs(0));
        let tokens = Tokens::read(dir.path(), token);

        let holder_at = |now| holder(&tokens, &key, SHOW, WallMs(now));
        assert_eq!(holder_at(VALID_MS - 1), Some(TokenHolder::Fleet));
        assert_eq!(holder_at(VALID_MS), None);
        assert_eq!(holder(&tokens, &key, "/download/a", WallMs(0)), None);
    }
}
