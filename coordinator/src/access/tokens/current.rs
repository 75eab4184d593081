//! The tokens that a running coordinator accepts. `bonfire token` changes the token files without
//! telling the coordinator, so the coordinator watches the files.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bonfire_domain::admission::user_limits::UserLimits;
use bonfire_domain::model::secrets::token::TokenProof;
use bonfire_domain::view::time_text;
use bonfire_domain::{Digest, WallMs};
use bonfire_proto::Token;
use parking_lot::Mutex;
use subtle::ConstantTimeEq;
use tokio::sync::watch;

use super::{FILE, NamedToken, Role, all, digest};
use crate::access::caller::Submitter;
use crate::config::data_dir::{TOKEN, read_token};

/// Time between two checks whether the files have changed or a token has expired.
const CHECK_PAUSE: Duration = Duration::from_millis(500);

/// To whom a token belongs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TokenHolder {
    /// The fleet's own token.
    Fleet,
    Named(String, Role),
}

/// The tokens that are valid at present. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Tokens(Arc<TokensInner>);

struct TokensInner {
    data: PathBuf,
    files: Mutex<FileCache>,
    valid: watch::Sender<ValidTokens>,
}

/// What was last read from the files.
#[derive(Default)]
struct FileCache {
    /// The version of the file from which `named` was read. `None` if there was no file.
    version: Option<FileVersion>,
    named: Vec<NamedToken>,
    /// Why a file could not be read. Empty if both files were readable.
    problem: String,
}

/// The metadata that shows whether a file has changed.
#[derive(PartialEq, Eq)]
struct FileVersion {
    inode: u64,
    bytes: u64,
    modified: Option<SystemTime>,
}

#[derive(PartialEq, Eq)]
struct ValidTokens {
    fleet: Token,
    /// The holders of named tokens, by the digest of the secret.
    named: BTreeMap<Digest, TokenHolder>,
    /// The limits of submitters, by name. Includes submitters whose tokens are revoked or expired,
    /// because their sweeps keep running.
    submitters: BTreeMap<String, UserLimits>,
    /// The Unix account of each user who has one, by the name of the token.
    accounts: BTreeMap<String, String>,
}

impl ValidTokens {
    fn new(fleet: Token, tokens: &[NamedToken], now: WallMs) -> ValidTokens {
        ValidTokens {
            fleet,
            named: tokens
                .iter()
                .filter(|token| token.is_valid(now))
                .map(|token| {
                    (
                        token.digest,
                        TokenHolder::Named(token.name.clone(), token.role),
                    )
                })
                .collect(),
            submitters: tokens
                .iter()
                .filter(|token| token.role == Role::Submitter)
                .map(|token| (token.name.clone(), token.limits.unwrap_or_default()))
                .collect(),
            accounts: tokens
                .iter()
                .filter_map(|token| Some((token.name.clone(), token.account.clone()?)))
                .collect(),
        }
    }

    fn find(&self, secret: &[u8]) -> Option<TokenHolder> {
        if secret.ct_eq(self.fleet.expose().as_bytes()).into() {
            return Some(TokenHolder::Fleet);
        }
        // This lookup needs no constant time: the time for comparing digests reveals nothing about
        // the secrets.
        self.named.get(&Digest::of(secret)).cloned()
    }
}

impl Tokens {
    /// Reads the tokens of a data directory, and follows their changes in a task until all clones
    /// are dropped.
    ///
    /// - `fleet`: the fleet's token. It keeps its fingerprint of the certificate authority, even if
    ///   the token file has another one.
    pub(crate) fn watch(data: &Path, fleet: Token) -> Tokens {
        let tokens = Tokens::read(data, fleet);
        let weak = Arc::downgrade(&tokens.0);
        tokio::spawn(async move {
            while let Some(inner) = weak.upgrade() {
                Tokens(inner).update(system_time());
                tokio::time::sleep(CHECK_PAUSE).await;
            }
        });
        tokens
    }

