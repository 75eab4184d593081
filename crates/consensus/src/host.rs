//! The main loop of a node, without I/O.
//!
//! A node works in turns. Each handles one `Ready` of the raft crate, with its asynchronous API:
//! new entries are added to the log in memory, and the caller writes them to disk as a
//! [`Batch`](crate::Batch). Votes, acknowledgements and commits are only sent after
//! [`Input::Persisted`]. If only the commit index has changed, nothing is written: it is stored
//! with the next batch, and is not needed after a restart.
//!
//! This module must not use clocks, threads, files or connections, and does not know what commands
//! mean.

mod compaction;
mod proposals;
mod reads;
mod turn;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use raft::eraftpb::MessageType;
use raft::{RawNode, StateRole};

use crate::config::{HostConfig, OpenError};
use crate::event::{Input, Output, Role};
use crate::log::Recovered;
use crate::machine::StateMachine;
use crate::timeouts::Timeouts;
use crate::view::LogView;
use crate::{guard, logger};

use compaction::Compaction;
use proposals::Proposals;
use reads::Reads;
use turn::PendingTurn;

/// A Raft node. The same configuration, log and inputs always give the same outputs.
pub struct Host<S: StateMachine> {
    config: HostConfig,
    raw: RawNode<LogView>,
    machine: S,
    timeouts: Timeouts,
    /// Turns whose batches are not stored yet, oldest first.
    pending: VecDeque<PendingTurn>,
    proposals: Proposals,
    reads: Reads,
    compaction: Compaction,
    applied: u64,
    /// Size of the entries that were applied since the last snapshot.
    applied_bytes: u64,
    /// The last term in which this node was the leader and has applied an entry of that term. It
    /// has then applied all earlier ones.
    caught_up_term: u64,
    /// The role in the last [`Output::Role`].
    reported_role: Option<Role>,
    has_failed: bool,
    peer_messages_refused: u64,
}

/// A node and its first outputs.
pub type Opened<S> = (Host<S>, Vec<Output<<S as StateMachine>::Effect>>);

impl<S: StateMachine> Host<S> {
    /// Starts a node from a recovered log. `machine` must be in its initial state.
    ///
    /// Restores the snapshot, and applies committed entries after it ([`Output::Applied`]). A
    /// single voter elects itself, and is the leader as soon as its first batch is stored.
    ///
    /// # Errors
    /// [`OpenError`] if the configuration is invalid or the snapshot cannot be restored.
    pub fn open(
        config: HostConfig,
        recovered: Recovered,
        mut machine: S,
    ) -> Result<Opened<S>, OpenError> {
        config.check()?;
        let view = recovered.into_view(&config.voters);
        let applied = view.snapshot.get_metadata().index;
        if applied > 0 {
            machine
                .restore(applied, &view.snapshot.data)
                .map_err(|source| OpenError::Restore {
                    index: applied,
                    source,
                })?;
        }

        let is_single_voter = view.voters.voters == [config.node];
        let raw = RawNode::new(
            &config.raft(applied),
            view,
            &logger::to_tracing(config.node),
        )
        .map_err(|error| OpenError::Raft(error.to_string()))?;

        let mut host = Host {
            timeouts: Timeouts::new(config.seed, config.node, config.election_ticks),
            config,
            raw,
            machine,
            pending: VecDeque::new(),
            proposals: Proposals::default(),
            reads: Reads::default(),
            compaction: Compaction::Idle,
            applied,
            applied_bytes: 0,
            caught_up_term: 0,
            reported_role: None,
            has_failed: false,
            peer_messages_refused: 0,
        };

        let mut outputs = Vec::new();
        host.timeouts.apply_to(&mut host.raw);
        host.run_turns(&mut outputs);
        if is_single_voter {
            host.raw
                .campaign()
                .map_err(|error| OpenError::Raft(error.to_string()))?;
            host.timeouts.apply_to(&mut host.raw);
        }

        host.advance(&mut outputs);
        Ok((host, outputs))
    }

    /// Handles one input. Never blocks and reads no clock. All outputs must be handled in order
    /// before the next input.
    pub fn step(&mut self, input: Input) -> Vec<Output<S::Effect>> {
        self.step_many([input])
    }

    /// Handles several inputs in order. Their proposals are written in one batch.
    pub fn step_many(&mut self, inputs: impl IntoIterator<Item = Input>) -> Vec<Output<S::Effect>> {
        let mut outputs = Vec::new();
        let mut proposals = Vec::new();
        let mut reads = Vec::new();
        for input in inputs {
            if self.has_failed {
                return outputs;
            }
            if let Input::Propose { tag, data } = input {
                proposals.push((tag, data));
                continue;
            }
            if let Input::Read { tag } = input {
                reads.push(tag);
                continue;
            }
            self.propose(std::mem::take(&mut proposals), &mut outputs);
            self.handle(input, &mut outputs);
        }
        self.propose(proposals, &mut outputs);
        self.read(reads, &mut outputs);
        self.advance(&mut outputs);
        outputs
    }

