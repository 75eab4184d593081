//! Lets a later process finish the session of a worker that has ended before the leader had all its
//! events.

use serde::{Deserialize, Serialize};

use super::{Outbox, RunningAttempt, Session};
use crate::id::{AttemptId, Now, Slot};
use crate::messages::order::WorkerEvent;

/// The events without an acknowledgement. Only valid until the session sends a further event, whose
/// number would be used twice.
#[derive(Debug, Serialize, Deserialize)]
pub struct UnsentEvents {
    events: Vec<(u64, WorkerEvent)>,
    next_sequence: u64,
}

impl Session {
    /// The number that the next event will get.
    pub fn next_sequence(&self) -> u64 {
        self.outbox.next_sequence
    }

    pub fn unsent_events(&self) -> UnsentEvents {
        let events = self.outbox.events().iter();
        UnsentEvents {
            events: events.map(|(at, one)| (*at, one.clone())).collect(),
            next_sequence: self.outbox.next_sequence,
        }
    }

    /// Makes a new session continue an earlier one, and leave when all is reported. `attempts`:
    /// those whose ends are still to come.
    pub fn finish_earlier(
        &mut self,
        now: Now,
        mut unsent: UnsentEvents,
        attempts: impl IntoIterator<Item = (Slot, AttemptId)>,
    ) {
        for (_, event) in &mut unsent.events {
            self.missing_blobs.note_event(event);
        }
        self.outbox = Outbox::new(unsent.events, unsent.next_sequence);
        self.leaving = Some(now);
        for (slot, id) in attempts {
            if let Some(slot) = self.slots.get_mut(usize::from(slot.0)) {
                slot.uploading.push(RunningAttempt {
                    id,
                    stopping: None,
                    killed: false,
                });
            }
        }
    }
}