    pub(super) fn read(data: &Path, fleet: Token) -> Tokens {
        let tokens = Tokens(Arc::new(TokensInner {
            data: data.to_owned(),
            files: Mutex::default(),
            valid: watch::Sender::new(ValidTokens {
                fleet,
                named: BTreeMap::new(),
                submitters: BTreeMap::new(),
                accounts: BTreeMap::new(),
            }),
        }));
        tokens.update(system_time());
        tokens
    }

    /// The data directory.
    pub(crate) fn data(&self) -> &Path {
        &self.0.data
    }

    /// The fleet's own token.
    pub(crate) fn fleet(&self) -> Token {
        self.0.valid.borrow().fleet.clone()
    }

    /// The holder of the token with this secret; `None` if the token is not valid.
    pub(crate) fn find(&self, secret: &[u8]) -> Option<TokenHolder> {
        let find = || self.0.valid.borrow().find(secret);
        find().or_else(|| {
            // The token may have been created since the last check.
            self.update(system_time());
            find()
        })
    }

    /// The answer to the question of a [`TokenProof`], if its token is valid.
    pub(crate) fn prove(&self, question: &str) -> Option<String> {
        self.update(system_time());
        let valid = self.0.valid.borrow();
        let digests = valid.named.keys().copied().chain([digest(&valid.fleet)]);
        let proof = digests
            .map(TokenProof::of)
            .find(|proof| proof.question == question);
        proof.map(|proof| proof.answer)
    }

    /// Why a named token with this secret is no longer valid, if there is one.
    pub(crate) fn why_ended(&self, secret: &[u8]) -> Option<String> {
        let files = self.0.files.lock();
        let digest = Digest::of(secret);
        let token = files.named.iter().find(|token| token.digest == digest)?;
        let (what, at) = match token.revoked {
            Some(at) => ("was revoked", at),
            None => ("has expired", token.expires?),
        };
        let name = &token.name;
        Some(format!("the token {name} {what} ({})", time_text(at)))
    }

    /// The holder of the valid token whose secret has a digest that `is_match` accepts.
    pub(super) fn find_by_digest(&self, is_match: impl Fn(Digest) -> bool) -> Option<TokenHolder> {
        let valid = self.0.valid.borrow();
        if is_match(super::digest(&valid.fleet)) {
            return Some(TokenHolder::Fleet);
        }
        let found = valid.named.iter().find(|(digest, _)| is_match(**digest));
        found.map(|(_, holder)| holder.clone())
    }

    /// The submitter with this name. `None` if the token with this name has another role.
    pub(crate) fn submitter(&self, name: &str) -> Option<Submitter> {
        let limits = *self.0.valid.borrow().submitters.get(name)?;
        let name = name.to_owned();
        Some(Submitter { name, limits })
    }

    pub(crate) fn account(&self, name: &str) -> Option<String> {
        self.0.valid.borrow().accounts.get(name).cloned()
    }

    /// The GPU limit of each user who has a limit.
    pub(crate) fn gpu_limits(&self) -> BTreeMap<String, u32> {
        let valid = self.0.valid.borrow();
        valid
            .submitters
            .iter()
            .filter_map(|(name, limits)| Some((name.clone(), limits.gpus_max?)))
            .collect()
    }

    /// Waits until the token with this secret is revoked, has expired or is replaced.
    pub(crate) async fn wait_invalid(self, secret: Vec<u8>) {
        let mut valid = self.0.valid.subscribe();
        // Cannot fail, because `self` has the sender.
        let _ = valid.wait_for(|valid| valid.find(&secret).is_none()).await;
    }

    /// Waits until the fleet's own token differs from `token`.
    pub(crate) async fn wait_replaced(self, token: Token) {
        self.wait_invalid(token.expose().into()).await;
    }

