//! Decides where trials can run, and explains why not.

mod gpu;
mod needs;
mod reservation;
mod skip;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::ability::Abilities;
use crate::cluster::{Cluster, QUEUE_PER_SLOT, WorkerState};
use crate::command::Admission;
use crate::id::{Slot, SlotId, WorkerId};
use crate::numerics;
use crate::order::WorkerInfo;
use crate::select::DEPLOYMENT;
use crate::spec::{DeviceSpec, EngineSpec, ModelSpec, Spec};

pub use gpu::{GpuSupport, is_gpu_label, is_mig_slice, numerics_class, trains_on_gpu};
pub use needs::Needs;
pub use reservation::{decide_reservation, has_idle_slot};
pub use skip::Skip;

/// Label of workers that run users' programs. Old workers lack it, and cannot run programs.
pub const PROGRAMS: &str = "programs";

/// Label with the version of a worker's `python3`, such as `3.12`. A pickled function only runs with the version that has pickled it.
pub const PYTHON: &str = "python3";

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

/// Number of attempts on each slot, including proposed ones.
pub type Load = BTreeMap<SlotId, usize>;

/// The slots where attempts of this spec can start now: for each attempt, one slot for each member. Slots with the fewest attempts come
/// first. `may_queue`: an attempt may wait behind a running one.
///
/// # Errors
/// As [`free_slots`], and [`Skip::TooFew`].
pub fn decide_starts(
    cluster: &Cluster,
    abilities: impl Fn(WorkerId) -> Abilities,
    spec: &Spec,
    load: &Load,
    may_queue: bool,
    reachable: impl Fn(&WorkerState) -> bool,
) -> Result<Vec<Vec<SlotId>>, Skip> {
    let mut slots = free_slots(cluster, abilities, spec, load, may_queue, reachable)?;
    let resources = &spec.resources;
    let members_min = usize::from(resources.min_workers());
    let members_max = usize::from(resources.workers);
    if members_max == 1 {
        return Ok(slots.into_iter().map(|slot| vec![slot]).collect());
    }
    let mut free = 0;
    let mut starts: Vec<Vec<SlotId>> = Vec::new();
    while let Some(first) = slots.first().copied() {
        let is_alike = |slot: &SlotId| can_train_together(cluster, spec, first, *slot);
        let (mut alike, others): (Vec<SlotId>, Vec<SlotId>) = slots.into_iter().partition(is_alike);
        free = free.max(alike.len());
        // Fewer members are possible if the spec allows it.
        loop {
            let size = alike.len().clamp(members_min, members_max);
            let Some(group) = take_group(&mut alike, size) else {
                break;
            };
            starts.push(group);
        }
        slots = others;
    }
    match starts.is_empty() {
        true => Err(Skip::TooFew {
            free,
            wanted: members_min,
        }),
        false => Ok(starts),
    }
}

/// The slots that can take one more member of an attempt, which already runs on the slot `beside`. Those with the fewest attempts come
/// first.
pub fn decide_joins(
    cluster: &Cluster,
    abilities: impl Fn(WorkerId) -> Abilities,
    spec: &Spec,
    load: &Load,
    beside: SlotId,
    reachable: impl Fn(&WorkerState) -> bool,
) -> Vec<SlotId> {
    let slots = free_slots(cluster, abilities, spec, load, false, reachable);
    let mut slots = slots.unwrap_or_default();
    slots.retain(|slot| can_train_together(cluster, spec, beside, *slot));
    slots
}

/// Whether two slots may train a trial together. Built-in models need the same numerics class, for bit-identical results.
fn can_train_together(cluster: &Cluster, spec: &Spec, one: SlotId, other: SlotId) -> bool {
    let class = |id: SlotId| {
        Some(numerics_class(
            &cluster.worker(id.worker)?.info,
            spec,
            id.slot,
        ))
    };
    match (class(one), class(other)) {
        _ if spec.program.is_some() => true,
        (Some(one), Some(other)) => numerics::is_same(&one, &other),
        _ => false,
    }
}

