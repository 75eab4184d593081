//! The workers of the fleet, and the attempts on their slots.

mod alerts;
pub(super) mod cordoned_gpus;
pub(super) mod cordons;
pub(super) mod gpu_days;
pub(super) mod gpu_use;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::attempt::event_order::Postponed;
use super::{Cluster, Outcome};
use crate::id::{AttemptId, Slot, SlotId, TrialId, WallMs, WorkerId};
use crate::messages::command::Admission;
use crate::messages::effect::{Effect, Refusal};
use crate::messages::order::Order;
use crate::model::allocation::JOB_LABEL;
use crate::model::fault::{AttemptEnd, LostCause};
use crate::model::hold::Cordon;
use crate::model::place::Place;
use crate::model::worker::WorkerInfo;

/// A worker becomes suspect when the executors of this many different trials crash on that worker
/// within `SUSPECT_WINDOW_MS`.
const SUSPECT_TRIALS: usize = 3;
const SUSPECT_WINDOW_MS: u64 = 600_000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorkerState {
    pub info: WorkerInfo,
    /// Whether the worker accepts new attempts.
    pub admission: Admission,
    pub joined: WallMs,
    /// The queue of attempts on each slot. The first attempt is running; the second attempt runs
    /// next.
    pub slots: BTreeMap<Slot, Vec<AttemptId>>,
    /// The sequence number that the worker's next event must have to be accepted.
    pub next_event: u64,
    /// Trials whose executors crashed on this worker, newest last.
    pub crashes: Vec<(TrialId, WallMs)>,
    /// Events before `next_event` that are not applied yet.
    pub postponed: Postponed,
    /// The full list of slots for each member whose slots are not adjacent. `slots` lists a member
    /// only under the member's first slot.
    pub scattered: BTreeMap<AttemptId, Vec<Slot>>,
    /// The members that are only uploading, each with the slot that the member had.
    pub(crate) uploading: Vec<(Slot, AttemptId)>,
}

impl WorkerState {
    pub fn id(&self) -> WorkerId {
        self.info.worker
    }

    /// Whether this attempt, or this member of an attempt, is on the worker.
    pub fn has_attempt(&self, id: AttemptId) -> bool {
        self.attempts().any(|(_, attempt)| attempt == id)
    }

    /// The attempts on the worker: running, queued to run next, or only uploading.
    pub fn attempts(&self) -> impl Iterator<Item = (Slot, AttemptId)> + '_ {
        self.uploading.iter().copied().chain(self.holders())
    }

    /// The attempts that occupy slots: running, or queued to run next.
    pub(crate) fn holders(&self) -> impl Iterator<Item = (Slot, AttemptId)> + '_ {
        self.slots
            .iter()
            .flat_map(|(slot, queue)| queue.iter().map(move |id| (*slot, *id)))
    }
}

/// The workers and their slots.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fleet {
    pub(super) workers: BTreeMap<WorkerId, WorkerState>,
    pub(super) gpu_use: super::fleet::gpu_use::GpuUse,
    pub(super) cordons: Vec<Cordon>,
}

impl Fleet {
    pub(super) fn join(
        &mut self,
        info: WorkerInfo,
        first_unacknowledged: u64,
        at: WallMs,
    ) -> Vec<Effect> {
        let worker = info.worker;
        match self.workers.get_mut(&worker) {
            // The worker reconnected in time, and its attempts continue.
            Some(state) => {
                state.info = info;
                state.next_event = state.next_event.max(first_unacknowledged);
                state.postponed = state.postponed.split_off(&first_unacknowledged);
            }
            None => {
                let slots = (0..info.slots.len() as u16)
                    .map(|s| (Slot(s), Vec::new()))
                    .collect();
                self.workers.insert(
                    worker,
                    WorkerState {
                        info,
                        admission: Admission::Open,
                        joined: at,
                        slots,
                        crashes: Vec::new(),
                        next_event: first_unacknowledged,
                        postponed: Postponed::new(),
                        scattered: BTreeMap::new(),
                        uploading: Vec::new(),
                    },
                );
            }
        }
        vec![Effect::WorkerChanged { worker }]
    }

    /// Assigns slots to a member of an attempt.
    pub(super) fn occupy(&mut self, place: &Place, id: AttemptId) -> Effect {
        let slot = place.first();
        if let Some(worker) = self.workers.get_mut(&slot.worker)
            && let Some(queue) = worker.slots.get_mut(&slot.slot)
        {
            queue.push(id);
            if !place.is_adjacent() {
                worker.scattered.insert(id, place.slots.clone());
            }
        }
        Effect::Start { slot, id }
    }

