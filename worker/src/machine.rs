//! Describes this machine.

use bonfire_domain::WorkerId;
use bonfire_domain::order::{SlotInfo, WorkerInfo};
use bonfire_domain::placement::{PROGRAMS, TORCH, model_label};

use crate::cgroup;
use crate::config::WorkerConfig;
use crate::gpus::{self, Gpu};

/// The device of a slot without a GPU.
const CPU: &str = "cpu";

/// Number of cores that this process may use.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Number of slots without a GPU.
fn cpu_slots(config: &WorkerConfig) -> u16 {
    config
        .slots
        .unwrap_or_else(|| u16::try_from(cores()).unwrap_or(u16::MAX))
        .max(1)
}

/// A random number from the operating system, which can be part of a secret.
///
/// # Errors
/// The system has no random numbers.
pub fn random() -> std::io::Result<u64> {
    getrandom::u64().map_err(|e| std::io::Error::other(e.to_string()))
}

/// Number of threads for an attempt: its share of the cores. Slots with and without a GPU share the cores separately, so all attempts
/// together may have twice as many threads as there are cores.
///
/// `used`: the slots of the attempt; `all`: those of the worker.
pub fn threads(cores: usize, all: &[SlotInfo], used: &[SlotInfo]) -> usize {
    let is_cpu = |slot: &&SlotInfo| slot.device == CPU;
    let same_kind = match used.first() {
        Some(first) if first.device != CPU => all.len() - all.iter().filter(is_cpu).count(),
        _ => all.iter().filter(is_cpu).count(),
    };
    (cores * used.len() / same_kind.max(1)).max(1)
}

/// The description with which the worker registers. Reads the running binary, so call it only once.
pub fn worker_info(config: &WorkerConfig, worker: WorkerId, gpus: &[Gpu]) -> WorkerInfo {
    let name = config.name.clone();
    let name = name.unwrap_or_else(|| {
        let host = host_name().unwrap_or_else(|| "worker".to_owned());
        format!("{host}-{:04}", worker.0 % 10_000)
    });
    let slot = |device: &str| SlotInfo {
        device: device.to_owned(),
    };
    let mut slots = vec![slot(CPU); usize::from(cpu_slots(config))];
    for gpu in gpus {
        slots.extend(vec![slot(&gpu.device); gpu.slots()]);
    }
    let mut labels = gpus::labels(gpus);
    labels.extend(config.labels.clone());
    let runs_programs = if config.programs { "yes" } else { "no" };
    let models = bonfire_engine::registered().into_iter();
    labels.extend(models.map(|name| (model_label(&name), "yes".to_owned())));
    if bonfire_engine::HAS_TORCH {
        labels.insert(TORCH.to_owned(), "yes".to_owned());
    }
    labels.insert(PROGRAMS.to_owned(), runs_programs.to_owned());
    WorkerInfo {
        worker,
        name,
        slots,
        labels,
        memory: memory(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        numerics: bonfire_engine::numerics_class(),
    }
}

pub fn host_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().to_owned()).filter(|name| !name.is_empty())
}

/// Memory for this worker in bytes: that of the machine or its container; 0 if it is unknown.
fn memory() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = line.and_then(|l| l.split_whitespace().next()?.parse::<u64>().ok());
    let total = kib.unwrap_or_default() * 1_024;
    match cgroup::memory_max() {
        Some(limit) if total == 0 || limit < total => limit,
        _ => total,
    }
}
