//! Named tokens, each with a role. The fleet's own token has no name and allows everything. The
//! file of named tokens stores only their digests. A running coordinator notices changes within a
//! second, and the coordinators of a group share their tokens.

mod current;
pub(crate) mod file_keys;
pub(crate) mod jobs;
pub(crate) mod rotation;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bonfire_domain::admission::user_limits::UserLimits;
use bonfire_domain::{Digest, WallMs};
use bonfire_proto::Token;
use bonfire_store::Lock;
use serde::{Deserialize, Serialize};

use crate::config::data_dir::{
    TOKEN, give_to_owner, io_error, random_token, read_token, write_private, write_token,
};
use crate::config::error::StartError;

pub(crate) use current::{TokenHolder, Tokens, system_time};

pub(crate) const FILE: &str = "tokens.json";
/// File in a data directory with a token for workers.
pub const WORKER_TOKEN: &str = "worker-token";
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
    /// Submit sweeps within limits, change only one's own work, and read everything except the
    /// `env` of other users.
    Submitter,
}

/// A named token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedToken {
    pub name: String,
    pub role: Role,
    /// Only for the role `submitter`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<UserLimits>,
    /// The Unix account under which this user's programs run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// When the token's limits were last changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    edited: Option<WallMs>,
    /// Digest of the secret.
    digest: Digest,
    /// When the token was created.
    pub created: WallMs,
    /// When the token stops working.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<WallMs>,
    /// When the token was revoked. Revoked tokens stay in the file, so that other coordinators
    /// learn about the revocation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revoked: Option<WallMs>,
    /// For the token of a pool's job: whether the job's worker has joined.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_joined: bool,
    /// For the token of a pool's job: whether the job may belong to another fleet, from which this
    /// data directory was copied. Cleared when the job's worker connects.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_inherited: bool,
}

/// Orders the versions of a token for merging: the version that was changed last is the greatest.
/// The time of an edit is compared last, so an edit never undoes a revocation.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MergeRank {
    /// When the token was revoked, or else when it was created.
    changed: WallMs,
    digest: Digest,
    edited: Option<WallMs>,
}

impl NamedToken {
    /// Whether the token is neither revoked nor expired.
    pub fn is_valid(&self, now: WallMs) -> bool {
        self.revoked.is_none() && self.expires.is_none_or(|expires| now < expires)
    }

    fn merge_rank(&self) -> MergeRank {
        MergeRank {
            changed: self.revoked.unwrap_or(self.created),
            digest: self.digest,
            edited: self.edited,
        }
    }

