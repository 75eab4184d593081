//! User commands for sweeps and trials: pause, resume, cancel, stop, delete and fork. This module
//! also ends sweeps.

use bonfire_search::{Assignment, Ending, Event};

use super::{Sweep, SweepState};
use crate::cluster::trial::{StopRequest, Trial, TrialState};
use crate::cluster::{Cluster, Outcome};
use crate::id::{AttemptId, Digest, SlotId, SweepId, TrialId, WallMs};
use crate::messages::command::{SweepAction, SweepEnding, TrialAction};
use crate::messages::effect::{Effect, Refusal};
use crate::model::reason::Reason;

impl Cluster {
    pub(in crate::cluster) fn control_sweep(
        &mut self,
        id: SweepId,
        action: SweepAction,
        at: WallMs,
    ) -> Outcome {
        let sweep = self.sweep_mut(id)?;
        let refuse =
            |action: &str, state: &SweepState| Err(Refusal::wrong_state(state.name(), action));
        let is_set_aside = action == SweepAction::SetAside;

        match (action, &sweep.state) {
            (SweepAction::Pause | SweepAction::SetAside, SweepState::Running) => {
                let reason = if is_set_aside {
                    "set aside for another sweep"
                } else {
                    "paused by a user"
                };
                sweep.state = SweepState::Paused;
                sweep.ran_ms = sweep.running_ms(at);
                sweep.running_since = None;
                sweep.reason = Some(reason.to_owned());
                Ok(self.stop_attempts(id, &StopRequest::Yield))
            }
            (SweepAction::Pause | SweepAction::SetAside, SweepState::Paused) => Ok(vec![]),
            (SweepAction::Resume, SweepState::Paused) => {
                sweep.state = SweepState::Running;
                sweep.running_since = Some(at);
                sweep.reason = None;
                Ok(self.resume_trials(id, at))
            }
            (SweepAction::Resume, SweepState::Running) => Ok(vec![]),
            (SweepAction::Cancel { save }, state) if !state.is_terminal() => {
                let reason = "cancelled by a user".to_owned();
                let stop_request = if save {
                    StopRequest::CancelSaved
                } else {
                    StopRequest::Cancel
                };
                Ok(self.stop_sweep(id, stop_request, false, reason, at))
            }
            (SweepAction::Stop { reason }, SweepState::Running | SweepState::Paused) => {
                Ok(self.stop_sweep(id, StopRequest::Limit, false, reason, at))
            }
            (SweepAction::Delete, state) if state.is_terminal() => {
                self.check_not_needed(id, |_| true)?;
                Ok(self.delete_sweep(id))
            }
            (SweepAction::Extend { limits }, _) => self.extend(id, limits, at),
            (SweepAction::Retry { spec }, _) => self.retry(id, spec.as_deref(), at),
            (SweepAction::Pause | SweepAction::SetAside, state) => refuse("pause", state),
            (SweepAction::Resume, state) => refuse("resume", state),
            (SweepAction::Cancel { .. }, state) => refuse("cancel", state),
            (SweepAction::Stop { .. }, state) => refuse("stop", state),
            (SweepAction::Delete, state) => refuse("delete", state),
        }
    }

    /// Stops a sweep: no trial starts, and running trials are told to stop. The sweep ends when its
    /// last running trial ends.
    ///
    /// - `stop_request`: what running trials are told. The sweep is cancelled unless this is
    ///   [`StopRequest::Limit`].
    /// - `failed`: whether the sweep stops because too many trials have failed.
    pub(in crate::cluster) fn stop_sweep(
        &mut self,
        id: SweepId,
        stop_request: StopRequest,
        failed: bool,
        reason: String,
        at: WallMs,
    ) -> Vec<Effect> {
        let cancelled = stop_request != StopRequest::Limit;
        let Ok(sweep) = self.sweep_mut(id) else {
            return vec![];
        };

        sweep.state = SweepState::Stopping {
            cancelled,
            failed,
            reason: reason.clone(),
        };
        sweep.reason = Some(reason);

        // External clients need no message: they learn of the stop from the response to their next
        // report.
        let is_external = sweep.spec.is_external();
        let ends_now = |state| match state {
            TrialState::Pending | TrialState::Paused => true,
            TrialState::Running => is_external,
            _ => false,
        };
        let ended: Vec<u32> = sweep
            .live()
            .filter(|t| ends_now(t.state))
            .map(|t| t.number)
            .collect();

        let mut effects = Vec::new();
        for number in ended {
            let trial = TrialId { sweep: id, number };
            let next = if cancelled {
                TrialState::Cancelled
            } else {
                self.trial_state_after_sweep_limit(trial)
            };
            effects.extend(self.transition(trial, next, at));
        }

        effects.extend(self.stop_attempts(id, &stop_request));
        effects
    }