/// Chooses free slots for a group. Programs expect the same number of members on each machine, so this uses as few machines as possible
/// with equal numbers, or else those with the most free slots. Slots of one machine are consecutive.
fn take_group(free: &mut Vec<SlotId>, wanted: usize) -> Option<Vec<SlotId>> {
    if free.len() < wanted {
        return None;
    }
    let mut by_worker: BTreeMap<WorkerId, Vec<SlotId>> = BTreeMap::new();
    for slot in free.iter() {
        by_worker.entry(slot.worker).or_default().push(*slot);
    }
    let mut machines: Vec<Vec<SlotId>> = by_worker.into_values().collect();
    machines.iter_mut().for_each(|slots| slots.sort_unstable());
    let divisors = (1..=wanted).filter(|count| wanted.is_multiple_of(*count));
    let mut even = divisors.filter_map(|count| {
        let each = wanted / count;
        let mut fit: Vec<&Vec<SlotId>> = machines.iter().filter(|m| m.len() >= each).collect();
        fit.sort_by_key(|slots| slots.len()); // keeps the larger machines free
        let chosen = fit.iter().take(count).flat_map(|slots| &slots[..each]);
        (fit.len() >= count).then(|| chosen.copied().collect::<Vec<SlotId>>())
    });
    let group = even.next().unwrap_or_else(|| {
        machines.sort_by_key(|slots| std::cmp::Reverse(slots.len()));
        machines.concat().into_iter().take(wanted).collect()
    });
    free.retain(|slot| !group.contains(slot));
    Some(group)
}

/// The slots that can take one member of an attempt now, those with the fewest attempts first.
///
/// `may_queue`: an attempt may wait behind a running one. `load`: number of attempts on each slot. Workers for which `reachable` is false
/// are skipped.
///
/// # Errors
/// If there is none: the most informative [`Skip`].
fn free_slots(
    cluster: &Cluster,
    abilities: impl Fn(WorkerId) -> Abilities,
    spec: &Spec,
    load: &Load,
    may_queue: bool,
    reachable: impl Fn(&WorkerState) -> bool,
) -> Result<Vec<SlotId>, Skip> {
    let attempts_max = if may_queue { QUEUE_PER_SLOT } else { 1 };
    let mut skip = Skip::NoWorkers;
    let mut busy = 0;
    let mut found: Vec<(usize, SlotId)> = Vec::new();
    for worker in cluster.workers() {
        if let Err(why) = check_worker(worker, abilities(worker.id()), spec) {
            skip = skip.max(why);
            continue;
        }
        if !reachable(worker) {
            continue;
        }
        let slots = &worker.info.slots;
        let mut first = 0;
        while first < slots.len() {
            let id = |slot: usize| SlotId {
                worker: worker.id(),
                slot: Slot(slot as u16),
            };
            let attempts = |slot: usize| load.get(&id(slot)).copied().unwrap_or(0);
            match check_slot(spec, &worker.info.labels, slots, first) {
                Err(why) => {
                    skip = skip.max(why);
                    first += 1;
                }
                Ok(1) if attempts(first) < attempts_max => {
                    found.push((attempts(first), id(first)));
                    first += 1;
                }
                Ok(count) if count > 1 && (first..first + count).all(|s| attempts(s) == 0) => {
                    found.push((0, id(first)));
                    first += count;
                }
                Ok(_) => {
                    busy += 1;
                    first += 1;
                }
            }
        }
    }
    if !found.is_empty() {
        found.sort();
        return Ok(found.into_iter().map(|(_, slot)| slot).collect());
    }
    Err(if busy > 0 {
        Skip::AllBusy { slots: busy }
    } else {
        skip
    })
}

/// Like [`slots_needed`], but also checks that a built-in model can use the GPU.
fn check_slot(
    spec: &Spec,
    labels: &BTreeMap<String, String>,
    devices: &[impl AsRef<str>],
    first: usize,
) -> Result<usize, Skip> {
    let count = slots_needed(spec, devices, first).ok_or_else(|| Skip::NoSlotWithDevice {
        device: wanted_device(spec),
    })?;
    gpu::check(spec, labels, devices[first].as_ref())?;
    Ok(count)
}

