//! The order in which the events of a worker are applied.
//!
//! They are applied by their numbers, without gaps. An event whose blobs cannot be confirmed now,
//! for example because the store is away, is postponed instead: later events go on, and it is
//! applied when the worker sends it again. The checkpoints, files and end of one attempt keep their
//! order, so an attempt never ends before its checkpoint counts.

use std::collections::BTreeMap;

use crate::cluster::{Cluster, WorkerState};
use crate::id::{AttemptId, WorkerId};
use crate::messages::order::WorkerEvent;

/// Maximum number of postponed events of a worker. Beyond it, all its later events wait.
pub const POSTPONED_MAX: usize = 4_096;

/// The numbers of postponed events, each with its attempt.
pub(in crate::cluster) type Postponed = BTreeMap<u64, Option<AttemptId>>;

/// When an event is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventTiming {
    /// It was applied before.
    Past,
    Now,
    /// After a postponed event of its attempt.
    Behind,
    /// After events that have not arrived.
    AfterGap,
}

impl WorkerState {
    pub(crate) fn turn_of(&self, sequence: u64, event: &WorkerEvent) -> EventTiming {
        let mut earlier = self.postponed.range(..sequence);
        if self.has_applied(sequence) {
            EventTiming::Past
        } else if keeps_order(event) && earlier.any(|(_, attempt)| *attempt == event.attempt()) {
            EventTiming::Behind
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
    /// Postpones an event, if it is the next one of its worker.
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

    /// The section of a snapshot.
    pub(in crate::cluster) fn postponed(&self) -> Vec<(WorkerId, &Postponed)> {
        let workers = self.workers().filter(|state| !state.postponed.is_empty());
        workers.map(|w| (w.id(), &w.postponed)).collect()
    }

    pub(in crate::cluster) fn set_postponed(&mut self, all: Vec<(WorkerId, Postponed)>) {
        for (worker, postponed) in all {
            if let Some(state) = self.fleet.workers.get_mut(&worker) {
                state.postponed = postponed;
            }
        }
    }
}

/// Evaluations do not: they also overtake a checkpoint while that is being uploaded.
fn keeps_order(event: &WorkerEvent) -> bool {
    matches!(
        event,
        WorkerEvent::Checkpointed { .. }
            | WorkerEvent::Kept { .. }
            | WorkerEvent::KeptLarge { .. }
            | WorkerEvent::Ended { .. }
    )
}
