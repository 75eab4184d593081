//! Tokens for the jobs that pools request from a cluster, such as Slurm. Each job runs one worker.
//!
//! A token is stored before its job is requested, and revoked when the job is gone. So the valid
//! tokens are also the list of jobs that a new leader has to look for.

use std::collections::BTreeSet;
use std::path::Path;

use bonfire_domain::WallMs;
use bonfire_proto::Token;

use super::{FILE, NamedToken, Role, TokensError, all, change, digest};
use crate::config::data_dir::{DataDir, random_token, write_private};

/// Users cannot give a token a name that begins like this.
const TOKEN_NAME_PREFIX: &str = "job:";
/// How long a revoked token stays in the file, so that other coordinators learn about the
/// revocation.
const REVOKED_RETENTION_MS: u64 = 3_600_000;

/// The file with the [`DataDir::identity`] of the directory in which the jobs were started.
const IDENTITY_FILE: &str = "identity";

/// The job to which the token with this name belongs.
pub(crate) fn job_of(token: &str) -> Option<&str> {
    token.strip_prefix(TOKEN_NAME_PREFIX)
}

/// Changes of the tokens of jobs, which are written together.
#[derive(Debug, Default)]
pub(crate) struct JobChanges {
    pub(crate) created: Vec<String>,
    pub(crate) joined: BTreeSet<String>,
    pub(crate) gone: BTreeSet<String>,
}

/// The jobs that have a valid token, each with whether its worker has joined.
pub(crate) fn stored(data: &Path) -> Result<Vec<(String, bool)>, TokensError> {
    let valid = all(data)?
        .into_iter()
        .filter(|token| token.revoked.is_none());
    let job = |token: NamedToken| Some((job_of(&token.name)?.to_owned(), token.has_joined));
    Ok(valid.filter_map(job).collect())
}

/// The jobs that may belong to the original fleet, if this fleet is a copy. These jobs must not be
/// stopped.
pub(crate) fn inherited(data: &Path) -> Result<BTreeSet<String>, TokensError> {
    let tokens = all(data)?
        .into_iter()
        .filter(|token| token.is_inherited && token.revoked.is_none());
    Ok(tokens
        .filter_map(|token| job_of(&token.name).map(str::to_owned))
        .collect())
}

/// Marks all jobs of a copied or restored data directory as inherited, so that the new fleet only
/// stops jobs whose workers connect to it. Returns the names of the jobs.
///
/// # Errors
/// The file of tokens cannot be changed.
pub fn inherit_jobs(data: &Path) -> Result<BTreeSet<String>, TokensError> {
    change(data, |tokens| {
        for token in tokens {
            if job_of(&token.name).is_some() {
                token.is_inherited = true;
            }
        }
        Ok(())
    })?;
    inherited(data)
}

/// Calls [`inherit_jobs`] if this directory is not the one in which a coordinator ran last.
pub(crate) fn inherit_if_copied(data: &DataDir) -> Result<(), TokensError> {
    let path = data.path().join(IDENTITY_FILE);
    let identity = data.identity();
    match std::fs::read_to_string(&path) {
        Ok(stored) if stored == identity => return Ok(()),
        Ok(_) => drop(inherit_jobs(data.path())?),
        Err(_) => {} // the directory is new, restored, or from an earlier version
    }
    Ok(write_private(&path, identity.as_bytes())?)
}

/// Stores the changes. Returns the new tokens, each with its stored record, in the order of
/// `changes.created`. The tokens do not yet have the certificate authority's fingerprint.
pub(crate) fn store(
    data: &Path,
    changes: &JobChanges,
    now: WallMs,
) -> Result<Vec<(Token, NamedToken)>, TokensError> {
    let mut created = Vec::new();
    for job in &changes.created {
        let token = random_token(&data.join(FILE))?;
        let named = NamedToken {
            limits: None,
            account: None,
            name: format!("{TOKEN_NAME_PREFIX}{job}"),
            role: Role::Worker,
            digest: digest(&token),
            created: now,
            expires: None,
            revoked: None,
            edited: None,
            has_joined: false,
            is_inherited: false,
        };
        created.push((token, named));
    }

    change(data, |tokens| {
        for token in tokens.iter_mut().filter(|token| token.revoked.is_none()) {
            match job_of(&token.name) {
                Some(job) if changes.gone.contains(job) => {
                    token.revoked = Some(token.next_change(now))
                }
                Some(job) if changes.joined.contains(job) => {
                    // `created` is advanced, because other coordinators only merge a later version.
                    token.created = token.next_change(now);
                    token.has_joined = true;
                    token.is_inherited = false;
                }
                _ => {}
            }
        }

        remove_old(tokens, now);
        tokens.extend(created.iter().map(|(_, named)| named.clone()));
        Ok(created)
    })
}

pub(super) fn remove_old(tokens: &mut Vec<NamedToken>, now: WallMs) {
    let is_old = |revoked: WallMs| now.0.saturating_sub(revoked.0) > REVOKED_RETENTION_MS;
    tokens.retain(|token| job_of(&token.name).is_none() || !token.revoked.is_some_and(is_old));
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::access::tokens::{merge, system_time};

    #[test]
    fn other_coordinators_learn_each_change_of_a_job() {
        let [leader, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let now = system_time();
        let stored_there = |changes: JobChanges| {
            store(leader.path(), &changes, now).unwrap();
            merge(other.path(), all(leader.path()).unwrap()).unwrap();
            stored(other.path()).unwrap()
        };
        let job = || "a-1".to_owned();
        let none = JobChanges::default;
        assert_eq!(
            stored_there(JobChanges {
                created: vec![job()],
                ..none()
            }),
            [(job(), false)]
        );

        assert_eq!(
            stored_there(JobChanges {
                joined: [job()].into(),
                ..none()
            }),
            [(job(), true)]
        );
        assert_eq!(
            stored_there(JobChanges {
                gone: [job()].into(),
                ..none()
            }),
            []
        );

        store(
            leader.path(),
            &none(),
            WallMs(now.0 + 2 * REVOKED_RETENTION_MS),
        )
        .unwrap();
        assert_eq!(all(leader.path()).unwrap(), []);
    }
}
