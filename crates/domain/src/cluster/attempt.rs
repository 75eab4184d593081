//! Starts and ends attempts. An attempt ends when its worker reports the end, or when its worker is
//! lost.

pub(super) mod event_order;
pub(super) mod events;
pub(super) mod eviction;
pub(super) mod fallback;
pub(super) mod fresh_start;
pub(super) mod group;
pub(super) mod in_place_restart;
pub(super) mod notes;
pub(super) mod places;
pub(super) mod preemption;
pub(super) mod reinstate;
pub(super) mod rejoin;

use bonfire_search::Event;

use super::sweep::SweepState;
use super::trial::{AttemptRecord, StopRequest, Trial, TrialState};
use super::{Cluster, Outcome};
use crate::id::{AttemptId, TrialId, WallMs, WorkerId};
use crate::messages::command::Admission;
use crate::messages::effect::{Effect, Refusal};
use crate::model::checkpoint::Checkpoint;
use crate::model::fault::{AttemptEnd, Blame, Failure, LESS_MEMORY, LostCause, Retry};
use crate::model::place::Place;
use crate::numerics;
use crate::placement::{QUEUE_PER_SLOT, numerics_class};

/// A trial fails if this many allocations (batch jobs that run a worker) in a row are killed while
/// they run the trial, without a new checkpoint. The trial may be the cause, and would otherwise
/// get new allocations forever.
const JOB_ENDS_MAX: u32 = 10;

impl Cluster {
    /// Starts an attempt with one member on each of `places`. If any place is taken, no member
    /// starts.
    pub(super) fn start_attempt(
        &mut self,
        AttemptId { trial: id, attempt }: AttemptId,
        places: &[Place],
        at: WallMs,
    ) -> Outcome {
        let first = places.first().ok_or(Refusal::NoSuchWorker)?.first();
        for place in places {
            self.check_free(id, place, places)?;
            self.check_not_cordoned(place)?;
        }

        self.check_slots_fit(id.sweep, places)?;
        let worker = self.worker(first.worker).ok_or(Refusal::NoSuchWorker)?;

        let spec = self.sweep(id.sweep).map(|sweep| &sweep.spec);
        let numerics = spec
            .map(|spec| numerics_class(&worker.info, spec, first.slot))
            .unwrap_or_default();
        let is_repeatable = spec.is_some_and(|spec| numerics::is_repeatable(spec));
        let worker_names = self.fleet.worker_names(places.iter().map(Place::first));

        let sweep = self.sweep_mut(id.sweep)?;
        let is_sweep_running = sweep.state == SweepState::Running;
        let is_external = sweep.spec.is_external();
        if let (Some(limit), 0) = (sweep.spec.parallel_max(), sweep.parallel_left()) {
            let what = "parallel trials";
            return Err(Refusal::LimitReached { limit, what });
        }

        let trial = sweep.live_mut(id.number)?;
        if !is_sweep_running || is_external || trial.state != TrialState::Pending {
            return Err(Refusal::wrong_state(trial.state.name(), "start"));
        }

        if attempt != trial.next_attempt() {
            return Err(Refusal::Fenced {
                current: trial.attempt,
            });
        }

        let set_aside = self.set_earlier_attempt_aside(id);
        self.prepare_start(id, &numerics, at)?;
        let sweep = self.sweep_mut(id.sweep)?;
        let trial = sweep.live_mut(id.number)?;
        let from_step = trial.start_checkpoint().map_or(0, |c| c.step);
        // An attempt that continues from a checkpoint of another numerics class is not bit-exact
        // any more.
        if let Some(writer) = trial.last_checkpoint().map(|checkpoint| checkpoint.attempt)
            && let Some(record) = trial.record_of(writer)
        {
            trial.exact &= is_repeatable && numerics::is_same(&record.numerics, &numerics);
        }

        trial.slot = Some(first);
        trial.stop_request = None;
        trial.reason = None;
        let last_member = u16::try_from(places.len() - 1).unwrap_or(u16::MAX);
        trial.set_attempt(AttemptRecord {
            attempt: attempt.of_member(last_member),
            worker: worker_names,
            numerics,
            from_step,
            started: at,
            ended: None,
        });

        sweep.set_state(id.number, TrialState::Running);
        sweep.running_since.get_or_insert(at); // restarts the clock after `Command::StopClock`
        sweep.large_outputs.notes.remove(&id.number);

        let id = AttemptId { trial: id, attempt };
        self.record_start(id);
        for place in places {
            self.note_gpus(id, place);
        }

        Ok((0_u16..)
            .zip(places)
            .map(|(member, place)| self.fleet.occupy(place, id.of_member(member)))
            .chain(set_aside)
            .collect())
    }

