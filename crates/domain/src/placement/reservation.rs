//! Reserves slots for a waiting attempt that needs several, so that smaller ones do not take them again and again.

use std::collections::BTreeSet;

use super::{Load, add_load, can_train_together, check_slot, check_worker, is_server};
use crate::ability::Abilities;
use crate::cluster::{Cluster, WorkerState};
use crate::id::{Slot, SlotId, WorkerId};
use crate::spec::Spec;

/// The slots to reserve: those with the fewest attempts. `None` if the workers for which `usable` is true can never run such an attempt.
pub fn decide_reservation(
    cluster: &Cluster,
    abilities: impl Fn(WorkerId) -> Abilities,
    spec: &Spec,
    load: &Load,
    usable: impl Fn(&WorkerState) -> bool,
) -> Option<BTreeSet<SlotId>> {
    let mut ranges: Vec<(usize, Vec<SlotId>)> = Vec::new();
    let workers = cluster.workers().filter(|worker| usable(worker));
    for worker in workers.filter(|w| check_worker(w, abilities(w.id()), spec).is_ok()) {
        let slot_id = |slot| SlotId {
            worker: worker.id(),
            slot,
        };
        // The servers of deployed models do not end, so waiting for their slots is useless.
        let mut servers = Load::new();
        for (slot, id) in worker.attempts() {
            if let Some(sweep) = cluster.sweep(id.trial.sweep)
                && is_server(&sweep.spec)
            {
                add_load(&mut servers, &sweep.spec, Some(worker), slot_id(slot));
            }
        }
        for first in 0..worker.info.slots.len() {
            let info = &worker.info;
            let count = check_slot(spec, &info.labels, &info.slots, first).unwrap_or(0);
            let slots = (first..first + count).map(|slot| slot_id(Slot(slot as u16)));
            let slots: Vec<SlotId> = slots.collect();
            let attempts = slots.iter().filter_map(|slot| load.get(slot)).sum();
            let is_possible = count > 0 && !slots.iter().any(|slot| servers.contains_key(slot));
            ranges.extend(is_possible.then_some((attempts, slots)));
        }
    }
    ranges.sort_by_key(|(attempts, ..)| *attempts);
    let members_min = usize::from(spec.resources.min_workers());
    let members_max = usize::from(spec.resources.workers);
    while let Some(beside) = ranges.first().map(|(_, slots)| slots[0]) {
        let (alike, others): (Vec<_>, Vec<_>) = ranges
            .into_iter()
            .partition(|(_, slots)| can_train_together(cluster, spec, beside, slots[0]));
        let mut reserved: BTreeSet<SlotId> = BTreeSet::new();
        let mut members = 0;
        for (_, slots) in alike {
            if members < members_max && slots.iter().all(|slot| !reserved.contains(slot)) {
                members += 1;
                reserved.extend(slots);
            }
        }
        if members >= members_min {
            return Some(reserved);
        }
        ranges = others;
    }
    None
}

/// Whether a reservation for this spec could include a slot without attempts.
pub fn has_idle_slot(
    cluster: &Cluster,
    abilities: impl Fn(WorkerId) -> Abilities,
    spec: &Spec,
    load: &Load,
) -> bool {
    let mut workers = cluster
        .workers()
        .filter(|w| check_worker(w, abilities(w.id()), spec).is_ok());
    workers.any(|state| {
        let (worker, info) = (state.id(), &state.info);
        let is_idle = |slot: usize| {
            let slot = Slot(slot as u16);
            load.get(&SlotId { worker, slot }).is_none_or(|n| *n == 0)
        };
        (0..info.slots.len()).any(|first| {
            let count = check_slot(spec, &info.labels, &info.slots, first).unwrap_or(0);
            (first..first + count).any(is_idle)
        })
    })
}
