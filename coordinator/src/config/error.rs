//! Errors that prevent a coordinator from starting, or end it.

use std::net::SocketAddr;
use std::path::PathBuf;

use bonfire_consensus::{LogError, OpenError};
use bonfire_store::StoreError;
use itertools::Itertools;

/// Why a coordinator cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("{} is in use by a running coordinator: use that one with --coordinator, or stop it", data.display())]
    InUse { data: PathBuf },
    #[error(
        "{} belongs to one of several coordinators: start it with --join",
        data.display()
    )]
    Joined { data: PathBuf },
    #[error(
        "--anew is only for a fleet that has lost its majority, but this one still runs at {}: start this coordinator without --anew; \
         to drop what the fleet has stored without this one, stop the others first",
        running.join(", ")
    )]
    MajorityRuns { running: Vec<String> },
    #[error("cannot prepare the connection to the MLflow server: {0}")]
    Mlflow(String),
    #[error("cannot listen on {listen}: {source}")]
    Listen {
        listen: SocketAddr,
        source: std::io::Error,
    },
    #[error("cannot use {}: {source}", path.display())]
    Io {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error(
        "{} contains {found:?}: this data directory was written by another version of bonfire, so start that version",
        path.display()
    )]
    Format { path: PathBuf, found: String },
    #[error("the restore into {} has not finished: run bonfire coordinator restore again", data.display())]
    Restoring { data: PathBuf },
    #[error(
        "{} does not contain a token of 64 hexadecimal digits: restore the file, or delete it to get a new token for all workers and clients",
        path.display()
    )]
    Token { path: PathBuf },
    #[error("the log cannot be used: {}", with_causes(.0))]
    Log(#[source] LogError),
    #[error(
        "the log {} is empty, but there are blobs such as {}: put the log back, or use another data directory (with an empty log, all blobs would be deleted as unused)",
        log.display(), blob.display()
    )]
    LogMissing { log: PathBuf, blob: PathBuf },
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    ObjectStore(#[from] crate::config::store::StoreFault),
    #[error("{0}")]
    Runs(#[source] bonfire_records::RunsError),
    #[error(transparent)]
    Run(#[from] RunError),
}

/// Why a running coordinator has ended.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("the state cannot be restored: {}", with_causes(.0.as_ref()))]
    Open(#[source] Box<OpenError>),
    #[error(
        "entry {index} of the log cannot be read ({error}): it was written by another version of bonfire, so start that version"
    )]
    Entry { index: u64, error: String },
    #[error("the log failed: {}", with_causes(.0))]
    Log(#[source] LogError),
    #[error("the tracker failed: {0}")]
    Tracker(#[source] StoreError),
    #[error("{0}")]
    Fatal(String),
    #[error(
        "--join does not contain the address of this coordinator: list all coordinators, including this one"
    )]
    NotInJoinList,
    #[error(
        "--join names the same coordinator twice, as {0} and as {1}: list each coordinator once, and start all with the same list"
    )]
    NamedTwice(String, String),
    /// Only in a group of coordinators. This coordinator continues as a follower.
    #[error("this coordinator is not the leader")]
    Deposed,
    /// Only in a group of coordinators. This coordinator continues with a new log.
    #[error("the group of coordinators has changed")]
    MembershipChanged,
    #[error("cannot start a thread: {0}")]
    Thread(#[source] std::io::Error),
    #[error(
        "a thread or task of the coordinator panicked, which is a bug: see the coordinator's log"
    )]
    Panicked,
}

impl RunError {
    /// Whether the coordinator continues in another role.
    pub(crate) fn is_role_change(&self) -> bool {
        matches!(self, RunError::Deposed | RunError::MembershipChanged)
    }
}

/// An error with all its causes.
fn with_causes(error: &dyn std::error::Error) -> String {
    std::iter::successors(Some(error), |&cause| cause.source()).join(": ")
}