    /// Checks whether an attempt may start on `place`. `places` are the places of all members.
    pub(super) fn check_free(
        &self,
        id: TrialId,
        place: &Place,
        places: &[Place],
    ) -> Result<(), Refusal> {
        let slot = place.first();
        let worker = self.worker(slot.worker).ok_or(Refusal::NoSuchWorker)?;
        let queue = worker.slots.get(&slot.slot).ok_or(Refusal::NoSuchWorker)?;
        let is_full = queue.len() >= QUEUE_PER_SLOT || worker.admission != Admission::Open;
        if is_full || self.overlaps(worker, id, place, places) {
            return Err(Refusal::SlotTaken);
        }
        Ok(())
    }

    /// Ends an attempt that runs on `worker`. Does nothing if the attempt is no longer the trial's
    /// current attempt.
    pub(super) fn end_attempt(
        &mut self,
        worker: WorkerId,
        AttemptId { trial: id, attempt }: AttemptId,
        end: AttemptEnd,
        at: WallMs,
    ) -> Vec<Effect> {
        let Ok(sweep) = self.sweep_mut(id.sweep) else {
            return vec![];
        };

        let end = sweep.judge_end(id.number, attempt, end);
        let is_start_pinned = matches!(
            &end,
            AttemptEnd::Failed { failure: Failure::DamagedCheckpoint { step }, .. } if sweep.is_pinned(id.number, *step)
        );
        let has_own_length = sweep.own_epochs(id.number).is_some();
        let retry = sweep.spec.retry;
        let sweep_state = sweep.state.clone();
        let last_target = sweep.last_target();
        let rungs = sweep.scheduler.rungs();
        let has_population = sweep.scheduler.kind().population().is_some();
        let is_program = sweep.spec.program.is_some();
        // An excused failure does not count against `retry.attempts` (see `attempt/notes.rs`).
        let is_excused = sweep.is_excused(id.number, attempt);
        let live = sweep.live_trial(id.number);
        let resumable_step = live.map_or(0, |trial| sweep.resumable_step(trial));

        let Ok(trial) = sweep.live_mut(id.number) else {
            return vec![];
        };
        if !trial.is_current(attempt) {
            return vec![];
        }

        let earlier_reason = trial.reason.clone();
        let slot = trial.slot.take();
        if let Some(record) = trial.history.last_mut() {
            record.end(at, end.clone());
        }

        let mut has_crashed = false;
        let mut waits_at_rung = false;
        let mut damaged_checkpoint = None;
        let mut next = match &end {
            AttemptEnd::Reached => {
                // A program that ends by itself is complete, also before its target.
                let is_complete = is_program && trial.epochs() < trial.target_epoch;
                // Trials pause only where they are compared. A user may have chosen another target.
                let can_pause = has_population || rungs.contains(&trial.target_epoch);
                let next = if is_complete || !can_pause || has_own_length {
                    TrialState::Completed
                } else {
                    state_at_target(trial, last_target)
                };
                waits_at_rung = next == TrialState::Paused;
                if is_program && next == TrialState::Completed {
                    trial.reason = None; // it was complete before the order to stop arrived
                }
                next
            }
            // The worker is leaving, and nobody stopped the trial.
            AttemptEnd::Yielded if trial.stop_request.is_none() => TrialState::Pending,
            AttemptEnd::Yielded | AttemptEnd::Stopped => state_after_stop(trial),
            AttemptEnd::Failed { .. } if is_start_pinned => state_after_stop(trial),
            AttemptEnd::Failed { failure, detail } => {
                has_crashed = matches!(failure, Failure::Crashed { .. });
                if let Failure::DamagedCheckpoint { step } = failure {
                    let step = *step;
                    damaged_checkpoint = remove_checkpoint(trial, step);
                    // A fork must not start from scratch: that would be a different trial.
                    let cannot_continue = trial.parent.is_some() && trial.checkpoints.is_empty();
                    let explanation = if cannot_continue {
                        ", and a fork has none before it"
                    } else {
                        ""
                    };
                    let reason =
                        format!("checkpoint at step {step} is damaged{explanation}: {detail}");
                    trial.reason = Some(reason.into());
                    trial.lost += 1;
                    if cannot_continue {
                        TrialState::Failed
                    } else {
                        state_after_failure(trial, trial.lost > retry.lost)
                    }
                } else if failure.fault().retry == Retry::Never && !is_excused {
                    trial.reason = Some(end.to_string().into());
                    TrialState::Failed
                } else {
                    trial.reason = Some(end.to_string().into());
                    let is_excused = is_excused || trial.is_testing_newest_checkpoint();
                    let no_retry_left = if failure.fault().blame == Blame::Infra || is_excused {
                        trial.lost += 1;
                        trial.lost > retry.lost
                    } else {
                        trial.faults += 1;
                        trial.faults >= retry.attempts
                    };
                    state_after_failure(trial, no_retry_left)
                }
            }
            AttemptEnd::Lost(cause @ LostCause::JobEnded) => {
                let losses = trial.losses_without_progress(*cause, resumable_step);
                let gives_up = losses >= JOB_ENDS_MAX;
                let reason = if gives_up {
                    format!(
                        "{JOB_ENDS_MAX} jobs in a row were killed before it got any further, perhaps for lack of memory: see the cluster's records"
                    )
                } else {
                    end.to_string()
                };
                trial.reason = Some(reason.into());
                state_after_failure(trial, gives_up)
            }
            AttemptEnd::Lost(_) => {
                trial.lost += 1;
                trial.reason = Some(end.to_string().into());
                let kills = trial.kills_without_progress(resumable_step);
                // A single SIGKILL may have any cause. Several in a row point to a lack of memory.
                let lacks_memory = kills >= retry.attempts.max(2);
                if lacks_memory {
                    let reason = format!(
                        "killed {kills} times (SIGKILL) without getting any further, probably for lack of memory: {LESS_MEMORY}"
                    );
                    trial.reason = Some(reason.into());
                }
                let no_retry_left = lacks_memory || trial.lost > retry.lost;
                state_after_failure(trial, no_retry_left)
            }
        };

        // A trial that was told to end keeps its reason, even if its worker is lost first. When the
        // sweep's limits are raised later, that reason decides whether the trial continues.
        if end != AttemptEnd::Reached && next.is_terminal() && next != TrialState::Failed {
            trial.reason = earlier_reason;
        }

        self.release_checkpoints(damaged_checkpoint.as_slice());
        let mut effects = Vec::new();
        if let Some(slot) = slot {
            let attempt = AttemptId { trial: id, attempt };
            self.fleet.free_slot(slot.worker, attempt);
            if has_crashed {
                effects.extend(self.fleet.record_crash(worker, id, at));
            }
        }

        if let Ok(sweep) = self.sweep_mut(id.sweep) {
            if waits_at_rung {
                sweep.scheduler.checkpoint_saved(id.number);
            }
            sweep.tell_scheduler_if_time_is_short(at);
            let first = sweep
                .live_trial(id.number)
                .filter(|trial| trial.history.len() == 1);
            let timed = first.and_then(|trial| sweep.timed_event(trial));
            let sweep = id.sweep;
            effects.extend(timed.map(|event| Effect::SamplerEvent { sweep, event }));
        }

        if !next.is_terminal() && next != TrialState::Paused {
            next = match &sweep_state {
                SweepState::Running => next,
                SweepState::Stopping { cancelled, .. } if *cancelled => TrialState::Cancelled,
                SweepState::Stopping { .. } => self.trial_state_after_sweep_limit(id),
                _ => TrialState::Paused,
            };
        }

        let is_open = matches!(sweep_state, SweepState::Running | SweepState::Paused);
        if is_open
            && !waits_at_rung
            && let Ok(sweep) = self.sweep_mut(id.sweep)
            && sweep.returns_to_rung(id.number, next)
        {
            sweep.reset_target(id.number);
            next = TrialState::Paused;
        }

        effects.extend(self.transition(id, next, at));
        if waits_at_rung {
            // In a population, other trials may now fork from this trial's last checkpoint. The
            // previous checkpoint is no longer needed.
            self.retain_checkpoints(id);
        }

        effects
    }

