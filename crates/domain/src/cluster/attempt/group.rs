//! Attempts that run on several workers: their members, and what happens when a member ends.
//!
//! No list of members is stored: each slot that has the attempt stands for one member. The member
//! with the lowest number reports the results. An attempt is *elastic* if members can join and
//! leave while it trains.

use crate::cluster::sweep::{Sweep, SweepState};
use crate::cluster::trial::{StopRequest, Trial};
use crate::cluster::{Cluster, Fleet, Outcome};
use crate::id::{AttemptId, SlotId, TrialId, WallMs, WorkerId};
use crate::messages::effect::{Effect, Refusal};
use crate::model::fault::{AttemptEnd, Failure, Retry};

/// Maximum number of members of an attempt, including members that have left.
pub const MEMBERS_MAX: u16 = 4_096;

impl Fleet {
    /// The members of an attempt and their slots, in ascending order.
    pub fn members(&self, id: AttemptId) -> Vec<(AttemptId, SlotId)> {
        let mut members = Vec::new();
        for (worker, state) in &self.workers {
            for (slot, member) in state.attempts() {
                if member.without_member() == id.without_member() {
                    let worker = *worker;
                    members.push((member, SlotId { worker, slot }));
                }
            }
        }
        members.sort_unstable();
        members
    }

    /// Names the workers with these slots, for example `w1 and 2 more`.
    pub(in crate::cluster) fn worker_names(&self, slots: impl Iterator<Item = SlotId>) -> String {
        let mut workers: Vec<WorkerId> = slots.map(|slot| slot.worker).collect();
        let first = workers.first().and_then(|first| self.workers.get(first));
        let name = first.map_or("", |worker| worker.info.name.as_str());
        workers.sort_unstable();
        workers.dedup();
        match workers.len() {
            0 | 1 => name.to_owned(),
            count => format!("{name} and {} more", count - 1),
        }
    }
}

impl Cluster {
    fn is_group(&self, trial: TrialId) -> bool {
        let sweep = self.sweeps.all.get(&trial.sweep);
        sweep.is_some_and(|sweep| sweep.spec.resources.workers > 1)
    }

    /// Whether an elastic attempt is already finished, so that its remaining members have no work.
    /// Without this check, a member that joined too late would train again, alone, from the
    /// checkpoint that it started with.
    pub(crate) fn has_only_idle_members(&self, id: AttemptId) -> bool {
        self.sweep(id.trial.sweep).is_some_and(is_elastic_model)
            && self.current(id).is_some_and(Trial::ended_at_target)
    }

    /// Adds a worker to an attempt that can use more workers.
    pub(in crate::cluster) fn join_attempt(&mut self, id: AttemptId, slot: SlotId) -> Outcome {
        let members = self.fleet.members(id);
        let slots = members.iter().map(|(_, slot)| *slot).chain([slot]);
        let workers = self.fleet.worker_names(slots);
        let place = self.adjacent_place(id.trial, slot);
        self.check_free(id.trial, &place, &[])?;
        self.check_not_cordoned(&place)?;

        let sweep = self.sweep_mut(id.trial.sweep)?;
        let workers_max = sweep.spec.resources.workers;
        let is_running = sweep.state == SweepState::Running;
        let trial = sweep.live_mut(id.trial.number)?;
        if !trial.is_current(id.attempt) || trial.stop_request.is_some() || !is_running {
            return Err(Refusal::Fenced {
                current: trial.attempt,
            });
        }

        let record = trial.history.last_mut().ok_or(Refusal::NoSuchTrial)?;
        let number = record.attempt.member() + 1;
        if members.len() >= usize::from(workers_max) || number >= MEMBERS_MAX {
            return Err(Refusal::LimitReached {
                limit: workers_max.into(),
                what: "workers of an attempt",
            });
        }

        record.attempt = record.attempt.of_member(number);
        record.worker = workers;
        self.note_gpus(id, &place);
        Ok(vec![self.fleet.occupy(&place, id.of_member(number))])
    }