    /// Removes an attempt from its slot, and returns that slot.
    pub(super) fn free_slot(&mut self, worker: WorkerId, id: AttemptId) -> Option<SlotId> {
        let state = self.workers.get_mut(&worker)?;
        state.scattered.remove(&id);

        if let Some((slot, _)) = state
            .uploading
            .extract_if(.., |(_, other)| *other == id)
            .next()
        {
            return Some(SlotId { worker, slot });
        }

        let (slot, queue) = state
            .slots
            .iter_mut()
            .find(|(_, queue)| queue.contains(&id))?;
        queue.retain(|other| *other != id);
        let slot = *slot;
        Some(SlotId { worker, slot })
    }

    /// Frees the slots of a member that is only uploading, so that other attempts can use them.
    pub(super) fn release_slot(&mut self, worker: WorkerId, id: AttemptId) -> Option<Effect> {
        let state = self.workers.get_mut(&worker)?;
        let (slot, queue) = state
            .slots
            .iter_mut()
            .find(|(_, queue)| queue.contains(&id))?;
        queue.retain(|other| *other != id);
        state.uploading.push((*slot, id));
        Some(Effect::WorkerChanged { worker })
    }

    /// Records the crash of an executor. Returns an effect if the worker has become suspect.
    pub(super) fn record_crash(
        &mut self,
        worker: WorkerId,
        trial: TrialId,
        at: WallMs,
    ) -> Option<Effect> {
        let state = self.workers.get_mut(&worker)?;
        state.crashes.retain(|(crashed_trial, crashed_at)| {
            *crashed_trial != trial && at.0.saturating_sub(crashed_at.0) < SUSPECT_WINDOW_MS
        });
        state.crashes.push((trial, at));

        if state.crashes.len() < SUSPECT_TRIALS || state.admission != Admission::Open {
            return None;
        }
        Some(Effect::Suspect {
            worker,
            reason: format!(
                "executors of {} different trials crashed on it within {} minutes",
                state.crashes.len(),
                SUSPECT_WINDOW_MS / 60_000
            ),
        })
    }
}

impl Cluster {
    pub(super) fn lose(&mut self, worker: WorkerId, cause: LostCause, at: WallMs) -> Outcome {
        let state = self.worker(worker).ok_or(Refusal::NoSuchWorker)?;
        let name = state.info.name.clone();
        let members = state.attempts().map(|(_, id)| id).collect();

        // A worker that ran as a batch job never comes back, so its cordons are removed.
        if state.info.labels.contains_key(JOB_LABEL) {
            self.fleet.cordons.retain(|cordon| cordon.worker != worker);
            self.cordoned_gpus.retain(|gpus| gpus.worker != worker);
        }

        let mut effects = self.lose_members(worker, members, cause, at);
        self.fleet.workers.remove(&worker);
        effects.push(Effect::WorkerLost { worker, name });
        Ok(effects)
    }

    pub(super) fn lose_members(
        &mut self,
        worker: WorkerId,
        members: Vec<AttemptId>,
        cause: LostCause,
        at: WallMs,
    ) -> Vec<Effect> {
        members
            .into_iter()
            .flat_map(|id| self.end_member(worker, id, AttemptEnd::Lost(cause), at))
            .collect()
    }

    pub(super) fn admit(&mut self, worker: WorkerId, admission: Admission) -> Outcome {
        let state = self
            .fleet
            .workers
            .get_mut(&worker)
            .ok_or(Refusal::NoSuchWorker)?;

        state.admission = admission;
        if state.admission == Admission::Open {
            state.crashes.clear();
        }

        let mut effects = vec![Effect::WorkerChanged { worker }];
        if state.admission == Admission::Draining {
            let mut attempts: Vec<(Slot, AttemptId)> = state.attempts().collect();
            // An overruled attempt is stopping anyway, and its trial runs on another worker.
            attempts.retain(|(_, id)| !self.is_overruled(*id));
            effects.extend(self.evict(worker, &attempts));
        }
        Ok(effects)
    }

    /// Tells the members in `leaving` to save a checkpoint and leave their worker.
    pub(super) fn evict(&mut self, worker: WorkerId, leaving: &[(Slot, AttemptId)]) -> Vec<Effect> {
        let mut effects = Vec::new();
        for &(slot, id) in leaving {
            let remaining_members = self
                .fleet
                .members(id)
                .into_iter()
                .filter(|(member, _)| leaving.iter().all(|(_, evicted)| evicted != member))
                .count();
            if self.can_continue_with(remaining_members, id.trial, &AttemptEnd::Yielded) {
                // The attempt continues without this member.
                effects.push(Effect::Order {
                    worker,
                    order: Order::Stop { id, save: true },
                });
            } else {
                effects.extend(self.yield_slot(id.trial, SlotId { worker, slot }));
            }
        }
        effects
    }
}

/// The slots of a worker whose device name satisfies `is_chosen`.
pub(crate) fn slots_of(worker: &WorkerState, is_chosen: impl Fn(&str) -> bool) -> Vec<SlotId> {
    let id = worker.id();
    worker
        .slots
        .keys()
        .zip(&worker.info.slots)
        .filter(|(_, info)| is_chosen(&info.device))
        .map(|(&slot, _)| SlotId { worker: id, slot })
        .collect()
}
