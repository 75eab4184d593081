//! Inputs and outputs of a [`Host`](crate::Host).

use std::fmt;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};

use crate::encode::{self, SectionRef};

/// A captured state. The function encodes it and may run on any thread.
pub struct Capture(pub Box<dyn FnOnce() -> Vec<u8> + Send>);

impl fmt::Debug for Capture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Capture")
    }
}

/// Inputs of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// One unit of time has passed. Election timeouts and heartbeats are counted in ticks.
    Tick,
    /// A command to replicate. `tag` is returned in [`Output::Applied`] or [`Output::Refused`]. It
    /// is not stored, and must be unique among open proposals.
    Propose { tag: u64, data: Vec<u8> },
    /// A read that must see everything that was acknowledged before. `tag` is returned in
    /// [`Output::Readable`] or [`Output::Refused`], and must be unique among open reads and
    /// proposals.
    Read { tag: u64 },
    /// A message from the [`Output::Send`] of another node. `from` is the authenticated id of the
    /// sender.
    Peer { from: u64, message: Vec<u8> },
    /// All batches up to this number are stored.
    Persisted { batch: u64 },
    /// Transfers leadership to the node with the most complete log. [`Output::Role`] reports the
    /// result.
    HandOver,
    /// Like [`Input::HandOver`], to this node.
    HandOverTo { node: u64 },
    /// The response to [`Output::Encode`].
    SnapshotEncoded { index: u64, bytes: Vec<u8> },
    /// The response to [`Output::StoreSnapshot`].
    SnapshotStored { index: u64 },
}

/// Outputs of a node. The caller must handle them in this order.
#[derive(Debug)]
pub enum Output<E> {
    /// Write this to the log, and respond with [`Input::Persisted`] and the highest stored number.
    Persist(Batch),
    /// Send this to another node. Messages may be lost, repeated or reordered.
    Send { to: u64, message: Vec<u8> },
    /// A committed command was applied. `tag` is only set on the node that has proposed it and
    /// still leads.
    Applied {
        index: u64,
        tag: Option<u64>,
        effects: Vec<E>,
    },
    /// The caller may read now: the state machine has everything that was acknowledged before
    /// [`Input::Read`].
    Readable { tag: u64 },
    /// A proposal or read has failed. `reason` says whether a proposal may still be applied.
    Refused { tag: u64, reason: Refusal },
    /// The role of the node has changed. `Leader` is only reported after all entries of earlier
    /// terms are applied.
    Role(Role),
    /// Encode the state on another thread, and respond with [`Input::SnapshotEncoded`] and the same
    /// index.
    Encode { index: u64, capture: Capture },
    /// Store this snapshot, and respond with [`Input::SnapshotStored`]. Older entries can then be
    /// deleted.
    StoreSnapshot(SnapshotFile),
    /// The node cannot continue, and the process must end. Further inputs are ignored.
    Fatal { reason: String },
}

/// The role of a node in a term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The leader, which has applied everything that was committed in earlier terms.
    Leader { term: u64 },
    /// A follower, a candidate, or a new leader that has not applied everything yet.
    Follower { leader: Option<u64>, term: u64 },
}

/// Why a proposal or a read has failed. The command is not in the log, except with
/// `LeadershipLost`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("this node does not lead (leader: {leader:?})")]
    NotLeader { leader: Option<u64> },
    #[error("the limit of commands that are not committed yet is reached")]
    LogFull,
    #[error("the command has {bytes} bytes, the limit is {bytes_max}")]
    TooLarge { bytes: u64, bytes_max: u64 },
    #[error("the command is empty")]
    Empty,
    /// The command is in the log of this node and may be applied later.
    #[error("leadership was lost before the command was committed: it may still be applied")]
    LeadershipLost,
}

/// What must be stored before the node may tell other nodes about it: entries, hard state, and a
/// received snapshot.
#[derive(Debug, Clone, PartialEq)]
pub struct Batch {
    pub(crate) number: u64,
    pub(crate) hard_state: HardState,
    pub(crate) entries: Vec<Entry>,
    pub(crate) snapshot: Option<Snapshot>,
}

impl Batch {
    /// The number for [`Input::Persisted`]. It increases, possibly with gaps, and starts at 1 after
    /// each start.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Number of entries, including internal ones of Raft.
    pub fn entries(&self) -> usize {
        self.entries.len()
    }

    /// Approximate size on disk.
    pub fn bytes(&self) -> u64 {
        let entries: usize = self.entries.iter().map(encode::entry_bytes).sum();
        let snapshot = self
            .snapshot
            .as_ref()
            .map_or(0, |snapshot| snapshot.data.len());
        (entries + snapshot + 64) as u64
    }

    /// The encoded state in a snapshot from the leader, if there is one.
    pub fn snapshot_state(&self) -> Option<&[u8]> {
        self.snapshot.as_ref().map(|snapshot| &snapshot.data[..])
    }

    /// Index of a snapshot from the leader, if there is one.
    pub fn snapshot_index(&self) -> Option<u64> {
        self.snapshot
            .as_ref()
            .map(|snapshot| snapshot.get_metadata().index)
    }

    pub(crate) fn section(&self) -> SectionRef<'_> {
        let snapshot = self.snapshot.as_ref().map(Snapshot::get_metadata);
        SectionRef {
            hard_state: &self.hard_state,
            reset: snapshot.map(|metadata| (metadata.index, metadata.term)),
            entries: &self.entries,
        }
    }

    /// The highest index in the batch; 0 if it only has a hard state.
    pub(crate) fn last_index(&self) -> u64 {
        let section = self.section();
        let last = section.entries.last().map_or(0, |entry| entry.index);
        last.max(section.reset.map_or(0, |(index, _)| index))
    }
}

/// A snapshot that must be stored. Cheap to clone.
#[derive(Debug, Clone, PartialEq)]
pub struct SnapshotFile(pub(crate) Snapshot);

impl SnapshotFile {
    /// The snapshot with which all nodes of a new log begin.
    ///
    /// - `index`: last index that is included in the state.
    pub fn beginning(index: u64, voters: &[u64], state: Vec<u8>) -> SnapshotFile {
        let mut voters = voters.to_vec();
        voters.sort_unstable();
        let voters = ConfState::from((voters, Vec::new()));
        SnapshotFile(encode::new_snapshot(index.max(1), 1, voters, state))
    }

    /// The last index in the snapshot.
    pub fn index(&self) -> u64 {
        self.0.get_metadata().index
    }

    /// The encoded state.
    pub fn bytes(&self) -> &[u8] {
        &self.0.data
    }
}
