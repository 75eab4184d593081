//! Decides where trials can run, and explains why not.
//!
//! A member of an attempt gets any free slots of one worker that has the memory for it. All GPUs of an attempt are of one model. Of the
//! workers with room, the one with the fewest idle GPUs comes first.

mod fit;
mod gpu;
mod load;
mod needs;
mod room;
mod skip;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::ability::{ANY_SLOTS, Abilities};
use crate::cluster::{Cluster, QUEUE_PER_SLOT, WorkerState};
use crate::id::{SlotId, WorkerId};
use crate::numerics;
use crate::order::{SlotInfo, WorkerInfo};
use crate::select::DEPLOYMENT;
use crate::spec::Spec;
use fit::{check_worker, check_worker_fit};
use room::{Free, Kind, Rules, kinds, lack_of_device, members_in_memory};

pub use gpu::{
    GPU_MEMORY, GPU_MODEL, GpuSupport, describe_gpu, is_gpu_label, is_mig_slice, numerics_class,
    smallest_gpu, trains_on_gpu,
};
pub use load::{Load, Place};
pub use needs::Needs;
pub use room::{is_place_for, slots_needed};
pub use skip::{Busy, Skip};

/// Label of workers that run users' programs. Old workers lack it, and cannot run programs.
pub const PROGRAMS: &str = "programs";

/// Label with the version of a worker's `python3`, such as `3.12`. A pickled function only runs with the version that has pickled it.
pub const PYTHON: &str = "python3";

/// Label with a worker's [`Platform`].
pub const PLATFORM: &str = "programs.platform";

/// Label with the folders that a worker shares with its users' machines, separated by colons.
pub const SHARED: &str = "programs.shared";
/// Label of workers that run each program under the account of its user.
pub const ACCOUNTS: &str = "programs.accounts";
/// The label of workers that were built with LibTorch.
pub const TORCH: &str = "torch";

/// Label of workers that were built with the custom model of this name.
pub fn model_label(name: &str) -> String {
    format!("model.{name}")
}

/// The device of slots without a GPU.
pub const CPU: &str = "cpu";

/// A GPU is offered as several slots, so that programs can share it.
pub const SLOTS_PER_GPU: usize = 4;

/// The places that are free for the members of a spec.
struct Found<'a> {
    /// The best one first.
    free: Vec<Free<'a>>,
    /// For how many members each worker has memory left.
    memory: BTreeMap<WorkerId, usize>,
}

/// Where attempts of this spec can start now, the best first: for each attempt, a place for each member. They all fit at once.
///
/// - `may_queue`: an attempt may wait behind a running one.
/// - `usable`: other workers are skipped.
///
/// # Errors
/// If there is none: the most informative [`Skip`]. Only with [`Skip::AllBusy`] and [`Skip::TooFew`] can the end of an attempt help.
pub fn decide_starts(
    cluster: &Cluster,
    abilities: impl Fn(WorkerId) -> Abilities,
    spec: &Spec,
    load: &Load,
    may_queue: bool,
    usable: impl Fn(&WorkerState) -> bool,
) -> Result<Vec<Vec<Place>>, Skip> {
    let Found {
        mut free,
        mut memory,
    } = find_free(cluster, abilities, spec, load, may_queue, usable)?;
    let members_min = usize::from(spec.resources.min_workers());
    let workers = usize::from(spec.resources.workers);
    if workers == 1 {
        let places = within_memory(free, memory).into_iter();
        return Ok(places.map(|place| vec![place]).collect());
    }
    let mut most = 0;
    let mut in_all = 0;
    let mut starts: Vec<Vec<Place>> = Vec::new();
    while let Some(best) = free.first() {
        let model = best.model;
        let first = best.place.first();
        let is_alike = |other: &Free<'_>| {
            other.model == model && has_same_numerics(cluster, spec, first, other.place.first())
        };
        let (alike, others): (Vec<_>, Vec<_>) = free.into_iter().partition(is_alike);
        let mut alike = within_memory(alike, memory.clone());
        most = most.max(alike.len());
        in_all += alike.len();
        // Fewer members are possible if the spec allows it.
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
        Err(Skip::TooFew {
            free: most,
            wanted: members_min,
            has_unlike: in_all > most,
        })
    } else {
        Ok(starts)
    }
}