    /// Tells all running attempts of a sweep to stop.
    fn stop_attempts(&mut self, id: SweepId, stop_request: &StopRequest) -> Vec<Effect> {
        let Ok(sweep) = self.sweep_mut(id) else {
            return vec![];
        };
        sweep
            .running
            .clone()
            .into_iter()
            .filter_map(|number| sweep.stop_attempt(number, stop_request.clone()))
            .collect()
    }

    /// Tells an attempt to save a checkpoint and free its slot.
    pub(in crate::cluster) fn yield_slot(&mut self, id: TrialId, slot: SlotId) -> Vec<Effect> {
        let Ok(trial) = self.sweep_mut(id.sweep).and_then(|s| s.live_mut(id.number)) else {
            return vec![];
        };
        if trial.stop_request.is_some() {
            return vec![];
        }
        trial.stop_request = Some(StopRequest::Yield);
        let id = AttemptId {
            trial: id,
            attempt: trial.attempt,
        };
        vec![Effect::Stop {
            slot,
            id,
            save: true,
        }]
    }

    /// Lets the trials of a resumed sweep start again. Trials that are paused at a rung keep
    /// waiting for their promotion.
    fn resume_trials(&mut self, id: SweepId, at: WallMs) -> Vec<Effect> {
        let Ok(sweep) = self.sweep_mut(id) else {
            return vec![];
        };

        let paused: Vec<u32> = sweep
            .live()
            .filter(|t| {
                let waits_at_rung = t.epochs() >= t.target_epoch && t.ended_at_target();
                t.state == TrialState::Paused
                    && !waits_at_rung
                    && !sweep.speculative_trials.contains(&t.number)
            })
            .map(|t| t.number)
            .collect();

        let mut effects = Vec::new();
        for number in paused {
            let trial = TrialId { sweep: id, number };
            effects.extend(self.transition(trial, TrialState::Pending, at));
        }
        effects
    }

    pub(in crate::cluster) fn delete_sweep(&mut self, id: SweepId) -> Vec<Effect> {
        let Some(sweep) = self.sweeps.remove(id, self.applied) else {
            return vec![];
        };

        self.unlink_step(&sweep);
        for trial in sweep.trials() {
            self.release_checkpoints(&trial.checkpoints);
        }
        for checkpoints in sweep.earlier_checkpoints.values() {
            self.release_checkpoints(checkpoints);
        }

        self.library.remove_artifacts(id);
        self.library.blobs.release(&sweep.outputs.digests());
        self.library.blobs.release(&sweep.spec.blobs());
        vec![Effect::SweepDeleted { sweep: id }]
    }

    /// The action to propose when a user asks for `action`.
    ///
    /// [`TrialAction::Resume`] trains only to the next rung, and existing logs rely on that. But
    /// schedulers never promote a trial that has once ended, so it would stay there. So a trial
    /// that ended between two rungs gets [`TrialAction::TrainTo`], and trains to the end.
    pub fn action_on_trial(&self, id: TrialId, action: TrialAction) -> TrialAction {
        let (Some(sweep), Some(trial)) = (self.sweep(id.sweep), self.trial(id)) else {
            return action;
        };
        let has_ended = trial.state.is_terminal() && trial.state != TrialState::Completed;
        let target = trial.target_epoch;
        let has_rungs = sweep.own_epochs(id.number).is_none();
        let is_between_rungs = has_rungs && trial.epochs() < target && target < sweep.last_target();
        match action {
            TrialAction::Resume if has_ended && is_between_rungs && !sweep.spec.is_external() => {
                let epochs = sweep.spec.train.epochs;
                TrialAction::TrainTo { epochs }
            }
            action => action,
        }
    }

