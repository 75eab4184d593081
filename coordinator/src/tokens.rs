//! Named tokens, each with a role. The fleet's own token has no name and allows everything. Only digests of named tokens are stored. A
//! running coordinator notices changes of the file within a second, and several coordinators share their tokens.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use bonfire_domain::{Digest, WallMs};
use bonfire_proto::Token;
use serde::{Deserialize, Serialize};

use crate::StartError;
use crate::data_dir::{TOKEN, give_to_owner, io_error, write_private};

pub(crate) const FILE: &str = "tokens.json";
/// Time between two checks whether the file has changed, and between two checks of the token of an open stream. Together they take at most
/// a second.
const CHECK_PAUSE: Duration = Duration::from_millis(500);
const TOKENS_MAX: usize = 1_000;
const NAME_BYTES_MAX: usize = 64;

/// What a named token allows; `permissions.rs` has the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Connect a worker.
    Worker,
    /// Submit and control sweeps, and read everything.
    User,
    /// Read everything.
    Read,
}

/// A named token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedToken {
    pub name: String,
    pub role: Role,
    /// Digest of the secret.
    digest: Digest,
    /// When it was created.
    pub created: WallMs,
    /// When it was revoked. Revoked tokens stay in the file, so that other coordinators learn about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revoked: Option<WallMs>,
}

impl NamedToken {
    fn is_valid(&self) -> bool {
        self.revoked.is_none()
    }

    /// Of two tokens with the same name, the one with the higher value counts: it was changed last.
    fn last_change(&self) -> (WallMs, Digest) {
        (self.revoked.unwrap_or(self.created), self.digest)
    }

    /// The time for a new change. It is later than the last change, even if a coordinator whose clock is ahead has made that.
    fn next_change(&self, now: WallMs) -> WallMs {
        now.max(WallMs(self.last_change().0.0 + 1))
    }
}

/// Why tokens cannot be listed or changed.
#[derive(Debug, thiserror::Error)]
pub enum TokensError {
    #[error("{} does not contain the data of a fleet", .0.display())]
    NoFleet(PathBuf),
    #[error("a token named {0} already exists")]
    Taken(String),
    #[error("there is no token named {0}")]
    Unknown(String),
    #[error(
        "{0:?} is not a valid name for a token: use 1 to {NAME_BYTES_MAX} letters, digits and -_.@"
    )]
    Name(String),
    #[error("there are already {TOKENS_MAX} tokens, which is the limit")]
    Full,
    /// A file cannot be read or written.
    #[error(transparent)]
    Io(#[from] StartError),
}

