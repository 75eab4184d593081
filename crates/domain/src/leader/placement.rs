//! Chooses the slots of the fleet on which an attempt can start now, or explains why there are no
//! such slots.
//!
//! A member of an attempt runs on one worker that has enough memory for it. The slots that the
//! member gets there are its place. All GPUs of an attempt are of one model. Among the workers with
//! free capacity, the worker with the fewest idle GPUs is preferred.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::cluster::{Cluster, WorkerState};
use crate::id::{SlotId, WorkerId};
use crate::messages::command::Admission;
use crate::model::place::Place;
use crate::model::unschedulable::{Busy, Unschedulable};
use crate::numerics;
use crate::placement::capacity::{FreePlace, lack_of_device, members_in_memory, unit_sets};
use crate::placement::{
    Load, check_worker_fit, gpu, has_several_gpus, labels_memory_and_slots, members_max,
    memory_left, must_mix_models, numerics_class,
};
use crate::spec::Spec;

/// The places that are free for the members of a spec.
struct FreePlaces<'a> {
    /// The free places, best first.
    free: Vec<FreePlace<'a>>,
    /// For each worker, the number of members that fit into its free memory.
    memory: BTreeMap<WorkerId, usize>,
}

/// Finds where attempts of this spec can start now, best first. The result has one list for each
/// attempt, with one place for each member. All of these attempts fit at the same time.
///
/// - `attempts_max`: how many attempts a slot may have. With 1, none waits behind a running one.
/// - `usable`: selects the workers to consider.
///
/// # Errors
/// If no attempt can start, returns the most informative [`Unschedulable`]. Waiting for an attempt
/// to end can only help with [`Unschedulable::AllBusy`] and [`Unschedulable::TooFew`].
pub fn decide_starts(
    cluster: &Cluster,
    spec: &Spec,
    load: &Load,
    attempts_max: usize,
    usable: impl Fn(&WorkerState) -> bool,
) -> Result<Vec<Vec<Place>>, Unschedulable> {
    let FreePlaces {
        mut free,
        mut memory,
    } = find_free(cluster, spec, load, attempts_max, usable)?;
    let members_min = usize::from(spec.resources.min_workers());
    let workers = usize::from(spec.resources.workers);
    if workers == 1 {
        let places = within_memory(free, memory).into_iter();
        return Ok(places.map(|place| vec![place]).collect());
    }

    let mut most_alike = 0;
    let mut total_free = 0;
    let mut starts: Vec<Vec<Place>> = Vec::new();
    while let Some(best) = free.first() {
        let model = best.model;
        let first = best.place.first();
        let is_alike = |other: &FreePlace<'_>| {
            other.model == model && has_same_numerics(cluster, spec, first, other.place.first())
        };
        let (alike, others): (Vec<_>, Vec<_>) = free.into_iter().partition(is_alike);
        let mut alike = within_memory(alike, memory.clone());
        most_alike = most_alike.max(alike.len());
        total_free += alike.len();

        // A group may have fewer members than `workers` if the spec allows that.
        loop {
            let size = alike.len().clamp(members_min, workers);
            let Some(group) = take_group(&mut alike, size) else {
                break;
            };
            for place in &group {
                memory.entry(place.worker).and_modify(|left| *left -= 1);
            }
            starts.push(group);
        }
        free = others;
    }

    starts.sort_by_key(|group| Reverse(group.len()));
    if starts.is_empty() {
        Err(Unschedulable::TooFew {
            free: most_alike,
            wanted: members_min,
            has_incompatible: total_free > most_alike,
        })
    } else {
        Ok(starts)
    }
}

