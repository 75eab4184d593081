//! Errors of stored data.

use std::io;
use std::path::{Path, PathBuf};

use bonfire_domain::Digest;

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("no space to {action} {}", path.display())]
    Full { action: &'static str, path: PathBuf },
    #[error("{} is damaged: {what}", path.display())]
    Damaged { path: PathBuf, what: String },
    #[error("{} has format {found}, this program reads {known}: start the bonfire that wrote it, or a newer one", path.display())]
    Format {
        path: PathBuf,
        found: u16,
        known: u16,
    },
    #[error("blob {} is not here", digest.short())]
    Missing { digest: Digest },
    #[error("the bytes sent as blob {} have the digest {}", expected.short(), found.short())]
    DigestMismatch { expected: Digest, found: Digest },
    #[error("another upload of blob {} is in progress", digest.short())]
    Busy { digest: Digest },
    #[error("cannot continue blob {} at byte {requested}: {have} bytes are stored", digest.short())]
    Offset {
        digest: Digest,
        requested: u64,
        have: u64,
    },
    #[error("reports cannot be encoded: {0}")]
    Encode(String),
}

impl StoreError {
    /// The error of a file operation. A full disk is [`StoreError::Full`].
    pub fn io(action: &'static str, path: &Path, source: io::Error) -> StoreError {
        let path = path.to_path_buf();
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                StoreError::Full { action, path }
            }
            _ => StoreError::Io {
                action,
                path,
                source,
            },
        }
    }

    pub(crate) fn damaged(path: &Path, what: impl Into<String>) -> StoreError {
        StoreError::Damaged {
            path: path.to_path_buf(),
            what: what.into(),
        }
    }

    /// Checks the first six bytes of a file: its magic number and its format number.
    ///
    /// `kind`: the type of the file, for the error.
    pub(crate) fn check_format(
        path: &Path,
        head: &[u8],
        magic: &[u8; 4],
        known: u16,
        kind: &str,
    ) -> Result<(), StoreError> {
        if &head[..4] != magic {
            let what = format!("not a {kind} file (wrong magic number)");
            return Err(StoreError::damaged(path, what));
        }
        let path = path.to_path_buf();
        let found = u16::from_le_bytes([head[4], head[5]]);
        (found == known).ok_or(StoreError::Format { path, found, known })
    }

    /// Whether the disk is full. The same call can then succeed later.
    pub fn is_full(&self) -> bool {
        matches!(self, StoreError::Full { .. })
    }
}
