//! Handles the outputs of the Raft node: entries to write, messages to send, and applied or refused
//! commands.

use bonfire_consensus::{Output, Refusal};
use bonfire_domain::LogIndex;
use bonfire_domain::leader::{self, Time};
use bonfire_domain::messages::effect::Effect;

use super::super::LoopMessage;
use super::super::input::{AppError, Input};
use super::{CLIENT_TAG, MainLoop, RUNS_STORED_PAUSE, role};
use crate::config::error::RunError;

impl MainLoop {
    pub(super) fn handle_outputs(
        &mut self,
        time: Time,
        outputs: Vec<Output<Effect>>,
    ) -> Result<(), RunError> {
        if let Some((index, error)) = self.host.machine().unreadable() {
            return Err(RunError::Entry {
                index,
                error: error.to_string(),
            });
        }

        if self.host.machine().change().is_some() {
            return Err(RunError::MembershipChanged);
        }

        // The state already includes all entries that these outputs report as applied, and the
        // leader acts on that state below. So the samplers get the events of all entries first.
        for output in &outputs {
            if let Output::Applied { index, effects, .. } = output {
                for effect in effects {
                    self.dispatch_effect(LogIndex(*index), effect);
                }
            }
        }

        if let Some(leader) = &self.leader {
            let cluster = self.host.machine().cluster();
            self.event_logger.finish_batch(cluster, leader);
        }

        let time = Time {
            wall: self.clock.wall(), // these entries may have shifted the clock
            ..time
        };

        for output in outputs {
            match output {
                Output::Persist(batch) => self.log.persist(batch),
                // A follower with a full disk sends nothing, not even heartbeat responses. If the
                // leader needs this follower for a majority, it cannot commit, and now steps down.
                Output::Send { .. } if self.is_disk_full && self.leader.is_none() => {}
                Output::Send { to, message } => {
                    if let Some(group) = &self.group {
                        group.peers.send(to, message);
                    }
                }
                Output::Readable { tag } => {
                    if let Some(read) = self.pending_reads.remove(&tag) {
                        self.run_read(time, read);
                    }
                }
                Output::Applied { tag, effects, .. } => self.handle_applied(time, tag, effects),
                Output::Refused { tag, reason } => self.handle_refused(time, tag, reason),
                Output::Role(role) => self.become_role(time, role),
                Output::Encode { index, capture } => self.encode_snapshot(index, capture)?,
                Output::StoreSnapshot(file) => self.log.store_snapshot(file),
                Output::Fatal { reason } => return Err(RunError::Fatal(reason)),
            }
        }

        Ok(())
    }

    fn handle_applied(&mut self, time: Time, tag: Option<u64>, effects: Vec<Effect>) {
        self.metrics.applied.inc();
        if let Some(tag) = tag
            && let Some(reply) = self.replies.remove(&tag)
        {
            // The client may have disconnected. Its command is applied anyway.
            let _ = reply.send(command_result(effects.clone()));
        }

        // The leader gets the effects of all entries, but only the tags of its own proposals.
        let tag = tag.filter(|tag| tag & CLIENT_TAG == 0);
        self.step_leader(time, leader::Input::Applied { tag, effects });
    }

    /// Passes an effect to the samplers and to all other parts except the leader.
    fn dispatch_effect(&mut self, index: LogIndex, effect: &Effect) {
        let cluster = self.host.machine().cluster();
        // Only the leader logs events. After a restart, old entries are applied again before this
        // coordinator leads, so their events are not logged twice.
        if let Some(leader) = &self.leader {
            self.event_logger.log(cluster, leader, effect);
        }

        match effect {
            Effect::Refused(_) => {
                self.metrics.refused.inc();
            }
            Effect::SweepEnded { sweep } | Effect::SweepExtended { sweep } => {
                self.suggesters.remove(*sweep);
            }
            Effect::TimesShifted { by_ms } => self.handle_times_shifted(*by_ms),
            Effect::SamplerEvent { sweep, event } => {
                self.suggesters.learn(*sweep, index, event.clone());
            }
            Effect::Start { id, .. } => self.attempts.set_started(id.trial, id.attempt),
            &Effect::SegmentReplaced { journal, blob } => {
                let _ = self
                    .messages
                    .send(LoopMessage::SegmentReplaced { journal, blob });
            }
            Effect::SweepDeleted { sweep } => {
                self.suggesters.remove(*sweep);
                self.attempts.remove_sweep(*sweep);
                let _ = self.messages.send(LoopMessage::SweepDeleted(*sweep));
            }
            _ => {}
        }
    }

    fn handle_refused(&mut self, time: Time, tag: u64, reason: Refusal) {
        if tag == role::CLOCK_TAG {
            self.is_clock_shift_proposed = false; // the next tick proposes it again
            return;
        }

        if tag & CLIENT_TAG == 0 {
            return self.step_leader(time, leader::Input::Dropped { tag });
        }

        // Reads are only refused if this coordinator no longer leads. The loop then ends, and the
        // caller gets an error.
        if self.pending_reads.remove(&tag).is_some() {
            return;
        }

        if let Some(reply) = self.replies.remove(&tag) {
            let error = match reason {
                Refusal::LogFull => AppError::Busy,
                Refusal::TooLarge { .. } | Refusal::Empty => AppError::TooLarge(reason.to_string()),
                Refusal::NotLeader { .. } | Refusal::LeadershipLost => AppError::NotLeader,
            };
            let _ = reply.send(Err(error));
        }
    }

    /// Encodes a snapshot on its own thread.
    fn encode_snapshot(
        &self,
        index: u64,
        capture: bonfire_consensus::Capture,
    ) -> Result<(), RunError> {
        let inputs = self.inputs.clone();
        let group = self.group.as_ref();
        let runs_progress =
            group.map(|group| (group.runs_entries.last(), group.runs_stored.clone()));

        let encode = move || {
            let bytes = (capture.0)();
            // The snapshot replaces log entries. Some of these entries may be changes of the runs
            // database, so wait until the database has stored them.
            if let Some((last_change_index, stored_index)) = runs_progress {
                while *stored_index.borrow() < last_change_index
                    && stored_index.has_changed().is_ok()
                {
                    std::thread::sleep(RUNS_STORED_PAUSE);
                }
            }

            if let Some(inputs) = inputs.upgrade() {
                let _ = inputs.blocking_send(Input::SnapshotEncoded { index, bytes });
            }
        };

        std::thread::Builder::new()
            .name("snapshot".into())
            .spawn(encode)
            .map(drop)
            .map_err(RunError::Thread)
    }
}

/// The result for a client: the effects of its command, or the refusal.
fn command_result(effects: Vec<Effect>) -> Result<Vec<Effect>, AppError> {
    for effect in &effects {
        if let Effect::Refused(refusal) = effect {
            return Err(AppError::Refused(refusal.clone()));
        }
    }
    Ok(effects)
}