    /// The state machine, with all entries up to [`Host::applied`].
    pub fn machine(&self) -> &S {
        &self.machine
    }

    /// The role in the last [`Output::Role`].
    pub fn role(&self) -> Role {
        self.reported_role.unwrap_or_else(|| self.current_role())
    }

    /// The last applied index.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Whether everything is stored and reported to the other nodes.
    pub fn is_settled(&self) -> bool {
        self.pending.is_empty()
    }

    /// Number of messages from other nodes that were refused since the start.
    pub fn peer_messages_refused(&self) -> u64 {
        self.peer_messages_refused
    }

    fn handle(&mut self, input: Input, outputs: &mut Vec<Output<S::Effect>>) {
        match input {
            Input::Tick => self.tick(outputs),
            Input::Peer { from, message } => self.receive(from, &message, outputs),
            Input::Persisted { batch } => self.complete_turns(batch, outputs),
            Input::HandOver => self.transfer_leadership(None),
            Input::HandOverTo { node } => self.transfer_leadership(Some(node)),
            Input::SnapshotEncoded { index, bytes } => self.on_encoded(index, bytes, outputs),
            Input::SnapshotStored { index } => self.on_stored(index),
            Input::Propose { .. } | Input::Read { .. } => {
                unreachable!("step_many collects them")
            }
        }
    }

    fn tick(&mut self, outputs: &mut Vec<Output<S::Effect>>) {
        self.advance(outputs);
        // While a received snapshot is being stored, an election would read entries that it has
        // replaced.
        if !self.is_installing() {
            self.raw.tick();
            self.timeouts.apply_to(&mut self.raw);
        }
    }

    /// Handles a message from another node, if it passes the checks.
    fn receive(&mut self, from: u64, bytes: &[u8], outputs: &mut Vec<Output<S::Effect>>) {
        let checked = guard::decode(bytes, guard::MESSAGE_LIMITS)
            .and_then(|message| guard::check(&self.raw, &message, from).map(|()| message));
        let message = match checked {
            Ok(message) => message,
            Err(guard::MessageError::LostData { commit, last }) => {
                let reason = format!(
                    "node {from} has committed index {commit}, but the log here ends at {last}: this disk lost data that \
                     was acknowledged; start this coordinator with a new data directory and the same --join and --token"
                );
                return self.fail(reason, outputs);
            }
            Err(reason) => {
                self.peer_messages_refused += 1;
                tracing::warn!(from, %reason, "refused a message from another node");
                return;
            }
        };
        let kind = message.get_msg_type();
        if kind == MessageType::MsgTimeoutNow && self.is_installing() {
            return;
        }
        // The only remaining error is a response from a node that is not a member any more.
        let _ = self.raw.step(message);
        self.timeouts.apply_to(&mut self.raw);
        if kind == MessageType::MsgSnapshot {
            self.advance(outputs);
        }
    }

    /// Transfers leadership to the node with the most complete log.
    fn transfer_leadership(&mut self, to: Option<u64>) {
        let node = self.config.node;
        let others = self
            .raw
            .raft
            .prs()
            .iter()
            .filter(|(id, _)| **id != node)
            .filter(|(id, _)| to.is_none_or(|to| to == **id));
        // A node that is away has the whole log, too, if nothing was added since.
        let successor = others
            .max_by_key(|(id, progress)| (progress.matched, progress.recent_active, **id))
            .map(|(id, _)| *id);
        if let Some(successor) = successor.filter(|_| self.is_leading()) {
            self.raw.transfer_leader(successor);
            self.timeouts.apply_to(&mut self.raw);
        }
    }

    /// Whether a received snapshot is being stored.
    fn is_installing(&self) -> bool {
        self.pending
            .iter()
            .any(|pending| pending.snapshot.is_some())
    }

    /// Stops this node. Further inputs are ignored.
    fn fail(&mut self, reason: String, outputs: &mut Vec<Output<S::Effect>>) {
        self.has_failed = true;
        outputs.push(Output::Fatal { reason });
    }

    /// Whether this node is the leader and has applied everything that was committed in earlier
    /// terms.
    fn is_leading(&self) -> bool {
        self.raw.raft.state == StateRole::Leader && self.caught_up_term == self.raw.raft.term
    }

    fn current_role(&self) -> Role {
        let raft = &self.raw.raft;
        if self.is_leading() {
            return Role::Leader { term: raft.term };
        }
        Role::Follower {
            leader: self.known_leader(),
            term: raft.term,
        }
    }

    /// The leader, if it is another node.
    fn known_leader(&self) -> Option<u64> {
        let leader = self.raw.raft.leader_id;
        (leader != 0 && leader != self.config.node).then_some(leader)
    }
}
