//! One turn of a node, which handles one `Ready` of the raft crate: sends messages, writes new
//! entries and applies committed ones.

use raft::eraftpb::{Entry, EntryType, Message, MessageType, Snapshot};
use raft::{SnapshotStatus, StateRole};

use super::Host;
use super::compaction::Compaction;
use crate::encode;
use crate::event::{Batch, Output, Role};
use crate::machine::StateMachine;

/// A turn that is not complete, because its batch or that of an earlier turn is not stored yet.
pub(super) struct PendingTurn {
    number: u64,
    /// Whether this turn has something to store.
    has_batch: bool,
    /// Votes and acknowledgements, which may only be sent after everything up to this turn is
    /// stored.
    delayed_messages: Vec<Message>,
    /// A received snapshot, which is restored after it is stored.
    pub(super) snapshot: Option<Snapshot>,
}

impl<S: StateMachine> Host<S> {
    /// Runs turns until nothing is left to do, and reports the results: changes of the role, lost
    /// proposals and completed reads.
    pub(super) fn advance(&mut self, outputs: &mut Vec<Output<S::Effect>>) {
        if self.has_failed {
            return;
        }
        self.report_demotion(outputs);
        self.run_turns(outputs);
        self.drop_lost_proposals(outputs);
        self.finish_reads(outputs);
        self.report_role(outputs);
    }

    pub(super) fn run_turns(&mut self, outputs: &mut Vec<Output<S::Effect>>) {
        while !self.has_failed && self.raw.has_ready() {
            self.run_turn(outputs);
        }
    }

    fn run_turn(&mut self, outputs: &mut Vec<Output<S::Effect>>) {
        let mut ready = self.raw.ready();
        let number = ready.number();
        let has_batch = ready.must_sync();
        let hard_state = ready.hs().cloned();
        let snapshot = Some(ready.snapshot().clone()).filter(|snapshot| !snapshot.is_empty());
        let entries = ready.take_entries();
        let mut messages = ready.take_messages();
        // The raft crate delays all messages of a follower. But the response to a heartbeat
        // promises nothing about the disk, and without it the leader would step down whenever its
        // followers are slow to write, as when they all store a large snapshot.
        let (heartbeat_responses, delayed_messages): (Vec<_>, Vec<_>) = ready
            .take_persisted_messages()
            .into_iter()
            .partition(|message| message.get_msg_type() == MessageType::MsgHeartbeatResponse);
        messages.extend(heartbeat_responses);
        let committed = ready.take_committed_entries();
        let read_states = ready.take_read_states();
        // From here on, the raft crate reads these entries from the log in memory, whether they are
        // stored or not.
        self.raw
            .mut_store()
            .write(snapshot.as_ref(), &entries, hard_state.as_ref());
        self.raw.advance_append_async(ready);

        if has_batch {
            let hard_state = self.raw.store().hard_state.clone();
            outputs.push(Output::Persist(Batch {
                number,
                hard_state,
                entries,
                snapshot: snapshot.clone(),
            }));
        }
        self.pending.push_back(PendingTurn {
            number,
            has_batch,
            delayed_messages,
            snapshot,
        });
        self.send(messages, outputs);
        self.apply(committed, outputs);
        self.confirm_reads(read_states);
        self.complete_turns(0, outputs);
    }

    /// Completes all turns up to number `batch`, and the next ones if they have no batch.
    pub(super) fn complete_turns(&mut self, batch: u64, outputs: &mut Vec<Output<S::Effect>>) {
        let mut highest = None;
        let mut messages = Vec::new();
        let mut snapshot = None;
        while let Some(pending) = self
            .pending
            .pop_front_if(|next| next.number <= batch || !next.has_batch)
        {
            highest = Some(pending.number);
            messages.extend(pending.delayed_messages);
            snapshot = pending.snapshot.or(snapshot);
        }
        let Some(highest) = highest else { return };
        self.raw.on_persist_ready(highest);
        if let Some(snapshot) = snapshot {
            self.install_snapshot(&snapshot, outputs);
        }
        self.send(messages, outputs);
    }

    /// Restores a snapshot from the leader after it was stored.
    fn install_snapshot(&mut self, snapshot: &Snapshot, outputs: &mut Vec<Output<S::Effect>>) {
        let index = snapshot.get_metadata().index;
        if let Err(error) = self.machine.restore(index, &snapshot.data) {
            return self.fail(
                format!("the snapshot at index {index} from the leader: {error}"),
                outputs,
            );
        }
        self.applied = index;
        self.applied_bytes = 0;
        self.compaction = Compaction::Idle;
        self.raw.advance_apply_to(index);
    }

    fn send(&mut self, messages: Vec<Message>, outputs: &mut Vec<Output<S::Effect>>) {
        for message in messages {
            let to = message.to;
            if message.get_msg_type() == MessageType::MsgSnapshot {
                // Without this report, the raft crate would send nothing more to that node. If the
                // snapshot is lost, the node refuses the next entries, and the snapshot is sent
                // again.
                self.raw.report_snapshot(to, SnapshotStatus::Finish);
            }
            outputs.push(Output::Send {
                to,
                message: encode::message(&message),
            });
        }
    }

    fn apply(&mut self, committed: Vec<Entry>, outputs: &mut Vec<Output<S::Effect>>) {
        let Some(last) = committed.last().map(|entry| entry.index) else {
            return;
        };
        for entry in committed {
            debug_assert_eq!(entry.index, self.applied + 1, "log applied out of order");
            self.applied = entry.index;
            self.applied_bytes += encode::entry_bytes(&entry) as u64;
            if self.raw.raft.state == StateRole::Leader && entry.term == self.raw.raft.term {
                self.caught_up_term = entry.term;
            }
            // The first entry of a new leader is empty. Entries of other types are never proposed.
            if entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty() {
                let effects = self.machine.apply(entry.index, &entry.data);
                let tag = self.proposals.take_tag(entry.index, entry.term);
                outputs.push(Output::Applied {
                    index: entry.index,
                    tag,
                    effects,
                });
            }
        }
        self.raw.advance_apply_to(last);
        self.capture_if_due(outputs);
    }

    /// Reports lost leadership before anything else, so that the caller does not act on effects of
    /// the new leader's commands.
    fn report_demotion(&mut self, outputs: &mut Vec<Output<S::Effect>>) {
        if matches!(self.reported_role, Some(Role::Leader { .. })) {
            self.report_role(outputs);
        }
    }

    fn report_role(&mut self, outputs: &mut Vec<Output<S::Effect>>) {
        let role = self.current_role();
        if self.reported_role != Some(role) {
            self.reported_role = Some(role);
            outputs.push(Output::Role(role));
        }
    }
}