/// The places for further members of an attempt that already runs on the slot `beside`, the best
/// first.
pub fn decide_joins(
    cluster: &Cluster,
    spec: &Spec,
    load: &Load,
    beside: SlotId,
    usable: impl Fn(&WorkerState) -> bool,
) -> Vec<Place> {
    let found = find_free(cluster, spec, load, 1, usable);
    let (Ok(FreePlaces { mut free, memory }), Some(worker)) =
        (found, cluster.worker(beside.worker))
    else {
        return Vec::new();
    };

    let slot = worker.info.slots.get(usize::from(beside.slot.0));
    let model = slot.map_or("", |slot| gpu::model(&worker.info.labels, &slot.device));
    free.retain(|other| {
        (other.model.is_empty() || other.model == model)
            && has_same_numerics(cluster, spec, beside, other.place.first())
    });
    within_memory(free, memory)
}

/// The free places for one member.
///
/// # Errors
/// If no place is free, returns the most informative [`Unschedulable`].
fn find_free<'a>(
    cluster: &'a Cluster,
    spec: &Spec,
    load: &Load,
    attempts_max: usize,
    usable: impl Fn(&WorkerState) -> bool,
) -> Result<FreePlaces<'a>, Unschedulable> {
    let by_model = has_several_gpus(spec)
        && !must_mix_models(
            spec,
            cluster.workers().map(|w| labels_memory_and_slots(&w.info)),
        );

    let mut free = Vec::new();
    let mut memory = BTreeMap::new();
    let mut reason = Unschedulable::NoWorkers;
    let mut total_capacity = 0;
    let mut lacks_memory = false;

    for worker in cluster.workers() {
        let info = &worker.info;
        if let Err(why) = check_worker(worker, spec) {
            reason = reason.and(why);
            continue;
        }

        if !usable(worker) {
            continue;
        }

        // The worker's slots that suit the spec, in groups.
        let unit_sets = match unit_sets(spec, &info.labels, &info.slots, by_model) {
            Ok(unit_sets) => unit_sets,
            Err(why) => {
                reason = reason.and(why);
                continue;
            }
        };

        match members_max(spec, &unit_sets) {
            0 => reason = reason.and(lack_of_device(spec)),
            members => total_capacity += members as u32,
        }

        let mut free_on_worker = unit_sets
            .iter()
            .flat_map(|kind| kind.free(spec, info, load, attempts_max));
        match members_in_memory(spec, memory_left(info, load)) {
            0 => lacks_memory |= free_on_worker.next().is_some(),
            members => {
                memory.insert(worker.id(), members);
                free.extend(free_on_worker);
            }
        }
    }

    if !free.is_empty() {
        free.sort_unstable();
        return Ok(FreePlaces { free, memory });
    }

    let what = match spec.resources.gpu.ceil() as u16 {
        _ if lacks_memory => Busy::Memory,
        0 => Busy::Slots {
            slots: total_capacity,
        },
        gpus => Busy::Gpus { gpus },
    };
    Err(if total_capacity > 0 {
        Unschedulable::AllBusy { what }
    } else {
        reason
    })
}

/// Keeps the best places of each worker, as many as fit into the worker's free memory.
fn within_memory(free: Vec<FreePlace<'_>>, mut memory: BTreeMap<WorkerId, usize>) -> Vec<Place> {
    let mut places: Vec<Place> = free.into_iter().map(|free| free.place).collect();
    places.retain(|place| match memory.get_mut(&place.worker) {
        Some(members_left) if *members_left > 0 => {
            *members_left -= 1;
            true
        }
        _ => false,
    });
    places
}

/// Whether members on these two slots may train together. The members of a built-in model must be
/// in one numerics class, so that results are bit-identical.
fn has_same_numerics(cluster: &Cluster, spec: &Spec, a: SlotId, b: SlotId) -> bool {
    let class = |id: SlotId| {
        let worker = cluster.worker(id.worker)?;
        Some(numerics_class(&worker.info, spec, id.slot))
    };
    if spec.program.is_some() || a == b {
        return true;
    }
    class(a)
        .zip(class(b))
        .is_some_and(|(a, b)| numerics::is_same(&a, &b))
}

