//! The order in which the events of a worker are applied.
//!
//! Events are applied by sequence number, without gaps. The exception is an event whose blobs
//! cannot be confirmed to exist, for example because the object store is unreachable. Such an event
//! is postponed: later events proceed, and the postponed event is applied when the worker sends it
//! again. The checkpoints, files and end of one attempt keep their order, so an attempt never ends
//! before its checkpoint is recorded.

use std::collections::BTreeMap;

use crate::cluster::{Cluster, WorkerState};
use crate::id::{AttemptId, WorkerId};
use crate::messages::order::WorkerEvent;

/// Maximum number of postponed events of a worker. Beyond this limit, all later events of the
/// worker wait.
pub const POSTPONED_MAX: usize = 4_096;

/// The sequence numbers of postponed events, each with the event's attempt.
pub(in crate::cluster) type Postponed = BTreeMap<u64, Option<AttemptId>>;

/// When an event is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventTiming {
    /// The event has already been applied.
    Past,
    Now,
    /// The event must wait for a postponed event of the same attempt.
    BehindPostponed,
    /// The event must wait for earlier events that have not arrived.
    AfterGap,
}

impl WorkerState {
    pub(crate) fn timing_of(&self, sequence: u64, event: &WorkerEvent) -> EventTiming {
        let mut earlier = self.postponed.range(..sequence);
        if self.has_applied(sequence) {
            EventTiming::Past
        } else if keeps_order(event) && earlier.any(|(_, attempt)| *attempt == event.attempt()) {
            EventTiming::BehindPostponed
        } else if sequence > self.next_event {
            EventTiming::AfterGap
        } else {
            EventTiming::Now
        }
    }

    pub(crate) fn has_applied(&self, sequence: u64) -> bool {
        sequence < self.next_event && !self.postponed.contains_key(&sequence)
    }

    pub(in crate::cluster) fn note_applied(&mut self, sequence: u64) {
        self.postponed.remove(&sequence);
        self.next_event = self.next_event.max(sequence + 1);
    }
}

impl Cluster {
    /// Postpones an event, if it is the worker's next event.
    pub(in crate::cluster) fn postpone(
        &mut self,
        worker: WorkerId,
        sequence: u64,
        attempt: Option<AttemptId>,
    ) {
        if let Some(state) = self.fleet.workers.get_mut(&worker)
            && sequence == state.next_event
            && state.postponed.len() < POSTPONED_MAX
        {
            state.postponed.insert(sequence, attempt);
            state.next_event += 1;
        }
    }
}

/// Whether an event must wait for the postponed events of its attempt. An evaluation need not wait:
/// evaluations also overtake a checkpoint that is being uploaded.
fn keeps_order(event: &WorkerEvent) -> bool {
    matches!(
        event,
        WorkerEvent::Checkpointed { .. }
            | WorkerEvent::Kept { .. }
            | WorkerEvent::KeptLarge { .. }
            | WorkerEvent::Ended { .. }
    )
}
