//! What a spec needs of a worker, and which slots of one worker suit the spec.
//! `leader/placement.rs` chooses among the workers of a fleet.

pub(crate) mod capacity;
mod fit;
pub(crate) mod gpu;
mod load;
mod requirements;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::model::worker::{SlotInfo, WorkerInfo};
use crate::spec::Spec;
use capacity::{FreePlace, UnitSet, members_in_memory, unit_sets};
pub(crate) use fit::check_worker_fit;

use crate::model::unschedulable::Unschedulable;
pub use capacity::{is_place_for, slots_needed};
pub use gpu::{
    GPU_MEMORY, GPU_MODEL, GpuSupport, describe_gpu, gpu_id, gpu_id_label, is_gpu_label,
    is_mig_slice, numerics_class, smallest_gpu, trains_on_gpu,
};
pub use load::{Load, QUEUE_PER_SLOT};
pub use requirements::ResourceRequirements;

/// Label of workers that run users' programs.
pub const PROGRAMS: &str = "programs";

/// Label with the version of a worker's `python3`, such as `3.12`. A pickled function runs only on
/// the Python version that pickled the function.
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

pub(crate) fn memory_left(worker: &WorkerInfo, load: &Load) -> u64 {
    worker
        .memory
        .saturating_sub(load.memory_bytes(worker.worker))
}

pub(crate) fn members_max(spec: &Spec, unit_sets: &[UnitSet<'_>]) -> usize {
    unit_sets
        .iter()
        .map(|unit_set| unit_set.members_max(spec))
        .sum()
}

/// The worker's labels, bytes of memory and slots, as [`must_mix_models`] takes them.
pub fn labels_memory_and_slots(
    worker: &WorkerInfo,
) -> (&BTreeMap<String, String>, u64, &[SlotInfo]) {
    (&worker.labels, worker.memory, &worker.slots)
}

/// Whether an attempt fits on these workers only with GPUs of several models, even when the
/// workers are idle. The attempt then gets mixed GPUs, instead of waiting forever.
///
/// - `workers`: each worker's labels, bytes of memory, and slot devices.
pub fn must_mix_models<'a, D: AsRef<str> + 'a>(
    spec: &Spec,
    workers: impl Iterator<Item = (&'a BTreeMap<String, String>, u64, &'a [D])>,
) -> bool {
    let members_requested = usize::from(spec.resources.min_workers());
    let mut members_on_any_model = 0;
    let mut members_by_model = BTreeMap::<&str, usize>::new();
    for (labels, memory, devices) in workers {
        let Ok(members) = check_fit(spec, labels, memory, devices) else {
            continue;
        };
        members_on_any_model += members;

        let mut on_worker = BTreeMap::<&str, usize>::new();
        for unit_set in unit_sets(spec, labels, devices, true).unwrap_or_default() {
            *on_worker.entry(unit_set.model).or_default() += unit_set.members_max(spec);
        }

        for (model, model_members) in on_worker {
            let total = members_by_model.entry(model).or_default();
            *total += model_members.min(members);
            if *total >= members_requested {
                return false;
            }
        }
    }

    members_on_any_model >= members_requested
}

/// The number of GPUs that one member of an attempt counts as, in hundredths of a GPU.
pub fn gpu_share(spec: &Spec) -> u32 {
    spec.resources.gpu_percent()
}

/// Whether an attempt of this spec may have more than one GPU.
pub fn has_several_gpus(spec: &Spec) -> bool {
    let resources = &spec.resources;
    resources.gpu > 1.0 || (resources.gpu > 0.0 && resources.workers > 1)
}

/// Whether a single idle slot may not be enough for an attempt of this spec.
pub fn needs_more_than_one_slot(spec: &Spec) -> bool {
    let resources = &spec.resources;
    resources.slots > 1
        || resources.gpu > 0.0
        || resources.workers > 1
        || resources.memory.is_some()
}

/// Whether a sweep has the first claim to a slot that one of its attempts has freed. Such a sweep
/// does not queue its next attempt on the busy slot, but asks for the slot once it is free.
pub fn reuses_slots(spec: &Spec) -> bool {
    spec.resources.preempt || spec.parallel_max().is_some()
}

/// Whether an attempt of this spec has its slots exclusively, so that no other attempt may queue
/// behind it.
pub fn holds_slots_alone(spec: &Spec) -> bool {
    needs_more_than_one_slot(spec) || spec.is_server() || reuses_slots(spec)
}

/// How many members of this spec's attempts a worker can run at a time. The result is at least one.
/// `memory` is in bytes.
///
/// # Errors
/// What the worker lacks.
pub fn check_fit(
    spec: &Spec,
    labels: &BTreeMap<String, String>,
    memory: u64,
    devices: &[impl AsRef<str>],
) -> Result<usize, Unschedulable> {
    check_worker_fit(spec, labels, memory)?;
    let members = members_max(spec, &unit_sets(spec, labels, devices, false)?);
    Ok(members.min(members_in_memory(spec, memory)))
}

/// Reserves free places on a worker for up to `members_requested` members, by adding them to
/// `load`. Returns the number of members that fit.
pub fn reserve_free_places(
    spec: &Spec,
    worker: &WorkerInfo,
    load: &mut Load,
    members_requested: usize,
) -> usize {
    if check_worker_fit(spec, &worker.labels, worker.memory).is_err() {
        return 0;
    }

    let unit_sets = unit_sets(spec, &worker.labels, &worker.slots, false).unwrap_or_default();
    let mut free: Vec<FreePlace<'_>> = unit_sets
        .iter()
        .flat_map(|unit_set| unit_set.free(spec, worker, load, 1))
        .collect();
    free.sort_unstable();
    free.truncate(members_requested.min(members_in_memory(spec, memory_left(worker, load))));

    for candidate in &free {
        load.add(spec, &candidate.place);
    }
    free.len()
}