    /// The timestamp for a new change. It is later than the last change, even if that change came
    /// from a coordinator whose clock is ahead.
    fn next_change(&self, now: WallMs) -> WallMs {
        now.max(WallMs(self.merge_rank().changed.0 + 1))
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
    #[error("{0} is no submitter, and only a submitter has a highest priority and a limit of GPUs")]
    NoLimits(String),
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

/// Blocks other changes of any token until the returned lock is dropped.
fn lock(data: &Path) -> Result<fs::File, StartError> {
    let path = data.join(FILE).with_extension("lock");
    let lock = Lock::EXCLUSIVE
        .creating()
        .waiting()
        .take(&path)
        .map_err(|e| io_error(&path, e))?;
    give_to_owner(&lock, &path);
    Ok(lock)
}

fn check_is_fleet(data: &Path) -> Result<(), TokensError> {
    if data.join(TOKEN).exists() {
        Ok(())
    } else {
        Err(TokensError::NoFleet(data.to_owned()))
    }
}

/// Changes the file with the named tokens.
fn change<T>(
    data: &Path,
    change: impl FnOnce(&mut Vec<NamedToken>) -> Result<T, TokensError>,
) -> Result<T, TokensError> {
    let path = data.join(FILE);
    let failed = |e: io::Error| io_error(&path, e);
    let _lock = lock(data)?;

    let before = all(data)?;
    let mut tokens = before.clone();
    let result = change(&mut tokens)?;
    if tokens != before {
        let text = serde_json::to_vec_pretty(&tokens).map_err(|e| failed(e.into()))?;
        write_private(&path, &text)?;
    }
    Ok(result)
}

/// Adds the named tokens of another coordinator.
pub(crate) fn merge(data: &Path, other_tokens: Vec<NamedToken>) -> Result<(), TokensError> {
    change(data, |tokens| {
        let mut positions: BTreeMap<String, usize> = tokens
            .iter()
            .enumerate()
            .map(|(index, t)| (t.name.clone(), index))
            .collect();
        for other in other_tokens {
            let index = *positions.entry(other.name.clone()).or_insert(tokens.len());
            match tokens.get_mut(index) {
                Some(token) if token.merge_rank() < other.merge_rank() => *token = other,
                Some(_) => {}
                None => tokens.push(other),
            }
        }
        jobs::remove_old(tokens, system_time());
        Ok(())
    })
}

/// Whether the fleet of a data directory has issued a token.
pub fn has_token(data: &Path, token: &Token) -> bool {
    let is_fleets_own =
        Token::read(&data.join(TOKEN)).is_ok_and(|own| digest(&own) == digest(token));
    let named = all(data).unwrap_or_default();
    is_fleets_own || named.iter().any(|named| named.digest == digest(token))
}

/// The named tokens of a data directory that are not revoked. Some may have expired.
///
/// # Errors
/// The directory does not belong to a coordinator, or the file cannot be read.
pub fn list_tokens(data: &Path) -> Result<Vec<NamedToken>, TokensError> {
    check_is_fleet(data)?;
    let mut tokens = all(data)?;
    tokens.retain(|token| token.revoked.is_none());
    Ok(tokens)
}

/// Creates a named token. Only its digest is stored, so the token cannot be shown again later.
///
/// - `now`: the current time; `expires`: when the token stops working, if ever.
///
/// # Errors
/// The name is taken or invalid, or the file cannot be written.
pub fn create_token(
    data: &Path,
    name: &str,
    role: Role,
    now: WallMs,
    expires: Option<WallMs>,
) -> Result<Token, TokensError> {
    create_limited_token(data, name, role, UserLimits::default(), None, now, expires)
}

/// Like [`create_token`]. The limits only apply to the role `submitter`.
///
/// # Errors
/// As [`create_token`].
pub fn create_limited_token(
    data: &Path,
    name: &str,
    role: Role,
    limits: UserLimits,
    account: Option<String>,
    now: WallMs,
    expires: Option<WallMs>,
) -> Result<Token, TokensError> {
    let tokens = list_tokens(data)?;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.chars().all(is_allowed) {
        return Err(TokensError::Name(name.to_owned()));
    }

    let counts_toward_limit =
        |token: &&NamedToken| token.is_valid(now) && jobs::job_of(&token.name).is_none();
    if tokens.iter().filter(counts_toward_limit).count() >= TOKENS_MAX {
        return Err(TokensError::Full);
    }

    let path = data.join(TOKEN);
    let authority = read_token(&path)?.authority().map(str::to_owned);
    let token = random_token(&path)?.with_authority(authority);
    let mut named_token = NamedToken {
        name: name.to_owned(),
        role,
        account,
        limits: (role == Role::Submitter).then_some(limits),
        digest: digest(&token),
        created: now,
        expires,
        revoked: None,
        edited: None,
        has_joined: false,
        is_inherited: false,
    };

    change(data, |tokens| {
        if tokens.iter().any(|t| t.name == name && t.is_valid(now)) {
            return Err(TokensError::Taken(name.to_owned()));
        }
        if let Some(index) = tokens.iter().position(|token| token.name == name) {
            named_token.created = tokens.remove(index).next_change(now);
        }
        tokens.push(named_token);

        // Removes the oldest revoked or expired tokens.
        let is_not_for_job = |token: &NamedToken| jobs::job_of(&token.name).is_none();
        while tokens.iter().filter(|token| is_not_for_job(token)).count() > 2 * TOKENS_MAX
            && let Some(index) = tokens
                .iter()
                .position(|t| is_not_for_job(t) && !t.is_valid(now))
        {
            tokens.remove(index);
        }
        Ok(token)
    })
}

/// Revokes a named token.
///
/// # Errors
/// No token has this name, or the file cannot be written.
pub fn revoke_token(data: &Path, name: &str, now: WallMs) -> Result<(), TokensError> {
    change_token(data, name, |token| {
        token.revoked = Some(token.next_change(now));
        Ok(())
    })
}

/// Changes the limits of a submitter. The submitter's secret stays valid.
///
/// # Errors
/// No submitter has this name, or the file cannot be written.
pub fn edit_token(
    data: &Path,
    name: &str,
    now: WallMs,
    edit: impl FnOnce(&mut UserLimits),
) -> Result<NamedToken, TokensError> {
    change_token(data, name, |token| {
        if token.role != Role::Submitter {
            return Err(TokensError::NoLimits(name.to_owned()));
        }
        edit(token.limits.get_or_insert_default());
        token.edited = token.edited.map(|last| WallMs(last.0 + 1)).max(Some(now));
        Ok(token.clone())
    })
}

fn change_token<T>(
    data: &Path,
    name: &str,
    edit: impl FnOnce(&mut NamedToken) -> Result<T, TokensError>,
) -> Result<T, TokensError> {
    check_is_fleet(data)?;
    change(data, |tokens| {
        let token = tokens
            .iter_mut()
            .find(|token| token.name == name && token.revoked.is_none());
        edit(token.ok_or_else(|| TokensError::Unknown(name.to_owned()))?)
    })
}

/// The token in the file [`WORKER_TOKEN`], with which workers join. If that token is missing or
/// revoked, creates a new named token and writes it to the file.
///
/// - `authority`: the fingerprint of the certificate authority, if the coordinator uses TLS.
pub(crate) fn open_worker_token(
    data: &Path,
    authority: Option<&str>,
    now: WallMs,
) -> Result<Token, TokensError> {
    let path = data.join(WORKER_TOKEN);
    let tokens = all(data)?;
    let stored = Token::read(&path).ok().filter(|stored| {
        let mut valid = tokens.iter().filter(|token| token.is_valid(now));
        valid.any(|token| token.role == Role::Worker && token.digest == digest(stored))
    });

    let token = match stored.clone() {
        Some(stored) => stored,
        None => {
            // Each coordinator of a group creates its own token, so the names must differ.
            let name = format!("workers-{}", &random_token(&path)?.expose()[..6]);
            create_token(data, &name, Role::Worker, now, None)?
        }
    };

    let token = token.with_authority(authority.map(str::to_owned));
    if stored.as_ref() != Some(&token) {
        write_token(&path, &token)?;
    }
    Ok(token)
}

fn digest(token: &Token) -> Digest {
    Digest::of(token.expose().as_bytes())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn fleet() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        write_token(&dir.path().join(TOKEN), &Token::from_bits([1; 32])).unwrap();
        dir
    }

    #[test]
    fn the_name_of_an_expired_token_is_free() {
        let dir = fleet();
        let create = |now| create_token(dir.path(), "ann", Role::Read, now, Some(WallMs(10)));
        create(WallMs(5)).unwrap();
        assert!(matches!(create(WallMs(9)), Err(TokensError::Taken(_))));
        create(WallMs(10)).unwrap();
        assert_eq!(list_tokens(dir.path()).unwrap().len(), 1);
    }

    #[test]
    fn the_token_for_workers_stays_until_it_is_revoked() {
        let dir = fleet();
        let open = |authority| open_worker_token(dir.path(), authority, WallMs(5)).unwrap();
        let first = open(None);
        let authority = "ab".repeat(32);
        let encrypted = open(Some(&authority));
        assert_eq!(encrypted.text(), format!("{}.{authority}", first.text()));
        let file = dir.path().join(WORKER_TOKEN);
        assert_eq!(Token::read(&file).unwrap(), encrypted);
        let [listed] = list_tokens(dir.path()).unwrap().try_into().unwrap();
        assert_eq!(listed.role, Role::Worker);
        revoke_token(dir.path(), &listed.name, WallMs(5)).unwrap();
        assert_ne!(open(None), first);
    }

    #[test]
    fn tokens_can_be_created_and_revoked() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path();
        let create = |name: &str| {
            create_token(data, name, Role::User, WallMs(5), None).map_err(|e| e.to_string())
        };
        assert!(create("ann").unwrap_err().contains("does not contain"));
        let fleet_token = Token::from_bits([1; 32]).with_authority(Some("ab".repeat(32)));
        fs::write(data.join(TOKEN), fleet_token.text()).unwrap();
        let token = create("ann").unwrap();
        assert_eq!(token.authority(), fleet_token.authority());
        assert!(create("ann").unwrap_err().contains("already"));
        assert!(create("a b").unwrap_err().contains("not a valid name"));
        let find = || Tokens::read(data, fleet_token.clone()).find(token.expose().as_bytes());
        assert_eq!(
            find(),
            Some(TokenHolder::Named("ann".to_owned(), Role::User))
        );
        let other = tempfile::tempdir().unwrap();
        let copy_tokens = |from: &Path, to: &Path| merge(to, all(from).unwrap()).unwrap();
        copy_tokens(data, other.path());
        revoke_token(data, "ann", WallMs(6)).unwrap();
        assert_eq!(find(), None);
        assert!(revoke_token(data, "ann", WallMs(7)).is_err());
        // The order of copying does not matter: the last change counts.
        copy_tokens(other.path(), data);
        assert_eq!(list_tokens(data).unwrap(), []);
        copy_tokens(data, other.path());
        assert_eq!(all(other.path()).unwrap(), all(data).unwrap());
        assert!(create("ann").is_ok());
    }
}