    pub(in crate::cluster) fn control_trial(
        &mut self,
        id: TrialId,
        action: TrialAction,
        at: WallMs,
    ) -> Outcome {
        let sweep = self.sweep_mut(id.sweep)?;
        if action == TrialAction::Resume {
            sweep.check_checkpoints_not_dropped(id.number)?;
        }

        if action == TrialAction::Resume && sweep.is_paused_in_place(id.number) {
            sweep.allow_restart(id.number);
            return Ok(self.transition(id, TrialState::Pending, at));
        }

        let own_epochs = sweep.own_epochs(id.number);
        let budget = own_epochs.map_or(sweep.spec.budget(), u64::from);
        let is_external = sweep.spec.is_external();
        let is_mean = sweep.spec.is_mean_over_instances();
        let has_population = sweep.scheduler.kind().population().is_some();
        let is_paused = sweep.live_mut(id.number)?.state == TrialState::Paused;
        if action == TrialAction::Resume && is_paused {
            sweep.speculative_trials.remove(&id.number); // the trial stops awaiting promotion
        }

        let trial = sweep.live_mut(id.number)?;
        match (action, trial.state) {
            (TrialAction::TrainTo { epochs }, _) => self.train_to(id, epochs, at),
            (TrialAction::Stop, TrialState::Running) if !is_external => {
                trial.reason = Some("stopped by a user".into());
                let stop = sweep.stop_attempt(id.number, StopRequest::CancelSaved);
                Ok(stop.into_iter().collect())
            }
            (TrialAction::Stop, TrialState::Pending | TrialState::Paused | TrialState::Running) => {
                trial.reason = Some("stopped by a user".into());
                Ok(self.transition(id, TrialState::Cancelled, at))
            }
            // The sampler has already used the mean of this trial, and resuming would change that
            // mean.
            (TrialAction::Resume, state @ TrialState::Pruned) if is_mean => {
                let action = "resume a trial whose mean value the search has already used";
                Err(Refusal::wrong_state(state.name(), action))
            }
            (
                TrialAction::Resume,
                TrialState::Failed
                | TrialState::Cancelled
                | TrialState::Pruned
                | TrialState::Paused,
            ) => {
                trial.reset_end();
                let reached_target = trial.epochs() >= trial.target_epoch;
                // A trial that waits at a rung, or has left its population, trains to the end.
                let left_population = has_population && !is_paused;
                if reached_target || left_population {
                    trial.target_epoch = budget;
                }
                if left_population || (reached_target && is_paused) {
                    // The scheduler no longer makes decisions about this trial.
                    let number = id.number;
                    let ending = Ending::Cancelled;
                    sweep.scheduler.observe(&Event::Ended { number, ending });
                }
                sweep.allow_restart(id.number);
                sweep.reopen("reopened for a resumed trial", at);
                Ok(self.transition(id, TrialState::Pending, at))
            }
            (TrialAction::Stop, state) => Err(Refusal::wrong_state(state.name(), "stop")),
            (TrialAction::Resume, state) => Err(Refusal::wrong_state(state.name(), "resume")),
        }
    }

    /// Adds a user's fork to a sweep. `create` adds the trial with the parameters, and returns the
    /// blobs of its checkpoint.
    pub(in crate::cluster) fn fork(
        &mut self,
        request: u64,
        id: SweepId,
        parameters: Assignment,
        at: WallMs,
        create: impl FnOnce(&mut Sweep, Assignment) -> Result<Vec<Digest>, Refusal>,
    ) -> Outcome {
        let sweep = self.sweep_mut(id)?;
        if let Some(number) = sweep.requests.get(&request) {
            let trial = sweep.id_of(*number);
            return Ok(vec![Effect::TrialCreated { trial }]);
        }

        let number = sweep.next;
        let event = Event::Created {
            number,
            parameters: parameters.clone(),
        };
        let digests = create(sweep, parameters)?;
        sweep.requests.insert(request, number);

        // The fork trains to the end. The scheduler does not compare ended trials at rungs, so it
        // is told that the fork has ended.
        let ending = Ending::Cancelled;
        sweep.scheduler.observe(&Event::Ended { number, ending });

        sweep.reopen("reopened for a forked trial", at);
        let trial = sweep.id_of(number);
        self.library.blobs.add_references(&digests);
        Ok(vec![
            // A sampler that is rebuilt from the state gets this same event.
            Effect::SamplerEvent { sweep: id, event },
            Effect::TrialCreated { trial },
        ])
    }