    /// Reads what has changed in the files. If a file cannot be read, the tokens that were last
    /// read from that file stay valid.
    pub(crate) fn update(&self, now: WallMs) {
        let TokensInner { data, files, valid } = &*self.0;
        let mut files = files.lock();
        let mut fleet = self.fleet();
        let mut problem = String::new();
        match read_token(&data.join(TOKEN)) {
            Ok(stored) if stored.expose() == fleet.expose() => {}
            Ok(stored) => {
                tracing::info!("the fleet's token is replaced");
                fleet = stored.with_authority(fleet.authority().map(str::to_owned));
            }
            Err(error) => problem = error.to_string(),
        }

        let metadata = fs::metadata(data.join(FILE)).ok();
        let version = metadata.map(|file| FileVersion {
            inode: file.ino(),
            bytes: file.len(),
            modified: file.modified().ok(),
        });
        if version != files.version {
            match all(data) {
                Ok(named) => {
                    files.version = version;
                    files.named = named;
                }
                Err(error) => problem = error.to_string(),
            }
        }

        if !problem.is_empty() && problem != files.problem {
            let text = "cannot read a file of tokens; its last readable version stays in effect";
            tracing::error!(error = problem, "{text}");
        }
        files.problem = problem;

        // Each open stream wakes up on a send, so the tokens are only sent if they have changed.
        let current = ValidTokens::new(fleet, &files.named, now);
        if *valid.borrow() != current {
            log_ended_tokens(&valid.borrow(), &files.named, now);
            valid.send_replace(current);
        }
    }
}

/// Logs the tokens that were valid `before`, and no longer are.
fn log_ended_tokens(before: &ValidTokens, tokens: &[NamedToken], now: WallMs) {
    for (digest, holder) in &before.named {
        let TokenHolder::Named(user, _) = holder else {
            continue;
        };

        // No parent, because another user's request may have triggered the check.
        match tokens.iter().find(|token| token.digest == *digest) {
            Some(token) if token.is_valid(now) => {}
            Some(token) if token.revoked.is_none() => {
                tracing::info!(parent: None, user, "a token has expired");
            }
            _ => tracing::info!(parent: None, user, "a token is revoked"),
        }
    }
}

/// The time of the system clock, by which tokens expire. 0 if it is before 1970.
pub(crate) fn system_time() -> WallMs {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    WallMs(since.map_or(0, |since| since.as_millis() as u64))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::access::tokens::create_token;
    use crate::config::data_dir::write_token;

    fn open(data: &Path) -> Tokens {
        let fleet = Token::from_bits([1; 32]);
        write_token(&data.join(TOKEN), &fleet).unwrap();
        Tokens::read(data, fleet)
    }

    fn is_valid(tokens: &Tokens, token: &Token, now: u64) -> bool {
        tokens.update(WallMs(now));
        let found = tokens.0.valid.borrow().find(token.expose().as_bytes());
        found.is_some()
    }

    #[test]
    fn tokens_are_read_again_after_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let tokens = open(dir.path());
        let path = dir.path().join(FILE);
        let token = create_token(dir.path(), "ann", Role::User, WallMs(5), None).unwrap();
        let text = fs::read(&path).unwrap();
        let write = |text: &[u8]| {
            fs::write(&path, text).unwrap();
            let file = fs::File::options().write(true).open(&path).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        };
        write(&vec![b'?'; text.len()]);
        assert!(!is_valid(&tokens, &token, 6));
        write(&text);
        assert!(is_valid(&tokens, &token, 6));
        fs::write(&path, b"unreadable").unwrap();
        fs::write(dir.path().join(TOKEN), b"unreadable").unwrap();
        for token in [&token, &Token::from_bits([1; 32])] {
            let text = "a short problem must not disconnect everybody";
            assert!(is_valid(&tokens, token, 6), "{text}");
        }
        fs::remove_file(&path).unwrap();
        assert!(!is_valid(&tokens, &token, 6));
    }

    #[test]
    fn a_token_works_until_it_expires() {
        let dir = tempfile::tempdir().unwrap();
        let tokens = open(dir.path());
        let token =
            create_token(dir.path(), "ann", Role::User, WallMs(5), Some(WallMs(9))).unwrap();
        assert!(is_valid(&tokens, &token, 8));
        assert!(!is_valid(&tokens, &token, 9));
    }
}
