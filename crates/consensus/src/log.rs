//! Storage of the log: its interface, recovery and errors.

mod disk;
mod files;
mod memory;
mod replay;
mod segment;
mod thread;

#[cfg(test)]
mod fake;

use std::io;
use std::path::PathBuf;

pub use disk::{Converter, DiskLog, StagedLog};
pub use memory::MemoryLog;
pub use replay::Recovered;
pub use thread::{LogDone, LogThread};

use crate::event::{Batch, SnapshotFile};

/// Stores batches and snapshots. There is one writer.
pub trait LogStore: Send {
    /// Stores all batches with one write and one sync.
    ///
    /// # Errors
    /// If [`LogError::is_full`], a part may be done, such as storing a received snapshot, and the
    /// call can be repeated. After any other error the store must not be used any more.
    fn append(&mut self, batches: &[Batch]) -> Result<(), LogError>;

    /// Stores a snapshot, and then deletes the previous one. Ignored if there is a newer one.
    ///
    /// # Errors
    /// As [`LogStore::append`].
    fn store_snapshot(&mut self, snapshot: &SnapshotFile) -> Result<(), LogError>;

    /// Deletes entries up to index `upto` that a snapshot includes. Entries that share a file with
    /// newer ones are kept.
    ///
    /// # Errors
    /// As [`LogStore::append`].
    fn compact(&mut self, upto: u64) -> Result<(), LogError>;

    /// Called before a clean shutdown. May record where the log ends, so that the next start
    /// notices if its end was lost.
    fn close(&mut self) {}

    /// Called when nothing is queued. May do work that would otherwise slow down an append.
    fn prepare(&mut self) {}
}

/// An error of the log, with the file where it occurred.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("no space to {action} {path}")]
    Full {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("cannot {action} {path}")]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// Stored data cannot be read back. Nothing was changed on disk.
    #[error(
        "{path} is damaged at byte {offset}: {what}; if this is the only coordinator, restore its data directory from a backup; \
         otherwise start it with a new data directory and the same --join and --token"
    )]
    Damaged {
        path: PathBuf,
        offset: u64,
        what: String,
    },
    #[error(
        "{path} has format {found}, this program reads {supported}: start the version of bonfire that wrote it, or a newer one"
    )]
    Format {
        path: PathBuf,
        found: u16,
        supported: u16,
    },
    #[error(
        "cannot convert {part} of {path} ({problem}): the log is unchanged, so start the version of bonfire that wrote it"
    )]
    Conversion {
        path: PathBuf,
        part: String,
        problem: String,
    },
    #[error("the log cannot be used after an earlier error: restart the coordinator")]
    Broken,
}

impl LogError {
    /// Whether the disk is full, and the call may succeed later.
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Full { .. })
    }

    pub(crate) fn io(action: &'static str, path: PathBuf, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full {
                action,
                path,
                source,
            },
            _ => Self::Io {
                action,
                path,
                source,
            },
        }
    }
}
