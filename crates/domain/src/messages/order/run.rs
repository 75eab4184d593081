//! How far the attempts on a worker have come. The leader needs that to choose between two copies
//! of a trial.

use serde::{Deserialize, Serialize};

use crate::id::AttemptId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptRun {
    pub id: AttemptId,
    pub state: RunState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunState {
    /// `ran_ms` leaves out time in the queue, downloads, and time in which the machine slept.
    Running { ran_ms: u64 },
    /// The attempt has reached its target. Its results may still be on their way.
    Succeeded,
    /// The attempt has failed, or was told to stop.
    Ending,
}

impl RunState {
    /// The state of an attempt, of which two members have these states.
    pub fn with_member(self, other: RunState) -> RunState {
        use RunState::{Ending, Running, Succeeded};
        match (self, other) {
            (Ending, _) | (_, Ending) => Ending,
            (Succeeded, state) | (state, Succeeded) => state,
            (Running { ran_ms: one }, Running { ran_ms: other }) => Running {
                ran_ms: one.min(other),
            },
        }
    }
}