    /// Changes the state of a trial to `next`, and returns the effects that follow.
    pub(super) fn transition(&mut self, id: TrialId, next: TrialState, at: WallMs) -> Vec<Effect> {
        let index = self.applied;
        let Ok(sweep) = self.sweep_mut(id.sweep) else {
            return vec![];
        };

        let is_external = sweep.spec.is_external();
        let Ok(trial) = sweep.live_mut(id.number) else {
            return vec![];
        };

        trial.stop_request = None;
        trial.slot = None;
        let tries = trial.tries();
        if is_external {
            trial.record_end(at, AttemptEnd::Stopped); // if the caller has not recorded another end
        }
        if next.is_terminal() {
            trial.ended = Some(index);
        }

        if is_external {
            sweep.forget_client(id.number);
        }

        sweep.set_state(id.number, next);
        let mut effects = Vec::new();
        match next.ending() {
            Some(ending) => {
                let event = Event::Ended {
                    number: id.number,
                    ending,
                };

                let mut mean = None;
                if let Some((effect, value)) = sweep.report_mean_to_sampler(id.number, next) {
                    effects.push(effect);
                    mean = Some(value);
                }
                if let Some(trial) = sweep.live_trial(id.number)
                    && let Some(event) = sweep.final_event(trial)
                {
                    effects.push(Effect::SamplerEvent {
                        sweep: id.sweep,
                        event,
                    });
                }

                sweep.scheduler.observe(&event);
                effects.push(Effect::SamplerEvent {
                    sweep: id.sweep,
                    event,
                });
                effects.push(Effect::TrialEnded { trial: id });

                if let Some(value) = mean
                    && next == TrialState::Completed
                {
                    effects.extend(self.stop_if_reached(id, value, at));
                }
                effects.extend(self.after_end(id, at));
            }
            None if next == TrialState::Pending => {
                effects.push(Effect::TrialReady { trial: id, tries });
            }
            None => {}
        }

        self.free_overtaken_outputs(id.sweep);
        effects
    }