    /// Whether an attempt can continue with `remaining` members after one member has ended with
    /// `end`. Only a built-in model can, and only if enough members are left.
    pub(crate) fn can_continue_with(
        &self,
        remaining: usize,
        id: TrialId,
        end: &AttemptEnd,
    ) -> bool {
        let Some(sweep) = self.sweeps.all.get(&id.sweep) else {
            return false;
        };
        let is_built_in = sweep.spec.program.is_none() && sweep.spec.data.is_some();
        let should_run = sweep
            .live_trial(id.number)
            .is_some_and(|t| t.stop_request.is_none());
        // A failure that is retried with backoff may be local. Any other would hit all members.
        let concerns_one_member = match end {
            AttemptEnd::Reached => false,
            AttemptEnd::Failed { failure, .. } => failure.fault().retry == Retry::Backoff,
            _ => true,
        };
        let members_min = usize::from(sweep.spec.resources.min_workers());
        is_built_in && should_run && concerns_one_member && remaining >= members_min
    }

    /// Records that an attempt counts as yielded, however its first member ends. The first member
    /// may exit with 0 before its own stop order arrives, merely because another member has saved
    /// and left.
    pub(in crate::cluster) fn interrupt(&mut self, id: AttemptId, at: WallMs) -> Outcome {
        let is_unfinished = self.current(id).is_some_and(|trial| {
            !trial.is_ending() && trial.epochs() < trial.target_epoch && !trial.is_failing()
        });
        if is_unfinished {
            let trial = self.sweep_mut(id.trial.sweep)?.live_mut(id.trial.number)?;
            if let Some(record) = trial.history.last_mut() {
                record.end(at, AttemptEnd::Yielded);
            }
        }
        Ok(vec![])
    }

    /// Records that an attempt has failed, but keeps the attempt current, because other members may
    /// still be uploading their files. Only the first failure counts, because it has probably
    /// caused the later failures.
    pub(in crate::cluster) fn fail_member(
        &mut self,
        id: AttemptId,
        end: AttemptEnd,
        at: WallMs,
    ) -> Outcome {
        if self.current(id).is_some_and(|trial| !trial.is_failing()) {
            let trial = self.sweep_mut(id.trial.sweep)?.live_mut(id.trial.number)?;
            if let Some(record) = trial.history.last_mut() {
                record.end(at, end);
            }
        }
        Ok(vec![])
    }