    /// Ends a sweep in which nothing runs. Trials that wait at a rung are pruned.
    pub(in crate::cluster) fn finish(
        &mut self,
        id: SweepId,
        ending: SweepEnding,
        reason: String,
        at: WallMs,
    ) -> Outcome {
        let sweep = self.sweep_mut(id)?;
        let unfinished = sweep.unfinished_count();
        if sweep.state.is_terminal() || sweep.state == SweepState::Paused || unfinished > 0 {
            return Err(Refusal::wrong_state(sweep.state.name(), "finish"));
        }
        if sweep.has_work_from_edit() {
            return Err(Refusal::SpecChanged);
        }

        let waiting: Vec<u32> = sweep
            .live()
            .filter(|t| t.state == TrialState::Paused)
            .map(|t| t.number)
            .collect();
        let mut effects = Vec::new();

        for number in waiting {
            let trial = TrialId { sweep: id, number };
            let sweep = self.sweep_mut(id)?;
            if sweep.speculative_trials.contains(&number) {
                sweep.live_mut(number)?.reason = Some(Reason::NeverPromoted);
            }
            effects.extend(self.transition(trial, TrialState::Pruned, at));
        }

        let sweep = self.sweep_mut(id)?;
        sweep.ran_ms = sweep.running_ms(at);
        sweep.running_since = None;
        sweep.ended = Some(at);
        sweep.reason = Some(reason);
        sweep.state = match ending {
            SweepEnding::Completed => SweepState::Completed,
            SweepEnding::Cancelled => SweepState::Cancelled,
            SweepEnding::Failed => SweepState::Failed,
        };
        self.free_overtaken_outputs(id);
        effects.push(Effect::SweepEnded { sweep: id });
        Ok(effects)
    }
}

impl Sweep {
    /// Tells the running attempt of a trial to stop. External trials have no attempt to stop.
    pub(in crate::cluster) fn stop_attempt(
        &mut self,
        number: u32,
        request: StopRequest,
    ) -> Option<Effect> {
        let trial = self.id_of(number);
        let live = self.live_mut(number).ok()?;
        let slot = live.slot?;
        let attempt = live.attempt;
        let id = AttemptId { trial, attempt };
        live.request_stop(request);
        let save = self.saves_at_stop(self.live_trial(number)?)?;
        Some(Effect::Stop { slot, id, save })
    }

    /// Whether a trial may save a checkpoint before it stops; `None` if the trial was not told to
    /// stop.
    ///
    /// Many scripts save only after they report. So if the best trial so far runs a user's program,
    /// it may always save, unless a user cancelled it. A built-in model needs no such exception: it
    /// saves its best evaluation before it checks for orders.
    pub(crate) fn saves_at_stop(&self, trial: &Trial) -> Option<bool> {
        let request = trial.stop_request.as_ref()?;
        let may_win = || {
            matches!(request, StopRequest::Limit | StopRequest::Prune { .. })
                && self.spec.program.is_some()
                && self.best_of_search().map(|(_, best)| best) == Some(trial.number)
        };
        Some(request.saves() || may_win())
    }

    /// Reopens a sweep that has ended or is stopping, for a resumed or new trial. The sampler
    /// creates no more trials.
    pub(in crate::cluster) fn reopen(&mut self, reason: &str, at: WallMs) {
        if matches!(self.state, SweepState::Running | SweepState::Paused) {
            return;
        }
        self.ran_ms = self.running_ms(at);
        self.state = SweepState::Running;
        self.reason = Some(reason.to_owned());
        self.exhausted = Some(Reason::Reopened);
        self.running_since = Some(at);
        self.ended = None;
    }
}