/// The places for further members of an attempt that already runs on the slot `beside`, the best first.
pub fn decide_joins(
    cluster: &Cluster,
    abilities: impl Fn(WorkerId) -> Abilities,
    spec: &Spec,
    load: &Load,
    beside: SlotId,
    usable: impl Fn(&WorkerState) -> bool,
) -> Vec<Place> {
    let found = find_free(cluster, abilities, spec, load, false, usable);
    let (Ok(Found { mut free, memory }), Some(worker)) = (found, cluster.worker(beside.worker))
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
/// If there is none: the most informative [`Skip`].
fn find_free<'a>(
    cluster: &'a Cluster,
    abilities: impl Fn(WorkerId) -> Abilities,
    spec: &Spec,
    load: &Load,
    may_queue: bool,
    usable: impl Fn(&WorkerState) -> bool,
) -> Result<Found<'a>, Skip> {
    let attempts_max = if may_queue && !takes_several(spec) {
        QUEUE_PER_SLOT
    } else {
        1
    };
    let by_model =
        has_several_gpus(spec) && !must_mix_models(spec, cluster.workers().map(|w| parts(&w.info)));
    let mut free = Vec::new();
    let mut memory = BTreeMap::new();
    let mut skip = Skip::NoWorkers;
    let mut busy = 0;
    let mut lacks_memory = false;
    for worker in cluster.workers() {
        let info = &worker.info;
        let abilities = abilities(worker.id());
        if let Err(why) = check_worker(worker, abilities, spec) {
            skip = skip.and(why);
            continue;
        }
        if !usable(worker) {
            continue;
        }
        let kinds = match kinds(spec, &info.labels, &info.slots, by_model) {
            Ok(kinds) => kinds,
            Err(why) => {
                skip = skip.and(why);
                continue;
            }
        };
        let any_slots = abilities.has(ANY_SLOTS);
        let rules = Rules {
            any_slots,
            attempts_max,
        };
        match members_max(spec, &kinds, any_slots) {
            0 => skip = skip.and(lack_of_device(spec)),
            members => busy += members as u32,
        }
        let mut here = kinds
            .iter()
            .flat_map(|kind| kind.free(spec, info, load, rules));
        match members_in_memory(spec, memory_left(info, load)) {
            0 => lacks_memory |= here.next().is_some(),
            members => {
                memory.insert(worker.id(), members);
                free.extend(here);
            }
        }
    }
    if !free.is_empty() {
        free.sort_unstable();
        return Ok(Found { free, memory });
    }
    let what = match spec.resources.gpu.ceil() as u16 {
        _ if lacks_memory => Busy::Memory,
        0 => Busy::Slots { slots: busy },
        gpus => Busy::Gpus { gpus },
    };
    Err(if busy > 0 {
        Skip::AllBusy { what }
    } else {
        skip
    })
}

/// The best places of each worker, as many as it has memory for.
fn within_memory(free: Vec<Free<'_>>, mut memory: BTreeMap<WorkerId, usize>) -> Vec<Place> {
    let mut places: Vec<Place> = free.into_iter().map(|free| free.place).collect();
    places.retain(|place| {
        let left = memory.get_mut(&place.worker).filter(|left| **left > 0);
        left.map(|left| *left -= 1).is_some()
    });
    places
}

fn memory_left(worker: &WorkerInfo, load: &Load) -> u64 {
    worker
        .memory
        .saturating_sub(load.memory_bytes(worker.worker))
}