/// Number of consecutive slots that an attempt needs on a worker if it starts at the slot `first`. `None` if it cannot start there.
///
/// `devices`: those of the worker's slots. A GPU has several consecutive slots, so that attempts can use a part of it.
pub fn slots_needed(spec: &Spec, devices: &[impl AsRef<str>], first: usize) -> Option<usize> {
    let device = devices.get(first)?.as_ref();
    let gpu = spec.resources.gpu;
    // Programs cannot use GPUs that only the tensor library has found.
    if device.starts_with("gpu:") && spec.program.is_some() {
        return None;
    }
    let is_requested = match spec.train.device {
        DeviceSpec::Cuda(n) => device == format!("cuda:{n}"),
        DeviceSpec::Gpu(Some(n)) => device.split_once(':').map(|(_, n)| n) == Some(&n.to_string()),
        _ => true,
    };
    if !is_requested {
        return None;
    }
    if gpu == 0.0 {
        let wanted = usize::from(spec.resources.slots.max(1));
        let next = devices[first..].iter().take(wanted);
        let is_enough = next.filter(|device| device.as_ref() == CPU).count() == wanted;
        return is_enough.then_some(wanted);
    }
    if device == CPU {
        return None;
    }
    let end_of_gpu = |slot: usize| {
        let device = devices[slot].as_ref();
        slot + devices[slot..]
            .iter()
            .take_while(|other| other.as_ref() == device)
            .count()
    };
    let start = devices.iter().position(|other| other.as_ref() == device)?;
    if gpu < 1.0 {
        let count = (gpu * (end_of_gpu(start) - start) as f64).ceil() as usize;
        return (first + count <= end_of_gpu(start)).then_some(count);
    }
    let mut end = first;
    for _ in 0..gpu as usize {
        let device = devices.get(end)?.as_ref();
        // A process that has a MIG slice sees no other GPU.
        let fits = device != CPU && (gpu == 1.0 || !is_mig_slice(device));
        end = fits.then(|| end_of_gpu(end))?;
    }
    (first == start).then_some(end - first)
}

/// Whether attempts of this spec could use a slot if it were free.
pub fn can_use(
    cluster: &Cluster,
    abilities: impl Fn(WorkerId) -> Abilities,
    spec: &Spec,
    slot: SlotId,
) -> bool {
    let worker = cluster.worker(slot.worker);
    let slot = usize::from(slot.slot.0);
    worker.is_some_and(|worker| {
        let info = &worker.info;
        let needed = |first| check_slot(spec, &info.labels, &info.slots, first).unwrap_or(0);
        check_worker(worker, abilities(worker.id()), spec).is_ok()
            && (0..=slot).any(|first| first + needed(first) > slot)
    })
}

/// Whether attempts of this spec may hold several slots.
pub fn takes_several(spec: &Spec) -> bool {
    spec.resources.slots > 1 || spec.resources.gpu > 0.0 || spec.resources.workers > 1
}

/// Whether the trials of this spec are servers of a deployed model, which do not end.
pub fn is_server(spec: &Spec) -> bool {
    spec.tracking.tags.contains_key(DEPLOYMENT)
}

/// Whether a sweep gets the first choice of a slot that one of its attempts has left. These sweeps only ask for it after that end.
pub fn reuses_slots(spec: &Spec) -> bool {
    spec.resources.preempt || spec.parallel_max().is_some()
}

/// Adds an attempt to the load of its slots, the first of which is `first`. If it may use several, is a server, or its sweep reuses them,
/// they are marked as full, so that nothing waits behind it.
pub fn add_load(load: &mut Load, spec: &Spec, worker: Option<&WorkerState>, first: SlotId) {
    let is_full = takes_several(spec) || is_server(spec) || reuses_slots(spec);
    let Some(worker) = worker.filter(|_| is_full) else {
        *load.entry(first).or_insert(0) += 1;
        return;
    };
    let number = usize::from(first.slot.0);
    let count = slots_needed(spec, &worker.info.slots, number).unwrap_or(1);
    for slot in number..number + count {
        let slot = Slot(slot as u16);
        *load.entry(SlotId { slot, ..first }).or_insert(0) += QUEUE_PER_SLOT;
    }
}