/// Chooses free places for a group. Programs expect the same number of members on each machine, so
/// this function spreads the members evenly over as few machines as possible. If no even spread
/// exists, it uses the machines with the most free places. The places of one machine are
/// consecutive in the result.
fn take_group(free: &mut Vec<Place>, wanted: usize) -> Option<Vec<Place>> {
    if free.len() < wanted {
        return None;
    }

    let mut by_worker: BTreeMap<WorkerId, Vec<usize>> = BTreeMap::new();
    for (index, place) in free.iter().enumerate() {
        by_worker.entry(place.worker).or_default().push(index);
    }
    let mut machines: Vec<Vec<usize>> = by_worker.into_values().collect();
    machines.sort_unstable(); // by their best places

    let divisors = (1..=wanted).filter(|count| wanted.is_multiple_of(*count));
    let mut even = divisors.filter_map(|count| {
        let each = wanted / count;
        let mut fit: Vec<&Vec<usize>> = machines.iter().filter(|m| m.len() >= each).collect();
        fit.sort_by_key(|places| places.len()); // keeps the larger machines free
        let chosen = fit.iter().take(count).flat_map(|places| &places[..each]);
        (fit.len() >= count).then(|| chosen.copied().collect::<Vec<usize>>())
    });
    let chosen = even.next().unwrap_or_else(|| {
        machines.sort_by_key(|places| Reverse(places.len()));
        machines.concat().into_iter().take(wanted).collect()
    });

    let group: Vec<Place> = chosen.iter().map(|index| free[*index].clone()).collect();
    free.retain(|place| !group.contains(place));
    Some(group)
}

/// Whether attempts of this spec could use a slot if it were free.
pub fn can_use(cluster: &Cluster, spec: &Spec, slot: SlotId) -> bool {
    cluster.worker(slot.worker).is_some_and(|worker| {
        let unit_sets =
            unit_sets(spec, &worker.info.labels, &worker.info.slots, false).unwrap_or_default();
        let mut units = unit_sets.iter().flat_map(|kind| &kind.units);
        check_worker(worker, spec).is_ok()
            && units.any(|unit| unit.contains(&usize::from(slot.slot.0)))
    })
}

fn check_worker(worker: &WorkerState, spec: &Spec) -> Result<(), Unschedulable> {
    check_worker_fit(spec, &worker.info.labels, worker.info.memory)?;
    match &worker.admission {
        Admission::Open => Ok(()),
        Admission::Draining => Err(Unschedulable::AllDraining),
        Admission::Quarantined { reason } => Err(Unschedulable::AllQuarantined {
            reason: reason.clone(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Slot;

    /// `free`: number of free slots of each worker. `expected`: the slots of the group as
    /// `worker.slot`, in the order of its members.
    #[track_caller]
    fn check_group(free: &[u16], wanted: usize, expected: &str) {
        let mut slots: Vec<Place> = (0..)
            .zip(free)
            .flat_map(|(worker, count)| {
                let id = move |slot| Place {
                    worker: WorkerId(worker),
                    slots: vec![Slot(slot)],
                };
                (0..*count).map(id)
            })
            .collect();
        let group = take_group(&mut slots, wanted).unwrap_or_default();
        let shown = group
            .iter()
            .map(|p| format!("{}.{}", p.worker.0, p.slots[0].0));
        assert_eq!(shown.collect::<Vec<_>>().join(" "), expected, "{free:?}");
        assert_eq!(
            slots.len() + group.len(),
            usize::from(free.iter().sum::<u16>())
        );
    }

    #[test]
    fn a_group_takes_equal_numbers_of_slots_on_few_machines() {
        check_group(&[1, 4, 2], 2, "2.0 2.1");
        check_group(&[1, 2, 3], 4, "1.0 1.1 2.0 2.1");
        check_group(&[1, 1, 1], 3, "0.0 1.0 2.0");
        check_group(&[1, 2], 3, "1.0 1.1 0.0");
        check_group(&[1, 1], 3, "");
    }
}
