//! Converts what a worker says about how far its attempts have come.

use bonfire_domain::messages::order::{AttemptRun, RunState};

use super::{WireError, attempt_id};
use crate::pb;
use crate::pb::attempt_run::State;

impl From<AttemptRun> for pb::AttemptRun {
    fn from(run: AttemptRun) -> pb::AttemptRun {
        let (state, ran_ms) = match run.state {
            RunState::Running { ran_ms } => (State::Running, ran_ms),
            RunState::Succeeded => (State::Succeeded, 0),
            RunState::Ending => (State::Ending, 0),
        };
        pb::AttemptRun {
            attempt: Some(run.id.into()),
            state: state.into(),
            ran_ms,
        }
    }
}

impl TryFrom<pb::AttemptRun> for AttemptRun {
    type Error = WireError;
    fn try_from(m: pb::AttemptRun) -> Result<AttemptRun, WireError> {
        let state = match m.state() {
            State::Running => RunState::Running { ran_ms: m.ran_ms },
            State::Succeeded => RunState::Succeeded,
            State::Ending => RunState::Ending,
        };
        let id = attempt_id("status.runs.attempt", m.attempt)?;
        Ok(AttemptRun { id, state })
    }
}