    /// The state of a trial that a limit of its sweep stops: pruned if the trial has a value,
    /// otherwise cancelled.
    pub(super) fn trial_state_after_sweep_limit(&self, id: TrialId) -> TrialState {
        let value = self.trial(id).and_then(|t| t.value);
        if value.is_some() {
            TrialState::Pruned
        } else {
            TrialState::Cancelled
        }
    }

    /// Deletes the checkpoints that an ended trial no longer needs, and stops the sweep if too many
    /// trials have failed.
    fn after_end(&mut self, id: TrialId, at: WallMs) -> Vec<Effect> {
        self.retain_checkpoints(id);
        let Some(sweep) = self.sweeps.all.get(&id.sweep) else {
            return vec![];
        };

        let failed = sweep.count(TrialState::Failed);
        let unfinished = sweep.count(TrialState::Pending) + sweep.count(TrialState::Running);
        let trial_count = sweep.next;
        let finished = trial_count.saturating_sub(unfinished);
        let limit = sweep.spec.search.as_ref().map(|search| search.limit);
        // `majority` marks the default limit on failures. The trials of a job array (a sweep
        // without an objective) are independent, so only a limit that the user has set stops the
        // array.
        let limit = limit.filter(|limit| !limit.majority || sweep.spec.has_objective());

        if sweep.state == SweepState::Running
            && let Some(reason) = sweep
                .misspelt_objective(id.number)
                .or_else(|| sweep.incomparable_values(id.number))
                .or_else(|| limit?.failed_reason(failed, finished))
        {
            return self.stop_sweep(id.sweep, StopRequest::Limit, true, reason, at);
        }
        vec![]
    }
}

/// The state of a trial that has reached its target epoch: completed, or paused at a rung.
/// `last_target` is the epoch at which training ends.
fn state_at_target(trial: &Trial, last_target: u64) -> TrialState {
    if trial.target_epoch >= last_target {
        TrialState::Completed
    } else if matches!(
        trial.stop_request,
        Some(StopRequest::Cancel | StopRequest::CancelSaved | StopRequest::Limit)
    ) {
        state_after_stop(trial)
    } else {
        TrialState::Paused
    }
}

/// The state of a trial after a failed or lost attempt.
fn state_after_failure(trial: &Trial, no_retry_left: bool) -> TrialState {
    match &trial.stop_request {
        Some(StopRequest::Yield) | None if no_retry_left => TrialState::Failed,
        Some(StopRequest::Yield) | None => TrialState::Pending,
        Some(_) => state_after_stop(trial),
    }
}

/// The state of a trial that was told to stop.
fn state_after_stop(trial: &Trial) -> TrialState {
    match &trial.stop_request {
        Some(StopRequest::Prune { .. }) => TrialState::Pruned,
        Some(StopRequest::Converge { .. }) => TrialState::Completed,
        Some(StopRequest::Limit) if trial.value.is_some() => TrialState::Pruned,
        Some(StopRequest::Yield) => TrialState::Pending,
        Some(StopRequest::Limit | StopRequest::Cancel | StopRequest::CancelSaved) | None => {
            TrialState::Cancelled
        }
    }
}

/// Removes the checkpoint at `step` from a trial and returns it.
pub(super) fn remove_checkpoint(trial: &mut Trial, step: u64) -> Option<Checkpoint> {
    let position = trial.checkpoints.iter().position(|c| c.step == step)?;
    Some(trial.checkpoints.remove(position))
}
