//! Where the members of attempts fit on one worker.

use std::collections::BTreeMap;
use std::ops::Range;

use super::load::slot_id;
use super::{CPU, Load, gpu, is_mig_slice};
use crate::id::Slot;
use crate::model::place::Place;
use crate::model::unschedulable::Unschedulable;
use crate::model::worker::WorkerInfo;
use crate::spec::{DeviceSpec, Spec};

/// What is handed out to members: one slot, or all slots of one GPU. A range of slot numbers.
type Unit = Range<usize>;

/// A set of units that are interchangeable for a spec: the slots without a GPU, the slots of one
/// shared GPU, or the GPUs of one model.
pub(crate) struct UnitSet<'a> {
    /// The model of the GPUs. Empty if the model does not matter.
    pub model: &'a str,
    pub units: Vec<Unit>,
    /// The number of units that a member needs.
    needed: usize,
}

/// A free place for a member. Better places sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FreePlace<'a> {
    /// The number of attempts that the member would queue behind.
    attempts: usize,
    /// A GPU that is already shared comes before all idle GPUs.
    takes_idle_gpu: bool,
    /// The idle GPU slots of the worker. The fullest machine comes first, so that other machines
    /// stay empty for large trials. Always 0 for members without a GPU, which therefore take
    /// workers in order: each of their slots has its own cores.
    idle_gpu_slots: usize,
    gpu_percent_left: u64,
    pub place: Place,
    pub model: &'a str,
}

/// The sets of units that a worker with these labels and slots offers to the members of a spec.
/// `by_model` says whether each GPU model is a separate set.
///
/// # Errors
/// The worker has too few suitable units for one member.
pub(crate) fn unit_sets<'a>(
    spec: &Spec,
    labels: &'a BTreeMap<String, String>,
    devices: &[impl AsRef<str>],
    by_model: bool,
) -> Result<Vec<UnitSet<'a>>, Unschedulable> {
    let resources = &spec.resources;
    let one_unit_per_slot = |slots: Unit| slots.map(|slot| slot..slot + 1);
    let mut unit_sets: Vec<UnitSet<'a>> = Vec::new();
    let mut problem: Option<Unschedulable> = None;
    let mut end = 0;
    while end < devices.len() {
        let slots = slots_of_device(devices, end);
        let device = devices[end].as_ref();
        end = slots.end;
        if !is_wanted(spec, device) {
            continue;
        }

        if let Err(reason) = gpu::check(spec, labels, device) {
            problem = problem.max(Some(reason));
            continue;
        }

        let model = if by_model && device != CPU {
            gpu::model(labels, device)
        } else {
            ""
        };
        let (units, needed): (Vec<Unit>, usize) = match resources.gpu {
            0.0 => (
                one_unit_per_slot(slots).collect(),
                resources.slots.max(1).into(),
            ),
            gpu if gpu < 1.0 => (
                one_unit_per_slot(slots.clone()).collect(),
                slots_for_gpu_fraction(spec, slots.len()),
            ),
            gpu => (vec![slots], gpu as usize),
        };
        let same_model = unit_sets
            .iter_mut()
            .find(|unit_set| unit_set.model == model);
        match same_model {
            Some(unit_set) if !shares_gpu(spec) => unit_set.units.extend(units),
            _ => unit_sets.push(UnitSet {
                model,
                units,
                needed,
            }),
        }
    }

    unit_sets.retain(|unit_set| unit_set.units.len() >= unit_set.needed);
    if unit_sets.is_empty() {
        Err(problem.unwrap_or_else(|| lack_of_device(spec)))
    } else {
        Ok(unit_sets)
    }
}

impl<'a> UnitSet<'a> {
    /// How many members fit if nothing else runs. Memory is not counted.
    pub fn members_max(&self, spec: &Spec) -> usize {
        let members = self.units.len() / self.needed;
        members.min(members_in_gpu_share(spec, 100))
    }

