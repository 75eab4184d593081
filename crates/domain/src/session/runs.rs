//! Measures how long the attempts of a worker have run.

use super::{RunningAttempt, Session};
use crate::id::Now;
use crate::messages::order::{AttemptRun, RunState, WorkerEvent};
use crate::model::fault::AttemptEnd;

/// A session gets several inputs each second. After a longer gap than this, the machine has slept.
/// A monotonic clock cannot tell: it goes on while a virtual machine is paused, or a process is
/// stopped.
const GAP_MS_MAX: u64 = 5_000;

/// A clock that stands still while the machine sleeps.
#[derive(Clone, Debug, Default)]
pub(super) struct AwakeClock {
    last_input: Now,
    pub ms: u64,
}

impl AwakeClock {
    pub fn advance(&mut self, now: Now) {
        let gap_ms = now.since(self.last_input);
        if gap_ms <= GAP_MS_MAX {
            self.ms += gap_ms;
        }
        self.last_input = now;
    }
}

impl Session {
    /// The attempts that are running or queued, and the attempts whose end is not yet acknowledged.
    pub(super) fn runs(&self) -> Vec<AttemptRun> {
        let mut runs = Vec::new();
        for slot in &self.slots {
            for attempt in slot.uploading.iter().chain(&slot.running) {
                let id = attempt.id;
                let state = self.state_of(attempt);
                runs.push(AttemptRun { id, state });
            }
            runs.extend(slot.queue.iter().map(|order| AttemptRun {
                id: order.id,
                state: RunState::Running { ran_ms: 0 },
            }));
        }

        for event in self.outbox.non_evaluations() {
            if let WorkerEvent::Ended { id, end } = event {
                let state = state_after(end);
                runs.push(AttemptRun { id: *id, state });
            }
        }
        runs
    }

    fn state_of(&self, attempt: &RunningAttempt) -> RunState {
        match &attempt.end {
            Some(end) => state_after(end),
            None if attempt.stopping.is_some() => RunState::Ending,
            None => RunState::Running {
                ran_ms: attempt.began_ms.map_or(0, |began| self.awake.ms - began),
            },
        }
    }
}

fn state_after(end: &AttemptEnd) -> RunState {
    if *end == AttemptEnd::Reached {
        RunState::Succeeded
    } else {
        RunState::Ending
    }
}
