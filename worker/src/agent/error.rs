//! Why a worker cannot run.

use std::io;
use std::path::PathBuf;

use crate::machine::disk;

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