/// Number of slots of a worker that its attempts use.
pub fn used_slots(cluster: &Cluster, worker: &WorkerState) -> usize {
    let mut load = Load::new();
    for (slot, id) in worker.attempts() {
        let first = SlotId {
            worker: worker.id(),
            slot,
        };
        if let Some(sweep) = cluster.sweep(id.trial.sweep) {
            add_load(&mut load, &sweep.spec, Some(worker), first);
        }
    }
    load.len()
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
    let (mut members, mut first) = (0, 0);
    let device = wanted_device(spec);
    let mut skip = Skip::NoSlotWithDevice { device };
    while first < devices.len() {
        match check_slot(spec, labels, devices, first) {
            Ok(count) => (members, first) = (members + 1, first + count),
            Err(why) => (skip, first) = (skip.max(why), first + 1),
        }
    }
    if members > 0 { Ok(members) } else { Err(skip) }
}

/// Marks the slots for up to `wanted` members of attempts as taken, and returns the number of members that fit.
///
/// - `free`: for each slot of the worker, whether it is free.
pub fn take_free(spec: &Spec, worker: &WorkerInfo, free: &mut [bool], wanted: usize) -> usize {
    if check_worker_fit(spec, &worker.labels, worker.memory).is_err() {
        return 0;
    }
    let mut members = 0;
    for first in 0..free.len() {
        if members < wanted
            && free[first]
            && let Ok(count) = check_slot(spec, &worker.labels, &worker.slots, first)
            && let Some(slots) = free.get_mut(first..first + count)
            && !slots.contains(&false)
        {
            slots.fill(false);
            members += 1;
        }
    }
    members
}

fn check_worker_fit(
    spec: &Spec,
    labels: &BTreeMap<String, String>,
    memory: u64,
) -> Result<(), Skip> {
    let is_yes = |label: &str| labels.get(label).is_some_and(|value| value == "yes");
    if spec.program.is_some() && !is_yes(PROGRAMS) {
        return Err(Skip::NoWorkerForPrograms);
    }
    if spec.train.engine == EngineSpec::Torch && !is_yes(TORCH) {
        return Err(Skip::NoWorkerWithTorch);
    }
    if let ModelSpec::Custom { name, .. } = &spec.model
        && !is_yes(&model_label(name))
    {
        return Err(Skip::NoWorkerWithModel { name: name.clone() });
    }
    for (label, value) in &spec.resources.labels {
        if labels.get(label) != Some(value) {
            let (label, value) = (label.clone(), value.clone());
            return Err(Skip::NoSlotWithLabel { label, value });
        }
    }
    match spec.resources.memory {
        Some(bytes) if bytes > memory => Err(Skip::NoWorkerWithMemory { bytes }),
        _ => Ok(()),
    }
}

fn check_worker(worker: &WorkerState, abilities: Abilities, spec: &Spec) -> Result<(), Skip> {
    check_worker_fit(spec, &worker.info.labels, worker.info.memory)?;
    abilities.check(spec)?;
    match &worker.admission {
        Admission::Open => Ok(()),
        Admission::Draining => Err(Skip::AllDraining),
        Admission::Quarantined { reason } => Err(Skip::AllQuarantined {
            reason: reason.clone(),
        }),
    }
}

/// The device or slots that an attempt needs, for messages.
fn wanted_device(spec: &Spec) -> String {
    let (gpu, slots) = (spec.resources.gpu, spec.resources.slots);
    match &spec.train.device {
        DeviceSpec::Cuda(n) => format!("cuda:{n}"),
        DeviceSpec::Gpu(Some(n)) => format!("GPU {n}"),
        _ if gpu > 0.0 && gpu <= 1.0 => "a GPU".to_owned(),
        _ if gpu > 0.0 => format!("{gpu} GPUs"),
        _ if slots > 1 => format!("{slots} slots"),
        _ => "a slot for the CPU".to_owned(),
    }
}
