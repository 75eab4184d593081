//! Gives a worker that was lost, and is back, the attempts that it still runs.

use super::{Cluster, Outcome, Sweep, SweepState, TrialState};
use crate::effect::Refusal;
use crate::fault::{AttemptEnd, LostCause};
use crate::id::{AttemptId, WallMs};
use crate::placement::Place;

impl Cluster {
    /// Whether nothing has happened to a trial since this attempt was lost with its worker.
    pub fn can_resume(&self, id: AttemptId) -> bool {
        let may_start = |s: &&Sweep| s.state == SweepState::Running && s.parallel_left() > 0;
        let sweep = self.sweep(id.trial.sweep).filter(may_start);
        let Some(trial) = sweep.and_then(|sweep| sweep.live_trial(id.trial.number)) else {
            return false;
        };
        let end = trial.history.last().and_then(|last| last.ended.as_ref());
        trial.state == TrialState::Pending
            && trial.attempt == id.attempt.without_member()
            && matches!(end, Some((_, AttemptEnd::Lost(LostCause::WorkerGone))))
    }

    /// Undoes the loss of an attempt. This is no new start, so its place may be closed.
    pub(super) fn resume_attempt(&mut self, members: &[(AttemptId, Place)], at: WallMs) -> Outcome {
        let (id, first) = members.first().ok_or(Refusal::NoSuchWorker)?;
        if !self.can_resume(*id) {
            return Err(Refusal::wrong_state("changed", "continue the attempt"));
        }
        let places: Vec<Place> = members.iter().map(|(_, place)| place.clone()).collect();
        for place in &places {
            self.check_free(id.trial, place, &places)?;
        }
        let sweep = self.sweep_mut(id.trial.sweep)?;
        let trial = sweep.live_mut(id.trial.number)?;
        trial.slot = Some(first.first());
        trial.reason = None;
        trial.lost = trial.lost.saturating_sub(1);
        if let Some(record) = trial.history.last_mut() {
            record.ended = None;
        }
        sweep.set_state(id.trial.number, TrialState::Running);
        sweep.running_since.get_or_insert(at); // after `Command::StopClock`
        let occupy = |(id, place): &(AttemptId, Place)| self.fleet.occupy(place, *id);
        Ok(members.iter().map(occupy).collect())
    }
}