    /// The free places. All of these places can be used at the same time, if the worker has enough
    /// memory. A slot counts as free if it has fewer attempts than `attempts_max`.
    pub fn free(
        &self,
        spec: &Spec,
        worker: &WorkerInfo,
        load: &Load,
        attempts_max: usize,
    ) -> Vec<FreePlace<'a>> {
        let attempts = |slot: usize| load.attempts(slot_id(worker, slot));
        let is_free = |unit: &&Unit| (unit.start..unit.end).all(|s| attempts(s) < attempts_max);
        let units: Vec<Unit> = self.units.iter().filter(is_free).cloned().collect();
        if units.len() < self.needed {
            return Vec::new();
        }

        let percent_used = |unit: &Unit| load.gpu_percent(slot_id(worker, unit.start));
        let gpu_percent_left = if shares_gpu(spec) {
            100_u64.saturating_sub(self.units.iter().map(percent_used).sum())
        } else {
            100
        };
        let is_idle_gpu = |slot: &usize| worker.slots[*slot].device != CPU && attempts(*slot) == 0;
        let idle_gpu_slots = if spec.resources.gpu > 0.0 {
            (0..worker.slots.len()).filter(is_idle_gpu).count()
        } else {
            0
        };

        let free = |slots: Vec<Slot>| {
            let worker = worker.worker;
            let place = Place { worker, slots };
            FreePlace {
                attempts: load.attempts(place.first()),
                takes_idle_gpu: gpu_percent_left == 100,
                idle_gpu_slots,
                gpu_percent_left,
                place,
                model: self.model,
            }
        };

        let members = members_in_gpu_share(spec, gpu_percent_left);
        combine(&units, self.needed)
            .into_iter()
            .take(members)
            .map(free)
            .collect()
    }
}

/// Makes as many places of `needed` units as possible. Adjacent units come first, since adjacent
/// GPUs often have the fastest interconnect.
fn combine(units: &[Unit], needed: usize) -> Vec<Vec<Slot>> {
    let place = |units: &[Unit]| -> Vec<Slot> {
        let slots = units.iter().cloned().flatten();
        slots.map(|slot| Slot(slot as u16)).collect()
    };

    let mut places = Vec::new();
    let mut leftover = Vec::new();
    for neighbours in units.chunk_by(|a, b| a.end == b.start) {
        let groups = neighbours.chunks_exact(needed);
        leftover.extend_from_slice(groups.remainder());
        places.extend(groups.map(place));
    }
    places.extend(leftover.chunks_exact(needed).map(place));
    places
}

/// How many members fit into this many bytes of memory.
pub(crate) fn members_in_memory(spec: &Spec, bytes: u64) -> usize {
    let members = spec
        .resources
        .memory
        .and_then(|bytes_per_member| bytes.checked_div(bytes_per_member));
    members.map_or(usize::MAX, |n| usize::try_from(n).unwrap_or(usize::MAX))
}

/// How many members fit into `percent` of a GPU. Unlimited if the spec does not share GPUs.
fn members_in_gpu_share(spec: &Spec, percent: u64) -> usize {
    if shares_gpu(spec) {
        (percent / u64::from(spec.resources.gpu_percent())) as usize
    } else {
        usize::MAX
    }
}

fn shares_gpu(spec: &Spec) -> bool {
    spec.resources.gpu > 0.0 && spec.resources.gpu < 1.0
}

/// The number of slots for a fraction of a GPU that has `slots` slots. A fraction in hundredths is
/// rounded down, so that fractions that fit on a GPU together always find slots.
fn slots_for_gpu_fraction(spec: &Spec, slots: usize) -> usize {
    let resources = &spec.resources;
    if resources.gpu_in_percent {
        (resources.gpu_percent() as usize * slots / 100).max(1)
    } else {
        (resources.gpu * slots as f64).ceil() as usize
    }
}

/// The consecutive slots from `first` on that have the same device as `first`.
fn slots_of_device(devices: &[impl AsRef<str>], first: usize) -> Unit {
    let same = devices[first..]
        .iter()
        .take_while(|other| other.as_ref() == devices[first].as_ref());
    first..first + same.count()
}

