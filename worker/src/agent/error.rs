//! How a worker ends, and why it cannot run.

use std::io;
use std::path::PathBuf;

use bonfire_runtime::machine::disk;

/// How a worker ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkerEnd {
    /// Everything was saved, reported and acknowledged.
    Drained,
    /// The worker was told to shut down, and then made no progress in saving and reporting for
    /// `drain_max`.
    DrainTimeout,
    /// The worker has given up on its coordinator: either it never reached the coordinator, or it
    /// has results that it could not report.
    CoordinatorUnreachable,
}

#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    #[error("{}", disk::explain(path, source))]
    Disk { path: PathBuf, source: io::Error },
    #[error("{}: another worker uses this folder; each worker needs its own", path.display())]
    Taken { path: PathBuf },
    #[error("cannot start: {0}")]
    Start(io::Error),
    #[error("{0}")]
    Refused(String),
}
