//! When a lost worker returns, gives back the attempts that the worker still runs.

use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Outcome, StopRequest, Sweep, SweepState, TrialState};
use crate::id::{AttemptId, Digest, WallMs, WorkerId};
use crate::messages::effect::Refusal;
use crate::model::fault::{AttemptEnd, LostCause};
use crate::model::place::Place;

/// An attempt that ran entirely on one worker, which was then lost.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StrandedAttempt {
    pub id: AttemptId,
    pub members: Vec<(AttemptId, Place)>,
    /// See [`Cluster::fixed_settings`].
    settings: Digest,
}

impl Cluster {
    /// Describes an attempt before its lost worker is removed. Returns `None` if the attempt could
    /// not be given back to that worker.
    pub(crate) fn stranded_attempt(
        &self,
        id: AttemptId,
        worker: WorkerId,
    ) -> Option<StrandedAttempt> {
        let trial = self.current(id)?;
        let ids = self.fleet.members(id).into_iter().map(|(id, _)| id);
        let members: Vec<(AttemptId, Place)> = ids.zip(self.places_of(id)).collect();
        let is_on_one_worker = members.iter().all(|(_, place)| place.worker == worker);
        // A pause or a drain (`Yield`) only asks for the slot, so the attempt may go on after it.
        let may_continue = !trial.is_ending();
        // A member that ended earlier may already have recorded how the attempt ends.
        let is_undecided = may_continue && trial.history.last()?.ended.is_none();
        let settings = self.fixed_settings(id)?;
        (is_on_one_worker && is_undecided).then_some(StrandedAttempt {
            id,
            members,
            settings,
        })
    }

    pub(crate) fn can_resume_stranded(&self, stranded: &StrandedAttempt) -> bool {
        self.can_resume(stranded.id) && self.has_settings_of(stranded)
    }

    pub(crate) fn can_reinstate_stranded(&self, stranded: &StrandedAttempt) -> bool {
        self.can_reinstate(stranded.id) && self.has_settings_of(stranded)
    }

    fn has_settings_of(&self, stranded: &StrandedAttempt) -> bool {
        self.fixed_settings(stranded.id) == Some(stranded.settings)
    }

    /// A fingerprint of the settings that a user may change only while the trial is not running.
    /// The fingerprint is stored, so the list of settings must never change.
    fn fixed_settings(&self, id: AttemptId) -> Option<Digest> {
        let spec = &self.sweep(id.trial.sweep)?.spec;
        let parts = (
            self.trial(id.trial)?.target_epoch,
            spec.resources.workers,
            spec.resources.workers_min,
            spec.resources.gpu,
            spec.resources.memory,
            &spec.train.device,
            spec.train.virtual_shards,
        );
        Some(Digest::of(&postcard::to_vec(&parts).ok()?))
    }

    /// Whether nothing has happened to a trial since this attempt was lost with its worker.
    pub fn can_resume(&self, id: AttemptId) -> bool {
        let is_open = |s: &&Sweep| matches!(s.state, SweepState::Running | SweepState::Paused);
        let sweep = self.sweep(id.trial.sweep).filter(is_open);
        let Some(trial) = sweep.and_then(|sweep| sweep.live_trial(id.trial.number)) else {
            return false;
        };

        matches!(trial.state, TrialState::Pending | TrialState::Paused)
            && trial.attempt == id.attempt.without_member()
            && trial.last_end() == Some(&AttemptEnd::Lost(LostCause::WorkerGone))
    }

    /// Undoes the loss of an attempt. A cordon only prevents new starts, so it does not prevent
    /// this. If the trial may not run now, the attempt is told to save and end.
    pub(in crate::cluster) fn resume_attempt(
        &mut self,
        members: &[(AttemptId, Place)],
        at: WallMs,
    ) -> Outcome {
        let (id, _) = members.first().ok_or(Refusal::NoSuchWorker)?;
        if !self.can_resume(*id) {
            return Err(Refusal::wrong_state("changed", "continue the attempt"));
        }

        self.check_places_are_free(members)?;
        self.give_back(members, at)
    }

    pub(super) fn check_places_are_free(
        &self,
        members: &[(AttemptId, Place)],
    ) -> Result<(), Refusal> {
        let places: Vec<Place> = members.iter().map(|(_, place)| place.clone()).collect();
        members
            .iter()
            .try_for_each(|(id, place)| self.check_free(id.trial, place, &places))
    }

    /// Lets the last attempt of a waiting trial run again, on the places that it had.
    pub(super) fn give_back(&mut self, members: &[(AttemptId, Place)], at: WallMs) -> Outcome {
        let (id, first) = members.first().ok_or(Refusal::NoSuchWorker)?;
        let sweep = self.sweep_mut(id.trial.sweep)?;
        let may_run = sweep.state == SweepState::Running && sweep.parallel_left() > 0;
        let trial = sweep.live_mut(id.trial.number)?;
        trial.slot = Some(first.first());
        trial.reason = None;
        trial.lost = trial.lost.saturating_sub(1);
        if let Some(record) = trial.history.last_mut() {
            record.ended = None;
        }

        // A trial that was lost in a paused sweep is paused, and only a pending trial may become
        // running.
        sweep.set_state(id.trial.number, TrialState::Pending);
        sweep.set_state(id.trial.number, TrialState::Running);
        let stop = if may_run {
            sweep.running_since.get_or_insert(at); // restarts the clock after `Command::StopClock`
            None
        } else {
            sweep.stop_attempt(id.trial.number, StopRequest::Yield)
        };

        let occupy = |(id, place): &(AttemptId, Place)| self.fleet.occupy(place, *id);
        Ok(members.iter().map(occupy).chain(stop).collect())
    }
}