/// Whether a spec asks for this device, either by name or by type (CPU or GPU).
pub(crate) fn is_wanted(spec: &Spec, device: &str) -> bool {
    let gpu = spec.resources.gpu;
    // A `gpu:` device was found only by burn, the library of the built-in models, so programs
    // cannot use it. A process that has a MIG slice sees no other GPU.
    if (device.starts_with("gpu:") && spec.program.is_some()) || (gpu > 1.0 && is_mig_slice(device))
    {
        return false;
    }

    let matches_device_setting = match spec.train.device {
        DeviceSpec::Cuda(n) => device == format!("cuda:{n}"),
        DeviceSpec::Gpu(Some(n)) => device.split_once(':').map(|(_, n)| n) == Some(&n.to_string()),
        _ => true,
    };
    matches_device_setting && (device == CPU) == (gpu == 0.0)
}

/// Number of adjacent slots that a member needs on a worker if the member starts at the slot
/// `first`. `None` if the member cannot start there.
///
/// The log and orders may give only a member's first slot, and this function supplies the rest. So
/// the result must never change for a stored spec.
///
/// `devices` has the device of each of the worker's slots. A GPU has several consecutive slots, so
/// that an attempt can use a part of the GPU.
pub fn slots_needed(spec: &Spec, devices: &[impl AsRef<str>], first: usize) -> Option<usize> {
    let device = devices.get(first)?.as_ref();
    let gpu = spec.resources.gpu;
    if !is_wanted(spec, device) {
        return None;
    }

    if gpu == 0.0 {
        let requested = usize::from(spec.resources.slots.max(1));
        let cpu_slots = devices[first..]
            .iter()
            .take(requested)
            .filter(|device| device.as_ref() == CPU)
            .count();
        return (cpu_slots == requested).then_some(requested);
    }

    let start = devices.iter().position(|other| other.as_ref() == device)?;
    if gpu < 1.0 {
        let slots = slots_of_device(devices, start);
        let count = slots_for_gpu_fraction(spec, slots.len());
        return (first + count <= slots.end).then_some(count);
    }

    let mut end = first;
    for _ in 0..gpu as usize {
        let device = devices.get(end)?.as_ref();
        let fits = device != CPU && (gpu == 1.0 || !is_mig_slice(device));
        if !fits {
            return None;
        }
        end = slots_of_device(devices, end).end;
    }
    (first == start).then_some(end - first)
}

/// Whether a place has exactly the slots that a member needs.
pub fn is_place_for(spec: &Spec, worker: &WorkerInfo, place: &Place) -> bool {
    let has_slot = |slot: usize| place.slots.contains(&Slot(slot as u16));
    let matches_place = |unit_set: &UnitSet<'_>| {
        let units = unit_set
            .units
            .iter()
            .filter(|unit| (unit.start..unit.end).all(has_slot));
        let (count, slots) = units.fold((0, 0), |(n, slots), unit| (n + 1, slots + unit.len()));
        count == unit_set.needed && slots == place.slots.len()
    };
    let unit_sets = unit_sets(spec, &worker.labels, &worker.slots, false);
    unit_sets.is_ok_and(|unit_sets| unit_sets.iter().any(matches_place))
}

/// Names the device or slots that a member needs.
pub(crate) fn lack_of_device(spec: &Spec) -> Unschedulable {
    let gpu = spec.resources.gpu;
    let slots = spec.resources.slots;
    let device = match &spec.train.device {
        DeviceSpec::Cuda(n) => format!("cuda:{n}"),
        DeviceSpec::Gpu(Some(n)) => format!("GPU {n}"),
        _ if gpu > 0.0 && gpu <= 1.0 => "a GPU".to_owned(),
        _ if gpu > 0.0 => format!("{gpu} GPUs"),
        _ if slots > 1 => format!("{slots} slots"),
        _ => "a slot for the CPU".to_owned(),
    };
    Unschedulable::NoSlotWithDevice { device }
}
