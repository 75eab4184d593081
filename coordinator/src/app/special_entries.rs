//! Log entries that are not commands for the `Cluster`: changes of the runs database, and changes
//! of the group of coordinators.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

/// Start of an entry with a change of the runs database. Commands start with a format number
/// instead.
pub(super) const RUNS_PREFIX: [u8; 2] = [0xFE, 0xFF];
/// Start of an entry with a change of the group of coordinators.
pub(super) const MEMBERSHIP_PREFIX: [u8; 2] = [0xFD, 0xFF];

/// Whether an entry is for the `Cluster`.
pub(crate) fn has_commands(entry: &[u8]) -> bool {
    !entry.starts_with(&RUNS_PREFIX) && !entry.starts_with(&MEMBERSHIP_PREFIX)
}

/// A change of the group of coordinators. The change ends the log, and the new group begins a new
/// log with the current state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MembershipChange {
    /// The generation of the new group. Each change raises it by one.
    pub(crate) generation: u64,
    /// Addresses of all coordinators in the new group, by node id.
    pub(crate) addresses: BTreeMap<u64, String>,
}

impl MembershipChange {
    /// Encodes the log entry.
    pub(super) fn encode(&self) -> Vec<u8> {
        // Cannot fail for these types.
        let data = postcard::to_vec(self).unwrap_or_default();
        [&MEMBERSHIP_PREFIX, data.as_slice()].concat()
    }
}

/// An entry for the runs database.
#[derive(Debug)]
pub(crate) enum RunsEntry {
    Change {
        index: u64,
        data: Vec<u8>,
    },
    /// The state was replaced by a snapshot from the leader. Changes of the runs database are
    /// missing, because snapshots do not contain that database.
    Skipped,
}

/// Forwards entries to the runs database, in log order. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct RunsEntries {
    entries: mpsc::UnboundedSender<RunsEntry>,
    /// Log index of the last change of the runs database.
    last: Arc<AtomicU64>,
    /// The log has been opened. A snapshot that is restored before that is this coordinator's own.
    /// A later one comes from the leader, and means that entries were skipped.
    is_open: Arc<AtomicBool>,
}

impl RunsEntries {
    pub(crate) fn new(last: Arc<AtomicU64>) -> (RunsEntries, mpsc::UnboundedReceiver<RunsEntry>) {
        let (entries, receiver) = mpsc::unbounded_channel();
        let is_open = Arc::default();
        let runs_entries = RunsEntries {
            entries,
            last,
            is_open,
        };
        (runs_entries, receiver)
    }

    /// Log index of the last change of the runs database.
    pub(super) fn last(&self) -> u64 {
        self.last.load(Ordering::Relaxed)
    }

    /// Records that the log has been opened.
    pub(super) fn open(&self) {
        self.is_open.store(true, Ordering::Relaxed);
    }

    pub(super) fn apply(&self, index: u64, data: &[u8]) {
        self.last.fetch_max(index, Ordering::Relaxed);
        let data = data.to_vec();
        let _ = self.entries.send(RunsEntry::Change { index, data });
    }

    /// Records that a snapshot has replaced the state.
    pub(super) fn restored(&self) {
        if self.is_open.load(Ordering::Relaxed) {
            let _ = self.entries.send(RunsEntry::Skipped);
        }
    }
}
