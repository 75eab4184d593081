//! The events of a worker that the leader has not acknowledged.
//!
//! A program may report a million evaluations at once. So the number of evaluations in flight is
//! limited, and no per-event operation scans all events. The events in flight (sent, but not
//! acknowledged) are called the window.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::Now;
use crate::messages::order::WorkerEvent;

/// Maximum number of evaluations in flight. Each evaluation gets an acknowledgement, and the
/// coordinator's queue for a worker holds 1,024 entries.
const WINDOW: usize = 512;

pub(super) type NumberedEvent = (u64, WorkerEvent);

#[derive(Clone, Debug)]
pub(super) struct Outbox {
    /// The events, by sequence number.
    events: BTreeMap<u64, WorkerEvent>,
    /// The sequence numbers of the events that are not evaluations.
    non_evaluations: BTreeSet<u64>,
    /// When each event in the window was last sent.
    sent: BTreeMap<u64, Now>,
    /// The number of evaluations in the window.
    sent_evaluations: usize,
    /// The events from this sequence number on wait for space in the window.
    first_waiting: u64,
    pub next_sequence: u64,
}

impl Outbox {
    pub fn new(events: Vec<NumberedEvent>, next_sequence: u64) -> Outbox {
        let non_evaluations = events.iter().filter(|(_, event)| !is_evaluation(event));
        Outbox {
            non_evaluations: non_evaluations.map(|(sequence, _)| *sequence).collect(),
            events: events.into_iter().collect(),
            sent: BTreeMap::new(),
            sent_evaluations: 0,
            first_waiting: 0,
            next_sequence,
        }
    }

    pub fn events(&self) -> &BTreeMap<u64, WorkerEvent> {
        &self.events
    }

    /// The events that are not evaluations.
    pub fn non_evaluations(&self) -> impl Iterator<Item = &WorkerEvent> {
        self.non_evaluations
            .iter()
            .map(|sequence| &self.events[sequence])
    }

    /// Calls `change` on each event that is not an evaluation. `change` must not turn an event into
    /// an evaluation.
    pub fn change_non_evaluations(&mut self, mut change: impl FnMut(&mut WorkerEvent)) {
        for sequence in &self.non_evaluations {
            self.events.entry(*sequence).and_modify(&mut change);
        }
    }

    pub fn add(&mut self, event: WorkerEvent) {
        if !is_evaluation(&event) {
            self.non_evaluations.insert(self.next_sequence);
        }
        self.events.insert(self.next_sequence, event);
        self.next_sequence += 1;
    }

    pub fn acknowledge(&mut self, sequence: u64) {
        self.events.remove(&sequence);
        let was_sent = self.sent.remove(&sequence).is_some();
        let is_evaluation = !self.non_evaluations.remove(&sequence);
        if was_sent && is_evaluation {
            self.sent_evaluations -= 1;
        }
    }

    /// Moves waiting events into the window, and returns them. Only evaluations count against the
    /// window's size, because the leader may postpone other events for a long time.
    pub fn release(&mut self, now: Now) -> Vec<NumberedEvent> {
        let mut released = Vec::new();
        for (sequence, event) in self.events.range(self.first_waiting..) {
            if self.sent_evaluations == WINDOW {
                break;
            }
            self.sent_evaluations += usize::from(is_evaluation(event));
            self.sent.insert(*sequence, now);
            self.first_waiting = sequence + 1;
            released.push((*sequence, event.clone()));
        }
        released
    }

    /// The events to send now: events in the window that were sent at least `age_ms` ago, and
    /// events that enter the window now.
    pub fn take_due(&mut self, now: Now, age_ms: u64) -> Vec<NumberedEvent> {
        let mut to_send = Vec::new();
        for (sequence, sent_at) in &mut self.sent {
            if now.since(*sent_at) >= age_ms {
                *sent_at = now;
                to_send.push((*sequence, self.events[sequence].clone()));
            }
        }

        to_send.extend(self.release(now));
        to_send
    }
}

fn is_evaluation(event: &WorkerEvent) -> bool {
    matches!(
        event,
        WorkerEvent::Observed { .. } | WorkerEvent::Measured { .. } | WorkerEvent::Replaced { .. }
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Attempt, AttemptId, SweepId, TrialId};

    #[test]
    fn a_burst_leaves_in_order_and_a_window_at_a_time_beside_a_postponed_event() {
        let trial = TrialId {
            sweep: SweepId(0),
            number: 0,
        };
        let id = AttemptId {
            trial,
            attempt: Attempt(1),
        };
        let mut outbox = Outbox::new(
            vec![(
                1,
                WorkerEvent::Kept {
                    id,
                    files: Vec::new(),
                },
            )],
            2,
        );
        for step in 0..2_000 {
            outbox.add(WorkerEvent::Observed {
                id,
                step,
                epoch: 0,
                value: 1.0,
            });
        }

        let mut sent = outbox.release(Now(0));
        assert_eq!(sent.len(), 1 + WINDOW);
        assert_eq!(outbox.take_due(Now(9), 9), sent);
        for sequence in 2..2_002 {
            outbox.acknowledge(sequence);
            outbox.acknowledge(sequence);
            sent.extend(outbox.release(Now(9)));
            assert!(sent.len() <= sequence as usize + WINDOW);
        }

        assert!(sent.iter().map(|(sequence, _)| *sequence).eq(1..2_002));
        assert_eq!(outbox.take_due(Now(18), 9), sent[..1]);
    }
}
