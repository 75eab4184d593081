//! Proposals of this node, and the tags of their callers.

use std::collections::BTreeMap;

use raft::StateRole;
use raft::eraftpb::{Entry, Message, MessageType};

use super::Host;
use crate::event::{Output, Refusal};
use crate::machine::StateMachine;

/// Proposals that are not applied yet. All belong to one term, and are refused when this node loses
/// leadership.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    term: u64,
    /// Tags by log index.
    open: BTreeMap<u64, u64>,
}

impl Proposals {
    /// Removes and returns the tag of an applied proposal.
    pub(super) fn take_tag(&mut self, index: u64, term: u64) -> Option<u64> {
        if term == self.term {
            self.open.remove(&index)
        } else {
            None
        }
    }
}

impl<S: StateMachine> Host<S> {
    /// Proposes several commands together, so that followers get them in few messages.
    pub(super) fn propose(
        &mut self,
        proposals: Vec<(u64, Vec<u8>)>,
        outputs: &mut Vec<Output<S::Effect>>,
    ) {
        let mut group = Vec::new();
        let mut group_bytes = 0;
        for (tag, data) in proposals {
            if let Err(reason) = self.check_proposal(&data) {
                outputs.push(Output::Refused { tag, reason });
                continue;
            }
            let bytes = data.len() as u64;
            if group_bytes > 0 && group_bytes + bytes > self.config.append_bytes_max {
                self.propose_group(std::mem::take(&mut group), outputs);
                group_bytes = 0;
            }
            group_bytes += bytes;
            group.push((
                tag,
                Entry {
                    data: data.into(),
                    ..Entry::default()
                },
            ));
        }
        self.propose_group(group, outputs);
    }

    fn check_proposal(&self, data: &[u8]) -> Result<(), Refusal> {
        let bytes = data.len() as u64;
        let bytes_max = self.config.proposal_bytes_max;
        if !self.is_leading() {
            let leader = self.known_leader();
            Err(Refusal::NotLeader { leader })
        } else if let Some(next) = self.raw.raft.lead_transferee {
            Err(Refusal::NotLeader { leader: Some(next) })
        } else if data.is_empty() {
            Err(Refusal::Empty)
        } else if bytes > bytes_max {
            Err(Refusal::TooLarge { bytes, bytes_max })
        } else {
            Ok(())
        }
    }

    /// Proposes a group of commands together, or one by one if the limit does not allow all.
    fn propose_group(&mut self, group: Vec<(u64, Entry)>, outputs: &mut Vec<Output<S::Effect>>) {
        let (tags, entries): (Vec<u64>, Vec<Entry>) = group.into_iter().unzip();
        if tags.is_empty() || self.append(&tags, entries.clone()) {
            return;
        }
        for (tag, entry) in tags.into_iter().zip(entries) {
            if !self.append(&[tag], vec![entry]) {
                outputs.push(Output::Refused {
                    tag,
                    reason: Refusal::LogFull,
                });
            }
        }
    }

    /// Returns whether the entries were added to the log.
    fn append(&mut self, tags: &[u64], entries: Vec<Entry>) -> bool {
        let mut message = Message {
            from: self.config.node,
            entries: entries.into(),
            ..Message::default()
        };
        message.set_msg_type(MessageType::MsgPropose);
        let is_accepted = self.raw.step(message).is_ok();
        self.timeouts.apply_to(&mut self.raw);
        if is_accepted {
            let first = self.raw.raft.raft_log.last_index() + 1 - tags.len() as u64;
            self.proposals.term = self.raw.raft.term;
            self.proposals
                .open
                .extend((first..).zip(tags.iter().copied()));
        }
        is_accepted
    }

    /// Refuses all proposals if the leadership of their term is lost.
    pub(super) fn drop_lost_proposals(&mut self, outputs: &mut Vec<Output<S::Effect>>) {
        let raft = &self.raw.raft;
        if raft.state == StateRole::Leader && raft.term == self.proposals.term {
            return;
        }
        let lost = std::mem::take(&mut self.proposals.open);
        outputs.extend(lost.into_values().map(|tag| Output::Refused {
            tag,
            reason: Refusal::LeadershipLost,
        }));
    }
}
