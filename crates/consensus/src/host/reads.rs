//! Linearizable reads: before each read, the leader asks the other nodes whether it is still the
//! leader.

use std::collections::BTreeMap;

use raft::{ReadState, StateRole};

use super::Host;
use crate::event::{Output, Refusal};
use crate::machine::StateMachine;

/// Reads that are not complete, all of one term.
#[derive(Debug, Default)]
pub(super) struct Reads {
    term: u64,
    /// Number of the last request to the other nodes. Each request is for all reads of one step.
    last_request: u64,
    /// By request: the tags of reads that wait for the other nodes.
    requested: BTreeMap<u64, Vec<u64>>,
    /// By index: the tags of reads that wait until it is applied.
    confirmed: BTreeMap<u64, Vec<u64>>,
}

impl<S: StateMachine> Host<S> {
    pub(super) fn read(&mut self, tags: Vec<u64>, outputs: &mut Vec<Output<S::Effect>>) {
        if tags.is_empty() {
            return;
        }
        if !self.is_leading() {
            return self.refuse_reads(tags, outputs);
        }
        self.reads.term = self.raw.raft.term;
        self.reads.last_request += 1;
        self.reads.requested.insert(self.reads.last_request, tags);
        // Unique among all terms. A request with an empty context would get no response.
        let context = [self.reads.term, self.reads.last_request].map(u64::to_be_bytes);
        self.raw.read_index(context.concat());
    }

    /// Handles requests that the other nodes have confirmed.
    pub(super) fn confirm_reads(&mut self, states: Vec<ReadState>) {
        for state in states {
            let request = state
                .request_ctx
                .last_chunk()
                .copied()
                .map_or(0, u64::from_be_bytes);
            if let Some(tags) = self.reads.requested.remove(&request) {
                let confirmed = self.reads.confirmed.entry(state.index).or_default();
                confirmed.extend(tags);
            }
        }
    }

    /// Completes reads whose index is applied, and refuses all others if the leadership of their
    /// term is lost.
    pub(super) fn finish_reads(&mut self, outputs: &mut Vec<Output<S::Effect>>) {
        let later = self.reads.confirmed.split_off(&(self.applied + 1));
        let done = std::mem::replace(&mut self.reads.confirmed, later)
            .into_values()
            .flatten();
        outputs.extend(done.map(|tag| Output::Readable { tag }));
        let raft = &self.raw.raft;
        if raft.state == StateRole::Leader && raft.term == self.reads.term {
            return;
        }
        let requested = std::mem::take(&mut self.reads.requested);
        let confirmed = std::mem::take(&mut self.reads.confirmed);
        let lost = requested
            .into_values()
            .chain(confirmed.into_values())
            .flatten();
        self.refuse_reads(lost.collect(), outputs);
    }

    fn refuse_reads(&self, tags: Vec<u64>, outputs: &mut Vec<Output<S::Effect>>) {
        let leader = self.known_leader();
        let reason = Refusal::NotLeader { leader };
        outputs.extend(tags.into_iter().map(|tag| Output::Refused { tag, reason }));
    }
}