fn members_max(spec: &Spec, kinds: &[Kind<'_>], any_slots: bool) -> usize {
    kinds
        .iter()
        .map(|kind| kind.members_max(spec, any_slots))
        .sum()
}

/// Built-in models only train together within a numerics class, for bit-identical results.
fn has_same_numerics(cluster: &Cluster, spec: &Spec, one: SlotId, other: SlotId) -> bool {
    let class = |id: SlotId| {
        let worker = cluster.worker(id.worker)?;
        Some(numerics_class(&worker.info, spec, id.slot))
    };
    if spec.program.is_some() || one == other {
        return true;
    }
    let classes = class(one).zip(class(other));
    classes.is_some_and(|(one, other)| numerics::is_same(&one, &other))
}

/// Chooses free places for a group. Programs expect the same number of members on each machine, so this uses as few machines as possible
/// with equal numbers, or else those with the most free places. Places of one machine are consecutive.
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

/// What [`must_mix_models`] needs to know of a worker.
pub fn parts(worker: &WorkerInfo) -> (&BTreeMap<String, String>, u64, &[SlotInfo]) {
    (&worker.labels, worker.memory, &worker.slots)
}

/// Whether an attempt only fits on these workers with GPUs of several models, even if they are idle. It then gets them, instead of waiting
/// for ever.
///
/// - `workers`: the labels, the bytes of memory and the devices of the slots of each.
pub fn must_mix_models<'a, D: AsRef<str> + 'a>(
    spec: &Spec,
    workers: impl Iterator<Item = (&'a BTreeMap<String, String>, u64, &'a [D])>,
) -> bool {
    let wanted = usize::from(spec.resources.min_workers());
    let mut mixed = 0;
    let mut by_model = BTreeMap::<&str, usize>::new();
    for (labels, memory, devices) in workers {
        let Ok(members) = check_fit(spec, labels, memory, devices) else {
            continue;
        };
        mixed += members;
        let mut here = BTreeMap::<&str, usize>::new();
        for kind in kinds(spec, labels, devices, true).unwrap_or_default() {
            *here.entry(kind.model).or_default() += kind.members_max(spec, true);
        }
        for (model, of_model) in here {
            let all = by_model.entry(model).or_default();
            *all += of_model.min(members);
            if *all >= wanted {
                return false;
            }
        }
    }
    mixed >= wanted
}

/// Whether attempts of this spec could use a slot if it were free.
pub fn can_use(
    cluster: &Cluster,
    abilities: impl Fn(WorkerId) -> Abilities,
    spec: &Spec,
    slot: SlotId,
) -> bool {
    cluster.worker(slot.worker).is_some_and(|worker| {
        let kinds = kinds(spec, &worker.info.labels, &worker.info.slots, false).unwrap_or_default();
        let mut units = kinds.iter().flat_map(|kind| &kind.units);
        check_worker(worker, abilities(worker.id()), spec).is_ok()
            && units.any(|unit| unit.contains(&usize::from(slot.slot.0)))
    })
}

/// The GPUs that one member of an attempt counts as, in hundredths.
pub fn gpu_share(spec: &Spec) -> u32 {
    spec.resources.gpu_percent()
}

/// Whether an attempt of this spec may have more than one GPU.
pub fn has_several_gpus(spec: &Spec) -> bool {
    let resources = &spec.resources;
    resources.gpu > 1.0 || (resources.gpu > 0.0 && resources.workers > 1)
}

/// Whether one idle slot may be too little for an attempt of this spec.
pub fn takes_several(spec: &Spec) -> bool {
    let resources = &spec.resources;
    resources.slots > 1
        || resources.gpu > 0.0
        || resources.workers > 1
        || resources.memory.is_some()
}

/// Whether the trials of this spec are servers of a deployed model, which do not end.
pub fn is_server(spec: &Spec) -> bool {
    spec.tracking.tags.contains_key(DEPLOYMENT)
}

/// Whether a sweep gets the first choice of a slot that one of its attempts has left. These sweeps only ask for it after that end.
pub fn reuses_slots(spec: &Spec) -> bool {
    spec.resources.preempt || spec.parallel_max().is_some()
}

/// Whether no attempt may wait on a slot behind one of this spec.
pub fn holds_slots_alone(spec: &Spec) -> bool {
    takes_several(spec) || is_server(spec) || reuses_slots(spec)
}

/// Number of slots of a worker that its attempts use.
pub fn used_slots(cluster: &Cluster, worker: &WorkerState) -> usize {
    let slots = cluster
        .places_on(worker)
        .flat_map(|(.., place)| place.slots);
    slots.collect::<BTreeSet<_>>().len()
}

/// How many members of attempts of this spec a worker can run at a time; at least one. `memory` is in bytes.
///
/// # Errors
/// What the worker lacks.
pub fn check_fit(
    spec: &Spec,
    labels: &BTreeMap<String, String>,
    memory: u64,
    devices: &[impl AsRef<str>],
) -> Result<usize, Skip> {
    check_worker_fit(spec, labels, memory)?;
    let members = members_max(spec, &kinds(spec, labels, devices, false)?, true);
    Ok(members.min(members_in_memory(spec, memory)))
}

/// Adds up to `wanted` members of attempts to the load of a worker, and returns the number of members that fit.
pub fn take_free(
    spec: &Spec,
    worker: &WorkerInfo,
    abilities: Abilities,
    load: &mut Load,
    wanted: usize,
) -> usize {
    if check_worker_fit(spec, &worker.labels, worker.memory).is_err()
        || abilities.check(spec).is_err()
    {
        return 0;
    }
    let rules = Rules {
        any_slots: abilities.has(ANY_SLOTS),
        attempts_max: 1,
    };
    let kinds = kinds(spec, &worker.labels, &worker.slots, false).unwrap_or_default();
    let free = kinds
        .iter()
        .flat_map(|kind| kind.free(spec, worker, load, rules));
    let mut free: Vec<Free<'_>> = free.collect();
    free.sort_unstable();
    free.truncate(wanted.min(members_in_memory(spec, memory_left(worker, load))));
    for one in &free {
        load.add(spec, &one.place);
    }
    free.len()
}
