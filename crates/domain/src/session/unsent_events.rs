//! Lets a later process finish the session of a worker that exited before the leader had received
//! all of the worker's events.

use serde::{Deserialize, Serialize};

use super::{Outbox, RunningAttempt, Session};
use crate::id::{AttemptId, Now, Slot};
use crate::messages::order::WorkerEvent;

/// A copy of a session's unacknowledged events. It is valid only until that session sends another
/// event: a process that continued from the copy would use that event's sequence number again.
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
            events: events
                .map(|(sequence, event)| (*sequence, event.clone()))
                .collect(),
            next_sequence: self.outbox.next_sequence,
        }
    }

    /// Makes a new session continue an earlier session, and leave once everything is reported.
    /// `attempts` are the attempts whose ends have not been reported yet.
    pub fn finish_earlier_session(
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
                slot.uploading.push(RunningAttempt::new(id));
            }
        }
    }
}
