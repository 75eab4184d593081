//! Replaces the fleet's own token.
//!
//! A coordinator that has the new token pushes it to the other coordinators, and authenticates with
//! the replaced token, which they still accept. The other coordinators must not pull the new token
//! instead: anybody with the replaced token could then pull it, too.

use std::path::Path;
use std::{fs, io};

use bonfire_proto::Token;
use serde::{Deserialize, Serialize};

use super::{TokensError, check_is_fleet, lock};
use crate::config::data_dir::{
    TOKEN, io_error, random_token, read_token, write_private, write_token,
};
use crate::config::error::StartError;

/// The file with [`Rotation::replaced`].
const FILE: &str = "replaced-tokens.json";
/// A coordinator may miss this many replacements, and still gets the newest token.
const REPLACED_MAX: usize = 16;

/// The secret of the fleet's token, and the earlier secrets that it has replaced.
#[derive(Serialize, Deserialize)]
pub(crate) struct Rotation {
    current: String,
    /// Newest first.
    pub(crate) replaced: Vec<String>,
}

impl Rotation {
    pub(crate) fn read(data: &Path) -> Result<Rotation, StartError> {
        let current = read_token(&data.join(TOKEN))?.expose().to_owned();
        let path = data.join(FILE);
        let mut replaced: Vec<String> = match fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text).map_err(|e| io_error(&path, e.into()))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(io_error(&path, error)),
        };
        // A crash between the writes of the two files leaves the current secret in the list.
        replaced.retain(|secret| *secret != current);
        Ok(Rotation { current, replaced })
    }

    /// Whether this token is a later rotation of the token in `other`.
    fn supersedes(&self, other: &Rotation) -> bool {
        self.replaced.contains(&other.current) && !other.replaced.contains(&self.current)
    }
}

/// Replaces the secret of the fleet's token. The named tokens stay, and so does the certificate
/// authority's fingerprint in the token.
///
/// # Errors
/// The directory does not belong to a coordinator, or its files cannot be written.
pub fn rotate_token(data: &Path) -> Result<(), TokensError> {
    check_is_fleet(data)?;
    let _lock = lock(data)?;
    let old = Rotation::read(data)?;
    let replaced = [vec![old.current], old.replaced].concat();
    Ok(store(data, random_token(&data.join(TOKEN))?, replaced)?)
}

/// Stores the token that another coordinator has sent, if that token replaces the token of this
/// data directory.
pub(crate) fn adopt(data: &Path, received: Rotation) -> Result<(), StartError> {
    let _lock = lock(data)?;
    match Token::parse(&received.current) {
        Ok(token) if received.supersedes(&Rotation::read(data)?) => {
            store(data, token, received.replaced)
        }
        _ => Ok(()),
    }
}

fn store(data: &Path, token: Token, mut replaced: Vec<String>) -> Result<(), StartError> {
    let path = data.join(FILE);
    let token_file = data.join(TOKEN);
    let authority = read_token(&token_file)?.authority().map(str::to_owned);
    replaced.truncate(REPLACED_MAX);
    let text = serde_json::to_vec_pretty(&replaced).map_err(|e| io_error(&path, e.into()))?;
    // The replaced secrets are written first, because pushing the new token to the other
    // coordinators needs one of them.
    write_private(&path, &text)?;
    write_token(&token_file, &token.with_authority(authority))?;
    // Without this sync, a power failure could bring the replaced token back.
    fs::File::open(data)
        .and_then(|folder| folder.sync_all())
        .map_err(|e| io_error(data, e))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_a_newer_token_is_adopted() {
        let first = Token::from_bits([1; 32]).with_authority(Some("ab".repeat(32)));
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let [one, other, third] = dirs.each_ref().map(|dir| dir.path());
        for data in [one, other, third] {
            write_token(&data.join(TOKEN), &first).unwrap();
        }
        let token = |data: &Path| read_token(&data.join(TOKEN)).unwrap();
        rotate_token(one).unwrap();
        let outdated = Rotation::read(one).unwrap();
        rotate_token(one).unwrap();
        assert_ne!(token(one), first);
        assert_eq!(token(one).authority(), first.authority());
        adopt(other, Rotation::read(one).unwrap()).unwrap();
        adopt(other, outdated).unwrap();
        assert_eq!(token(other), token(one));
        // It was replaced independently.
        rotate_token(third).unwrap();
        adopt(other, Rotation::read(third).unwrap()).unwrap();
        assert_eq!(token(other), token(one));
    }
}
