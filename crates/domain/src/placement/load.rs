//! Tracks how much of the workers' resources attempts and reservations take.

use std::collections::BTreeMap;

use super::holds_slots_alone;
use crate::id::{Slot, SlotId, WorkerId};
use crate::model::place::Place;
use crate::model::worker::WorkerInfo;
use crate::spec::Spec;

/// Maximum number of attempts on a slot: the running one, and those that are queued behind it.
pub const QUEUE_PER_SLOT: usize = 4;

/// The slots, GPU shares and memory that attempts and reservations take. The load may exceed the
/// capacity, since a waiting trial can reserve slots that are still busy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// The number of attempts on each slot. An attempt that has its slots exclusively counts as a
    /// full queue.
    attempts: BTreeMap<SlotId, u64>,
    /// The GPU share of each process that shares a GPU, recorded at the process's first slot.
    gpu_percent: BTreeMap<SlotId, u64>,
    memory_bytes: BTreeMap<WorkerId, u64>,
}

impl Load {
    pub fn new() -> Load {
        Load::default()
    }

    /// Adds a member of an attempt of this spec.
    pub fn add(&mut self, spec: &Spec, place: &Place) {
        let attempts = if holds_slots_alone(spec) {
            QUEUE_PER_SLOT as u64
        } else {
            1
        };
        for slot in place.slot_ids() {
            increase(&mut self.attempts, slot, attempts);
        }
        if let percent @ 1..100 = spec.resources.gpu_percent() {
            increase(&mut self.gpu_percent, place.first(), percent.into());
        }
        if let Some(bytes) = spec.resources.memory {
            increase(&mut self.memory_bytes, place.worker, bytes);
        }
    }

    /// The reverse of [`Load::add`].
    pub fn remove(&mut self, spec: &Spec, place: &Place) {
        let mut part = Load::new();
        part.add(spec, place);
        self.subtract(&part);
    }

    /// Subtracts the load `part` from this load.
    pub fn subtract(&mut self, part: &Load) {
        decrease(&mut self.attempts, &part.attempts);
        decrease(&mut self.gpu_percent, &part.gpu_percent);
        decrease(&mut self.memory_bytes, &part.memory_bytes);
    }

    /// Prevents any attempt from starting or queueing on a slot.
    pub fn block(&mut self, slot: SlotId) {
        increase(&mut self.attempts, slot, QUEUE_PER_SLOT as u64);
    }

    pub fn attempts(&self, slot: SlotId) -> usize {
        self.attempts.get(&slot).map_or(0, |count| *count as usize)
    }

    pub fn is_idle(&self, places: &[Place]) -> bool {
        let mut slots = places.iter().flat_map(Place::slot_ids);
        slots.all(|slot| self.attempts(slot) == 0)
    }

    pub fn has_idle_slot(&self, worker: &WorkerInfo) -> bool {
        (0..worker.slots.len()).any(|slot| self.attempts(slot_id(worker, slot)) == 0)
    }

    /// The slots that are not idle.
    pub fn slots(&self) -> impl ExactSizeIterator<Item = SlotId> + '_ {
        self.attempts.keys().copied()
    }

    /// The part of this load that is on one worker.
    #[must_use]
    pub fn of_worker(&self, worker: WorkerId) -> Load {
        let [first, last] = [Slot(0), Slot(u16::MAX)].map(|slot| SlotId { worker, slot });
        let on_worker = |amounts: &BTreeMap<SlotId, u64>| -> BTreeMap<SlotId, u64> {
            amounts
                .range(first..=last)
                .map(|(slot, amount)| (*slot, *amount))
                .collect()
        };
        let memory = self.memory_bytes.get(&worker);
        Load {
            attempts: on_worker(&self.attempts),
            gpu_percent: on_worker(&self.gpu_percent),
            memory_bytes: memory.map(|bytes| (worker, *bytes)).into_iter().collect(),
        }
    }

    pub(super) fn gpu_percent(&self, slot: SlotId) -> u64 {
        self.gpu_percent.get(&slot).copied().unwrap_or(0)
    }

    pub(super) fn memory_bytes(&self, worker: WorkerId) -> u64 {
        self.memory_bytes.get(&worker).copied().unwrap_or(0)
    }
}

pub(super) fn slot_id(worker: &WorkerInfo, slot: usize) -> SlotId {
    SlotId {
        worker: worker.worker,
        slot: Slot(slot as u16),
    }
}

fn increase<K: Ord>(amounts: &mut BTreeMap<K, u64>, key: K, by: u64) {
    let amount = amounts.entry(key).or_insert(0);
    *amount = amount.saturating_add(by);
}

fn decrease<K: Ord>(amounts: &mut BTreeMap<K, u64>, part: &BTreeMap<K, u64>) {
    for (key, by) in part {
        match amounts.get_mut(key) {
            Some(amount) if *amount > *by => *amount -= by,
            _ => {
                amounts.remove(key);
            }
        }
    }
}
