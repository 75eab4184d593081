//! Computes the initial state of a node from the stored records and the stored snapshot.

use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};

use crate::encode::Section;
use crate::machine::{RestoreError, StateMachine};
use crate::view::LogView;

/// A recovered log, for [`Host::open`](crate::Host::open).
#[derive(Debug, Clone, Default)]
pub struct Recovered {
    hard_state: HardState,
    snapshot: Option<Snapshot>,
    /// Consecutive entries after the snapshot.
    entries: Vec<Entry>,
    pub(super) cut_bytes: u64,
}

impl Recovered {
    /// The empty log of a new node.
    pub fn empty() -> Self {
        Recovered::default()
    }

    /// Whether the log has never been used.
    pub fn is_empty(&self) -> bool {
        self.hard_state.term == 0 && self.entries.is_empty() && self.snapshot.is_none()
    }

    /// The last index in the snapshot, or 0.
    pub fn snapshot_index(&self) -> u64 {
        self.snapshot
            .as_ref()
            .map_or(0, |snapshot| snapshot.get_metadata().index)
    }

    /// The last index in the log.
    pub fn last_index(&self) -> u64 {
        self.snapshot_index() + self.entries.len() as u64
    }

    /// Applies the snapshot and all entries to a new state machine, committed or not, and returns
    /// the last index. For starting a new log from this node's state, without Raft.
    ///
    /// # Errors
    /// The snapshot does not belong to this state machine.
    pub fn replay(self, machine: &mut impl StateMachine) -> Result<u64, RestoreError> {
        let mut last_index = self.snapshot_index();
        if let Some(snapshot) = &self.snapshot {
            machine.restore(last_index, &snapshot.data)?;
        }
        for entry in self.entries {
            last_index = entry.index;
            if entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty() {
                machine.apply(entry.index, &entry.data);
            }
        }
        Ok(last_index)
    }

    /// Size of an incomplete record that was removed. It had never been acknowledged.
    pub fn cut_bytes(&self) -> u64 {
        self.cut_bytes
    }

    pub(crate) fn into_view(self, voters: &[u64]) -> LogView {
        let snapshot = self.snapshot.unwrap_or_default();
        let metadata = snapshot.get_metadata();
        let base = (metadata.index, metadata.term);
        let mut conf_state = metadata.get_conf_state().clone();
        if base.0 == 0 {
            conf_state = ConfState::from((voters.to_vec(), Vec::new()));
            conf_state.voters.sort_unstable();
        }
        let mut hard_state = self.hard_state;
        // The commit index is only stored together with other changes, so the snapshot may be
        // newer.
        hard_state.commit = hard_state.commit.max(base.0);
        if hard_state.term < base.1 {
            // The node crashed after it had stored a snapshot of a later term, and before it stored
            // that term. It has not voted in it.
            hard_state.term = base.1;
            hard_state.vote = 0;
        }
        LogView {
            hard_state,
            voters: conf_state,
            snapshot,
            base,
            entries: self.entries,
        }
    }
}

/// Rebuilds the log from its sections ([`Section`]: what one turn wrote), oldest first.
#[derive(Debug, Default)]
pub(super) struct Replay {
    hard_state: HardState,
    /// Index and term of the entry before the first one. `None` until there is an entry or a reset.
    base: Option<(u64, u64)>,
    entries: Vec<Entry>,
}

/// What must be done after reading the log.
#[derive(Debug, PartialEq, Eq, Clone, Copy)]
pub(super) enum AfterReplay {
    Nothing,
    /// The node stopped after storing a received snapshot, before its log record. The record must
    /// be written now.
    WriteReset,
}

impl Replay {
    pub(super) fn add(&mut self, section: Section) -> Result<(), &'static str> {
        self.hard_state = section.hard_state;
        if let Some(reset) = section.reset {
            self.base = Some(reset);
            self.entries.clear();
        }
        for entry in section.entries {
            let previous = entry
                .index
                .checked_sub(1)
                .ok_or("an entry without an index")?;
            let base = self.base.get_or_insert((previous, 0));
            if previous < base.0 {
                // The oldest remaining segment may start with entries that were overwritten later,
                // from a lower index on.
                *base = (previous, 0);
            }
            let position = (previous - base.0) as usize;
            if position > self.entries.len() {
                return Err("an entry does not follow the ones before it");
            }
            self.entries.truncate(position);
            self.entries.push(entry);
        }
        Ok(())
    }

    pub(super) fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    /// Combines the log with the newest snapshot.
    pub(super) fn finish(
        mut self,
        snapshot: Option<Snapshot>,
    ) -> Result<(Recovered, AfterReplay), &'static str> {
        let (index, term) = snapshot.as_ref().map_or((0, 0), |snapshot| {
            let metadata = snapshot.get_metadata();
            (metadata.index, metadata.term)
        });
        let base = self.base.unwrap_or((index, term));
        if base.0 > index {
            return Err("entries between the snapshot and the start of the log are missing");
        }

        let covered = (index - base.0) as usize;
        // If the log does not have the last entry that the snapshot includes, the snapshot came
        // from the leader and replaces the log.
        let has_last_entry = match covered.checked_sub(1) {
            None => true,
            Some(position) => self
                .entries
                .get(position)
                .is_some_and(|entry| entry.term == term),
        };

        let after_replay = if has_last_entry {
            AfterReplay::Nothing
        } else {
            AfterReplay::WriteReset
        };

        if has_last_entry {
            self.entries.drain(..covered);
        } else {
            self.entries.clear();
        }

        if self.hard_state.commit > index + self.entries.len() as u64 && has_last_entry {
            return Err("the commit index is beyond the last entry of the log");
        }

        self.hard_state.commit = self
            .hard_state
            .commit
            .min(index + self.entries.len() as u64);
        Ok((
            Recovered {
                hard_state: self.hard_state,
                snapshot,
                entries: self.entries,
                cut_bytes: 0,
            },
            after_replay,
        ))
    }
}

#[cfg(test)]
impl Recovered {
    /// Truncates the snapshot for a test.
    pub(crate) fn truncate_snapshot(&mut self, bytes: usize) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.data.truncate(bytes);
        }
    }
}
