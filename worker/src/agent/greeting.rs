//! How the worker describes itself to the coordinator.

use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use bonfire_domain::WorkerId;
use bonfire_domain::model::worker::{SlotInfo, WorkerInfo};
use bonfire_domain::placement::{
    ACCOUNTS, CPU, PLATFORM, PROGRAMS, PYTHON, SHARED, TORCH, model_label,
};
use bonfire_domain::spec::Platform;
use bonfire_runtime::machine::{cores, host_name, memory};
use itertools::Itertools;

use crate::config::WorkerConfig;
use crate::gpus::{self, DiscoveredGpus};

/// The label that tells the operator why a worker lacks some GPUs of its machine.
const GPUS_OF_OTHERS: &str = "gpus-of-another-worker";

/// The description with which the worker registers. Call it only once, because it reads the file of
/// the running binary.
pub fn worker_info(
    config: &WorkerConfig,
    worker: WorkerId,
    discovered: &DiscoveredGpus,
) -> WorkerInfo {
    let gpus = &discovered.gpus;
    let slot = |device: &str| SlotInfo {
        device: device.to_owned(),
    };
    let mut slots = vec![slot(CPU); usize::from(cpu_slots(config))];
    for gpu in gpus {
        slots.extend(vec![slot(&gpu.device); gpu.slots()]);
    }

    let mut labels = gpus::labels(gpus);
    if !discovered.of_other_workers.is_empty() {
        let devices = discovered.of_other_workers.join(", ");
        labels.insert(GPUS_OF_OTHERS.to_owned(), devices);
    }
    if config.programs {
        static PYTHON_VERSION: LazyLock<Option<String>> = LazyLock::new(python_version);
        if let Some(version) = PYTHON_VERSION.clone() {
            labels.insert(PYTHON.to_owned(), version);
        }
        static OWN_PLATFORM: LazyLock<Platform> = LazyLock::new(platform);
        labels.insert(PLATFORM.to_owned(), OWN_PLATFORM.to_string());
    }

    labels.extend(config.labels.clone());
    labels.remove(ACCOUNTS);
    if config.accounts {
        labels.insert(ACCOUNTS.to_owned(), "yes".to_owned());
    }

    if !config.shared.is_empty() {
        let mut paths = config.shared.iter().map(|path| resolve_symlinks(path));
        labels.insert(SHARED.to_owned(), paths.join(":"));
    }

    for model in bonfire_engine::registered() {
        labels.insert(model_label(&model), "yes".to_owned());
    }
    if bonfire_engine::HAS_TORCH {
        labels.insert(TORCH.to_owned(), "yes".to_owned());
    }

    let runs_programs = if config.programs { "yes" } else { "no" };
    labels.insert(PROGRAMS.to_owned(), runs_programs.to_owned());

    WorkerInfo {
        worker,
        name: name(config, worker),
        slots,
        labels,
        memory: memory(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        numerics: bonfire_engine::numerics_class(),
    }
}

/// Resolves symbolic links, as clients do. A path whose disk is not mounted yet is used as given.
fn resolve_symlinks(path: &Path) -> String {
    path.canonicalize()
        .as_deref()
        .unwrap_or(path)
        .display()
        .to_string()
}

pub fn name(config: &WorkerConfig, worker: WorkerId) -> String {
    config.name.clone().unwrap_or_else(|| {
        let host = host_name().unwrap_or_else(|| "worker".to_owned());
        format!("{host}-{:04}", worker.0 % 10_000)
    })
}

/// Number of slots without a GPU.
fn cpu_slots(config: &WorkerConfig) -> u16 {
    config
        .slots
        .unwrap_or_else(|| u16::try_from(cores()).unwrap_or(u16::MAX))
        .max(1)
}

fn platform() -> Platform {
    let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output();
    let text = output
        .ok()
        .and_then(|output| String::from_utf8(output.stdout).ok());
    Platform {
        architecture: std::env::consts::ARCH.to_owned(),
        glibc: text.and_then(|text| Platform::parse_version(text.strip_prefix("glibc ")?)),
    }
}

/// The version of `python3` without its last part, such as `3.12`.
fn python_version() -> Option<String> {
    let output = Command::new("python3").arg("-V").output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    let mut parts = text.strip_prefix("Python ")?.split('.');
    Some(format!("{}.{}", parts.next()?, parts.next()?))
}
