//! Takes snapshots of this node's state, so that old entries can be deleted.

use raft::eraftpb::{ConfState, Snapshot};

use super::Host;
use crate::event::{Capture, Output, SnapshotFile};
use crate::machine::StateMachine;

/// How far the next snapshot is. At most one is taken at a time.
pub(super) enum Compaction {
    Idle,
    /// The state machine is being encoded.
    Encoding {
        index: u64,
        term: u64,
        voters: ConfState,
    },
    /// The snapshot is being stored.
    Storing(Snapshot),
}

impl<S: StateMachine> Host<S> {
    /// Captures the state if enough entries were applied since the last snapshot.
    pub(super) fn capture_if_due(&mut self, outputs: &mut Vec<Output<S::Effect>>) {
        if self.applied_bytes < self.config.snapshot_log_bytes
            || !matches!(self.compaction, Compaction::Idle)
        {
            return;
        }
        let index = self.applied;
        let Some(term) = self.raw.store().term_at(index) else {
            return;
        };
        let mut voters = self.raw.raft.prs().conf().to_conf_state();
        // Sorted, because the raft crate stores them in a hash map.
        voters.voters.sort_unstable();
        voters.learners.sort_unstable();
        self.applied_bytes = 0;
        self.compaction = Compaction::Encoding {
            index,
            term,
            voters,
        };
        outputs.push(Output::Encode {
            index,
            capture: Capture(self.machine.capture()),
        });
    }

    pub(super) fn on_encoded(
        &mut self,
        encoded_index: u64,
        bytes: Vec<u8>,
        outputs: &mut Vec<Output<S::Effect>>,
    ) {
        match std::mem::replace(&mut self.compaction, Compaction::Idle) {
            Compaction::Encoding {
                index,
                term,
                voters,
            } if index == encoded_index => {
                let snapshot = crate::encode::new_snapshot(index, term, voters, bytes);
                self.compaction = Compaction::Storing(snapshot.clone());
                outputs.push(Output::StoreSnapshot(SnapshotFile(snapshot)));
            }
            // A snapshot received from the leader has made this one obsolete.
            other => self.compaction = other,
        }
    }

    pub(super) fn on_stored(&mut self, index: u64) {
        match std::mem::replace(&mut self.compaction, Compaction::Idle) {
            Compaction::Storing(snapshot) if snapshot.get_metadata().index == index => {
                let is_single_voter = self.raw.store().voters.voters == [self.config.node];
                let kept_bytes = if is_single_voter {
                    0
                } else {
                    self.config.kept_log_bytes
                };
                if snapshot.get_metadata().index > self.raw.store().snapshot.get_metadata().index {
                    self.raw.mut_store().compact(snapshot, kept_bytes);
                }
            }
            // A snapshot received from the leader has made this one obsolete.
            other => self.compaction = other,
        }
    }
}