    /// Handles the end of one member. The attempt ends with its last member. If a member fails, the
    /// other members are stopped.
    pub(in crate::cluster) fn end_member(
        &mut self,
        worker: WorkerId,
        id: AttemptId,
        end: AttemptEnd,
        at: WallMs,
    ) -> Vec<Effect> {
        if self.is_overruled(id) {
            self.fleet.free_slot(worker, id);
            return vec![];
        }
        if !self.is_group(id.trial) {
            return self.end_attempt(worker, id, end, at);
        }

        let Some(slot) = self.fleet.free_slot(worker, id) else {
            return vec![];
        };

        let members = self.fleet.members(id);
        let workers = self
            .fleet
            .worker_names(members.iter().map(|(_, slot)| *slot));
        let has_other_members = !members.is_empty();
        let continues = self.can_continue_with(members.len(), id.trial, &end);

        let Ok(sweep) = self.sweep_mut(id.trial.sweep) else {
            return vec![];
        };

        let last_target = sweep.last_target();
        let is_elastic = is_elastic_model(sweep);
        let Ok(trial) = sweep.live_mut(id.trial.number) else {
            return vec![];
        };
        if !trial.is_current(id.attempt) {
            return vec![];
        }

        let attempt = id.without_member();
        if continues {
            trial.slot = members.first().map(|(_, slot)| *slot);
            if let Some(record) = trial.history.last_mut() {
                record.worker = workers;
            }
            let mut effects = vec![Effect::MembersChanged { id: attempt }];
            if let AttemptEnd::Failed {
                failure: Failure::Crashed { .. },
                ..
            } = end
            {
                effects.extend(self.fleet.record_crash(worker, id.trial, at));
            }
            return effects;
        }

        let stop = |save| Effect::Stop {
            slot,
            id: attempt,
            save,
        };

        // See `fail_member`. The last member ends the attempt with the recorded failure, below.
        let is_failing = trial.is_failing();
        if is_failing && has_other_members {
            return vec![stop(false)];
        }

        let has_failed = matches!(end, AttemptEnd::Failed { .. } | AttemptEnd::Lost(_));
        if has_failed && !is_failing {
            let mut effects = self.end_attempt(worker, id, end, at);
            if has_other_members {
                effects.push(stop(false));
            }
            return effects;
        }

        let record = trial.history.last_mut();
        if !has_other_members {
            // The end of the first member, if it is recorded, decides how the attempt ended.
            let first_end = record.and_then(|record| record.ended.take());
            let end = match first_end {
                Some((_, end)) => end,
                // The member that reports results was lost after the last step, and this member was
                // only its helper.
                None if is_elastic && end == AttemptEnd::Reached && id.attempt.member() > 0 => {
                    if is_saved_at_target(trial) {
                        end
                    } else {
                        AttemptEnd::Yielded
                    }
                }
                None => end,
            };
            return self.end_attempt(worker, id, end, at);
        }

        if is_elastic && end == AttemptEnd::Reached {
            // The member with the lowest number reports the results.
            let is_reporter = members.iter().all(|(other, _)| *other > id);
            if is_reporter && (id.attempt.member() == 0 || is_saved_at_target(trial)) {
                trial.record_end(at, end);
                return vec![stop(false)];
            }
            return vec![Effect::LastStepTaken { id: attempt }];
        }

        // Only the first member reports values, so only the end of that member decides whether the
        // trial pauses at a rung.
        let mut pauses = false;
        if id.attempt.member() == 0 {
            pauses = end == AttemptEnd::Reached && trial.epochs() >= trial.target_epoch;
            pauses &= trial.target_epoch < last_target;
            trial.record_end(at, end.clone()); // unless the attempt was interrupted
        }

        // The worker is leaving: the other members save a checkpoint and wait for another worker.
        let leaves = end != AttemptEnd::Reached && trial.stop_request.is_none();
        if leaves {
            trial.stop_request = Some(StopRequest::Yield);
        }

        if pauses || leaves {
            vec![stop(leaves)]
        } else {
            vec![]
        }
    }

    /// Replaces each stop order for an attempt on several workers with one stop order per member.
    pub(in crate::cluster) fn stop_each_member(&self, effects: Vec<Effect>) -> Vec<Effect> {
        let stops_group =
            |effect: &Effect| matches!(effect, Effect::Stop { id, .. } if self.is_group(id.trial));
        if !effects.iter().any(stops_group) {
            return effects;
        }

        let mut expanded = Vec::with_capacity(effects.len());
        for effect in effects {
            match effect {
                Effect::Stop { id, save, .. } if self.is_group(id.trial) => {
                    let members = self.fleet.members(id).into_iter();
                    expanded.extend(members.map(|(id, slot)| Effect::Stop { slot, id, save }));
                }
                other => expanded.push(other),
            }
        }
        expanded
    }
}

/// Whether the trials of a sweep are built-in models whose members may change while they train.
fn is_elastic_model(sweep: &Sweep) -> bool {
    let resources = &sweep.spec.resources;
    sweep.spec.program.is_none() && resources.min_workers() < resources.workers
}

fn is_saved_at_target(trial: &Trial) -> bool {
    let last = trial.last_checkpoint();
    last.is_some_and(|checkpoint| checkpoint.epoch >= trial.target_epoch)
}