/// All named tokens of a data directory, including revoked ones.
pub(crate) fn all(data: &Path) -> Result<Vec<NamedToken>, TokensError> {
    let path = data.join(FILE);
    match fs::read(&path) {
        Ok(text) => Ok(serde_json::from_slice(&text).map_err(|e| io_error(&path, e.into()))?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(io_error(&path, error).into()),
    }
}

/// Changes the file with the tokens. A lock prevents other changes at the same time.
fn change<T>(
    data: &Path,
    change: impl FnOnce(&mut Vec<NamedToken>) -> Result<T, TokensError>,
) -> Result<T, TokensError> {
    let path = data.join(FILE);
    let failed = |e: io::Error| io_error(&path, e);
    let lock_path = path.with_extension("lock");
    let lock = fs::File::create(&lock_path).map_err(failed)?;
    give_to_owner(&lock, &lock_path);
    lock.lock().map_err(failed)?;
    let before = all(data)?;
    let mut tokens = before.clone();
    let done = change(&mut tokens)?;
    if tokens != before {
        let text = serde_json::to_vec_pretty(&tokens).map_err(|e| failed(e.into()))?;
        write_private(&path, &text)?;
    }
    Ok(done)
}

/// Adds the named tokens of another coordinator.
pub(crate) fn merge(data: &Path, other_tokens: Vec<NamedToken>) -> Result<(), TokensError> {
    change(data, |tokens| {
        for other in other_tokens {
            match tokens.iter_mut().find(|token| token.name == other.name) {
                Some(token) if token.last_change() < other.last_change() => *token = other,
                Some(_) => {}
                None => tokens.push(other),
            }
        }
        Ok(())
    })
}

/// The valid named tokens of a data directory.
///
/// # Errors
/// The directory does not belong to a coordinator, or the file cannot be read.
pub fn list_tokens(data: &Path) -> Result<Vec<NamedToken>, TokensError> {
    if !data.join(TOKEN).exists() {
        return Err(TokensError::NoFleet(data.to_owned()));
    }
    let mut tokens = all(data)?;
    tokens.retain(NamedToken::is_valid);
    Ok(tokens)
}

/// Creates a named token. Only its digest is stored, so the token cannot be shown again later.
///
/// - `secret`: 256 random bits; `now`: the current time.
///
/// # Errors
/// The name is taken or invalid, or the file cannot be written.
pub fn create_token(
    data: &Path,
    name: &str,
    role: Role,
    secret: [u8; 32],
    now: WallMs,
) -> Result<Token, TokensError> {
    let tokens = list_tokens(data)?;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.chars().all(is_allowed) {
        return Err(TokensError::Name(name.to_owned()));
    }
    if tokens.len() >= TOKENS_MAX {
        return Err(TokensError::Full);
    }
    let path = data.join(TOKEN);
    let fleet_token =
        Token::read(&path).map_err(|e| io_error(&path, io::Error::other(e.to_string())))?;
    let token = Token::from_bits(secret).with_authority(fleet_token.authority().map(str::to_owned));
    let mut named_token = NamedToken {
        name: name.to_owned(),
        role,
        digest: Digest::of(token.expose().as_bytes()),
        created: now,
        revoked: None,
    };
    change(data, |tokens| {
        if tokens.iter().any(|t| t.name == name && t.is_valid()) {
            return Err(TokensError::Taken(name.to_owned()));
        }
        if let Some(at) = tokens.iter().position(|token| token.name == name) {
            named_token.created = tokens.remove(at).next_change(now);
        }
        tokens.push(named_token);
        // Removes the oldest revoked tokens.
        while tokens.len() > 2 * TOKENS_MAX
            && let Some(at) = tokens.iter().position(|t| !t.is_valid())
        {
            tokens.remove(at);
        }
        Ok(token)
    })
}

/// Revokes a named token.
///
/// # Errors
/// No token has this name, or the file cannot be written.
pub fn revoke_token(data: &Path, name: &str, now: WallMs) -> Result<(), TokensError> {
    list_tokens(data)?;
    change(data, |tokens| {
        let mut valid = tokens.iter_mut().filter(|token| token.is_valid());
        let token = valid.find(|token| token.name == name);
        let token = token.ok_or_else(|| TokensError::Unknown(name.to_owned()))?;
        token.revoked = Some(token.next_change(now));
        Ok(())
    })
}

/// The named tokens in a running coordinator.
#[derive(Debug)]
pub(crate) struct Tokens {
    data: PathBuf,
    cache: Mutex<TokenCache>,
}

#[derive(Debug, Default)]
struct TokenCache {
    /// When the file was last checked for changes.
    checked: Option<Instant>,
    /// The modification time of the file when it was last read. `None` if there was no file.
    modified: Option<SystemTime>,
    tokens: Vec<NamedToken>,
}

impl Tokens {
    pub(crate) fn new(data: &Path) -> Tokens {
        Tokens {
            data: data.to_owned(),
            cache: Mutex::default(),
        }
    }

    /// Name and role of the token with this secret.
    pub(crate) fn find(&self, secret: &[u8]) -> Option<(String, Role)> {
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.checked.is_none_or(|at| at.elapsed() >= CHECK_PAUSE) {
            cache.checked = Some(Instant::now());
            let metadata = fs::metadata(self.data.join(FILE));
            let modified = metadata.and_then(|metadata| metadata.modified()).ok();
            if modified != cache.modified {
                match all(&self.data) {
                    Ok(tokens) => (cache.modified, cache.tokens) = (modified, tokens),
                    // The earlier tokens stay valid until the file can be read again.
                    Err(error) => {
                        tracing::error!(%error, "cannot read the file of named tokens; its last readable version stays in effect");
                    }
                }
            }
        }
        // The time for comparing digests says nothing about the secrets.
        let digest = Digest::of(secret);
        let mut valid = cache.tokens.iter().filter(|token| token.is_valid());
        let found = valid.find(|token| token.digest == digest);
        found.map(|token| (token.name.clone(), token.role))
    }

    /// Waits until the token with this secret is revoked.
    pub(crate) async fn wait_revoked(self: Arc<Self>, secret: Vec<u8>) {
        loop {
            // Another process revokes tokens, by changing the file.
            tokio::time::sleep(CHECK_PAUSE).await;
            if self.find(&secret).is_none() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn tokens_are_read_again_after_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        fs::write(dir.path().join(TOKEN), Token::from_bits([1; 32]).text()).unwrap();
        let token = create_token(dir.path(), "ann", Role::User, [7; 32], WallMs(5)).unwrap();
        let (text, modified) = (fs::read(&path).unwrap(), SystemTime::UNIX_EPOCH);
        let write = |text: &[u8]| {
            fs::write(&path, text).unwrap();
            let file = fs::File::options().write(true).open(&path).unwrap();
            file.set_modified(modified).unwrap();
        };
        let tokens = Tokens::new(dir.path());
        write(b"unreadable");
        assert_eq!(tokens.find(token.expose().as_bytes()), None);
        write(&text);
        let is_valid = || {
            tokens.cache.lock().unwrap().checked = None;
            tokens.find(token.expose().as_bytes()).is_some()
        };
        assert!(is_valid());
        fs::write(&path, b"unreadable").unwrap();
        assert!(is_valid(), "a short problem must not disconnect everybody");
        fs::remove_file(&path).unwrap();
        assert!(!is_valid());
    }

    #[test]
    fn tokens_can_be_created_and_revoked() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path();
        let create = |name: &str| {
            create_token(data, name, Role::User, [7; 32], WallMs(5)).map_err(|e| e.to_string())
        };
        assert!(create("ann").unwrap_err().contains("does not contain"));
        let fleet_token = Token::from_bits([1; 32]).with_authority(Some("ab".repeat(32)));
        fs::write(data.join(TOKEN), fleet_token.text()).unwrap();
        let token = create("ann").unwrap();
        assert_eq!(token.authority(), fleet_token.authority());
        assert!(create("ann").unwrap_err().contains("already"));
        assert!(create("a b").unwrap_err().contains("not a valid name"));
        let found = Tokens::new(data).find(token.expose().as_bytes());
        assert_eq!(found, Some(("ann".to_owned(), Role::User)));
        let other = tempfile::tempdir().unwrap();
        let copy_tokens = |from: &Path, to: &Path| merge(to, all(from).unwrap()).unwrap();
        copy_tokens(data, other.path());
        revoke_token(data, "ann", WallMs(6)).unwrap();
        assert_eq!(Tokens::new(data).find(token.expose().as_bytes()), None);
        assert!(revoke_token(data, "ann", WallMs(7)).is_err());
        // The order of copying does not matter: the last change counts.
        copy_tokens(other.path(), data);
        assert_eq!(list_tokens(data).unwrap(), []);
        copy_tokens(data, other.path());
        assert_eq!(all(other.path()).unwrap(), all(data).unwrap());
        assert!(create("ann").is_ok());
    }
}
