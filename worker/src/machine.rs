//! Describes this machine.

use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use bonfire_domain::WorkerId;
use bonfire_domain::order::{SlotInfo, WorkerInfo};
use bonfire_domain::placement::{CPU, PROGRAMS, PYTHON, TORCH, model_label};
use nix::sys::statfs::{Statfs, statfs};

use crate::cgroup;
use crate::config::WorkerConfig;
use crate::gpus::{self, Gpu};
use crate::slurm::SlurmJob;

/// The type numbers of NFS, Lustre, GPFS, BeeGFS, Ceph, CIFS, SMB2 and FUSE.
const NETWORK_FILE_SYSTEMS: [u32; 8] = [
    0x6969,
    0x0BD0_0BD0,
    0x4750_4653,
    0x1983_0326,
    0x00C3_6400,
    0xFF53_4D42,
    0xFE53_4D42,
    0x6573_5546,
];

/// Number of cores that this process may use.
pub fn cores() -> usize {
    let of_system = std::thread::available_parallelism().map_or(1, usize::from);
    let of_job = SlurmJob::current().and_then(|job| job.cores);
    of_system.min(of_job.unwrap_or(usize::MAX))
}

/// Whether other machines may use this folder, too. Locks on network file systems often only hold within one machine.
pub fn may_be_shared(folder: &Path) -> bool {
    let folder = std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned());
    let found = folder.ancestors().find_map(|path| statfs(path).ok());
    let is_network =
        |found: Statfs| NETWORK_FILE_SYSTEMS.contains(&(found.filesystem_type().0 as u32));
    SlurmJob::current().is_some() || found.is_some_and(is_network)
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
    if config.programs {
        static VERSION: LazyLock<Option<String>> = LazyLock::new(python_version);
        labels.extend(VERSION.clone().map(|version| (PYTHON.to_owned(), version)));
    }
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

/// The version of `python3` without its last part, such as `3.12`.
fn python_version() -> Option<String> {
    let output = Command::new("python3").arg("-V").output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    let mut parts = text.strip_prefix("Python ")?.split('.');
    Some(format!("{}.{}", parts.next()?, parts.next()?))
}

pub fn host_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().to_owned()).filter(|name| !name.is_empty())
}

/// Memory for this worker in bytes: that of the machine, its container or its job; 0 if it is unknown.
pub fn memory() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = line.and_then(|l| l.split_whitespace().next()?.parse::<u64>().ok());
    let of_job = SlurmJob::current().and_then(|job| job.memory);
    let limits = [kib.map(|kib| kib * 1_024), cgroup::memory_max(), of_job];
    limits.into_iter().flatten().min().unwrap_or_default()
}
