//! Finds the GPUs of this worker, and selects GPUs for programs. A GPU has a number in the fleet,
//! but processes get the GPU's UUID, because each library numbers GPUs in its own way.

mod amd;
mod cache;
pub mod check;
mod claims;
mod discovery;
mod install;
mod monitor;
mod nvidia;
mod nvrtc;
mod probe;
mod task;
mod toolkit;
mod use_marks;

use std::collections::BTreeMap;
use std::path::Path;

use bonfire_domain::placement::{
    GPU_MEMORY, GPU_MODEL, GpuSupport, SLOTS_PER_GPU, describe_gpu, gpu_id_label, is_mig_slice,
};
use bonfire_engine::HAS_GPU;
use bonfire_runtime::machine::host_name;
use bonfire_runtime::machine::slurm::SlurmJob;
use bonfire_runtime::protocol::frames::LocalGpu;
use itertools::Itertools;
use probe::Probe;

pub use claims::GpuClaims;
pub use discovery::{DiscoveredGpus, current_variables};
pub use install::{CudaStatus, InstallReport, install_nvrtc};
pub use monitor::{DriverAnswer, GpuMonitor, Reading};
pub use nvidia::library::reload as reload_library;
pub use task::{TASK_ARGUMENT, task_main};
pub use use_marks::UseMarks;

const CUDA_VISIBLE: &str = "CUDA_VISIBLE_DEVICES";
const ROCR_VISIBLE: &str = "ROCR_VISIBLE_DEVICES";
const HIP_VISIBLE: &str = "HIP_VISIBLE_DEVICES";

const HAS_CUDA: bool = cfg!(feature = "cuda");
const BUILD_WITH_CUDA: &str = "this machine has an NVIDIA GPU, but this build has no CUDA for built-in models; \
in a checkout, run `cargo build --release --locked --features cuda`, and use target/release/bonfire, also for workers";

/// Which GPUs to use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Gpus {
    /// All GPUs that the drivers report and this process may use.
    #[default]
    Auto,
    /// Only these GPUs. Each entry is a number or a name as in `CUDA_VISIBLE_DEVICES`, or a name in
    /// the fleet such as `rocm:0`.
    These(Vec<String>),
}

/// A whole GPU, which may be divided into MIG slices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Card {
    pub number: usize,
    pub uuid: String,
}

/// A GPU or a MIG slice.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gpu {
    /// Name in the fleet: `cuda:0`, `cuda:MIG-UUID`, `rocm:0`, or `gpu:0` if only Vulkan knows it.
    pub device: String,
    /// The value that selects this GPU for a process: the UUID, or the number if the GPU has no
    /// UUID.
    pub id: String,
    /// The whole GPU. `None` if no driver has listed the GPU.
    pub card: Option<Card>,
    /// The PCI address, such as `0000:3b:00.0`. Identifies this GPU in Vulkan's list.
    pub pci_address: Option<String>,
    pub name: Option<String>,
    /// In bytes.
    pub memory: Option<u64>,
    pub driver: Option<String>,
    /// The result of testing, at the worker's start, whether built-in models can use the GPU.
    pub support: GpuSupport,
    /// The output of a failed test's process, for the report of `worker check`.
    pub failure_details: Vec<String>,
    /// How built-in models use this GPU. `None` if they cannot.
    pub for_builtin_models: Option<LocalGpu>,
    /// The GPU's CUDA device number at the time of listing, if that number is certain.
    pub cuda_number: Option<usize>,
    /// Whether the driver could not describe the GPU, because the GPU was lost or broken.
    pub was_lost: bool,
}

impl Gpu {
    /// Number of consecutive slots for this GPU.
    pub fn slots(&self) -> usize {
        if is_mig_slice(&self.device) || self.device.starts_with("gpu:") {
            1
        } else {
            SLOTS_PER_GPU
        }
    }

    /// Logs the result of the GPU's test.
    fn log(&self) {
        let device = &self.device;
        let problem = self.support.problem.as_deref();
        match (&self.support.numerics, problem.unwrap_or_default()) {
            (Some(numerics), "") => tracing::info!("built-in models use {device} as {numerics}"),
            (Some(numerics), reason) => {
                tracing::warn!("built-in models use {device} as {numerics}: {reason}")
            }
            // No line for each GPU: the module's function `log` says once which build is needed.
            (None, _) if !HAS_GPU && self.is_nvidia() => {}
            // A user who runs a CPU-only build on this machine needs no warning.
            (None, reason) if !HAS_GPU => {
                tracing::info!("built-in models cannot use {device}: {reason}")
            }
            (None, reason) => {
                tracing::warn!("built-in models cannot use {device}: {reason}")
            }
        }
    }

    /// The NUMA node of this GPU. `None` on a machine without NUMA, where the kernel says -1.
    pub fn numa_node(&self) -> Option<usize> {
        let file = format!(
            "/sys/bus/pci/devices/{}/numa_node",
            self.pci_address.as_ref()?
        );
        std::fs::read_to_string(file).ok()?.trim().parse().ok()
    }

    /// What identifies this GPU on this machine. `None` for a mere number that no driver has
    /// confirmed: Slurm gives each job's first GPU the number 0.
    fn local_id(&self) -> Option<&str> {
        if self.has_uuid() {
            Some(&self.id)
        } else if self.pci_address.is_some() {
            self.pci_address.as_deref()
        } else {
            self.card.as_ref().map(|_| self.device.as_str())
        }
    }

    /// What identifies this GPU among all machines. `None` for a lost GPU, which gets its UUID when
    /// it is back.
    fn fleet_id(&self) -> Option<String> {
        if self.was_lost {
            None
        } else if self.has_uuid() {
            Some(self.id.clone())
        } else {
            Some(format!("{} of {}", self.local_id()?, host_name()?))
        }
    }

    fn has_uuid(&self) -> bool {
        self.id.contains('-')
    }

    fn is_nvidia(&self) -> bool {
        self.device.starts_with("cuda:")
    }

    /// A GPU that no driver has described.
    fn unlisted(name: &str) -> Gpu {
        let (kind, id) = name.split_once(':').unwrap_or(("cuda", name));
        Gpu {
            device: format!("{kind}:{id}"),
            id: id.to_owned(),
            ..Gpu::default()
        }
    }

    /// A GPU that only Vulkan lists, with its number in Vulkan's list.
    fn vulkan_only(number: usize) -> Gpu {
        Gpu {
            card: Some(Card {
                number,
                uuid: String::new(),
            }),
            ..Gpu::unlisted(&format!("gpu:{number}"))
        }
    }

    /// Whether an entry of a list such as `CUDA_VISIBLE_DEVICES` names this GPU, by number or by a
    /// prefix of the UUID.
    fn has_name(&self, name: &str) -> bool {
        let card = self.card.as_ref();
        if let Ok(number) = name.parse::<usize>() {
            return card.is_some_and(|card| card.number == number);
        }

        let is_prefix_of = |uuid: &str| name.contains('-') && uuid.starts_with(name);
        name == self.device
            || card.is_some_and(|card| is_prefix_of(&card.uuid))
            || is_prefix_of(&self.id)
    }
}

/// Finds the GPUs of this worker, and tests whether built-in models can use them.
///
/// - `folder`: where compiled kernels are cached.
///
/// # Errors
/// The configuration names a GPU that the driver does not have.
pub async fn find(selection: &Gpus, folder: &Path) -> Result<DiscoveredGpus, String> {
    let probe = Probe::new(folder);
    let mut discovered = list(selection, &probe).await?;
    discovered.gpus = probe.test_all(discovered.gpus).await;
    Ok(discovered)
}

/// Like [`find`], but claims the GPUs, and leaves out the GPUs that another worker has claimed.
///
/// # Errors
/// As [`find`].
pub async fn find_and_claim(
    selection: &Gpus,
    folder: &Path,
    claims: &mut GpuClaims,
) -> Result<DiscoveredGpus, String> {
    let probe = Probe::new(folder);
    let mut discovered = list(selection, &probe).await?;
    discovered.of_other_workers = claims.claim(&mut discovered.gpus).await;
    discovered.gpus = probe.test_all(discovered.gpus).await;
    Ok(discovered)
}

/// The selected GPUs, untested.
async fn list(selection: &Gpus, probe: &Probe) -> Result<DiscoveredGpus, String> {
    let slurm_gpus = match SlurmJob::current() {
        Some(job) if *selection == Gpus::Auto => Some(job.gpus),
        _ => None,
    };
    if *selection == Gpus::These(Vec::new()) || slurm_gpus.as_ref().is_some_and(Vec::is_empty) {
        return Ok(DiscoveredGpus::default());
    }

    let nvidia_gpus = nvidia::list_with_timeout().await;
    let mut all = nvidia_gpus.clone().unwrap_or_default();
    if all.is_empty() {
        all = amd::all(Path::new("/"));
    }

    let mut driver_error = None;
    if all.is_empty() {
        driver_error = nvidia_gpus.err();
        all = (0..probe.vulkan().await.len())
            .map(Gpu::vulkan_only)
            .collect();
    }

    let has_driver = all.iter().any(|gpu| !gpu.device.starts_with("gpu:"));
    let gpus = match (selection, &slurm_gpus) {
        (Gpus::These(names), _) => configured(&all, names)?,
        (Gpus::Auto, Some(names)) if !has_driver => configured(&[], names)?,
        (Gpus::Auto, _) => visible(all, |name| std::env::var(name).ok()),
    };
    Ok(DiscoveredGpus {
        gpus,
        driver_error,
        of_other_workers: Vec::new(),
    })
}

/// Logs which GPUs a worker leaves to others, and what built-in models can do with its own GPUs.
pub fn log(discovered: &DiscoveredGpus) {
    if !discovered.of_other_workers.is_empty() {
        tracing::warn!(
            "this worker leaves out {}, which another worker of the fleet already offers; \
             stop that worker and restart this one, or restart both with --gpus to divide or share the GPUs",
            discovered.of_other_workers.join(", ")
        );
    }

    let gpus = &discovered.gpus;
    gpus.iter().for_each(Gpu::log);
    if !HAS_CUDA && gpus.iter().any(Gpu::is_nvidia) {
        tracing::info!("{BUILD_WITH_CUDA}");
    }
}

/// Says how to build with CUDA, if this build lacks CUDA and this process may use an NVIDIA GPU.
pub async fn advice_on_cuda() -> Option<&'static str> {
    if HAS_CUDA {
        return None;
    }
    let all = nvidia::list_with_timeout().await.ok()?;
    let usable = visible(all, |name| std::env::var(name).ok());
    (!usable.is_empty()).then_some(BUILD_WITH_CUDA)
}

/// The GPUs that the worker's environment variables leave visible.
fn visible(all: Vec<Gpu>, variable: impl Fn(&str) -> Option<String>) -> Vec<Gpu> {
    match all.first().and_then(|gpu| gpu.device.split(':').next()) {
        Some("cuda") => select(all, variable(CUDA_VISIBLE)),
        Some("rocm") => {
            // HIP selects among the GPUs that ROCr leaves visible, and renumbers them.
            let mut rocr_gpus = select(all, variable(ROCR_VISIBLE));
            for (number, gpu) in rocr_gpus.iter_mut().enumerate() {
                gpu.card = Some(Card {
                    number,
                    uuid: gpu.id.clone(),
                });
            }
            select(rocr_gpus, variable(HIP_VISIBLE).or(variable(CUDA_VISIBLE)))
        }
        _ => all,
    }
}

/// The GPUs that a list names, in the list's order. As in CUDA, the list ends at the first name
/// that matches no GPU.
fn select(mut all: Vec<Gpu>, list: Option<String>) -> Vec<Gpu> {
    let Some(list) = list else {
        return all;
    };

    let mut selected = Vec::new();
    for name in list.split(',').map(str::trim) {
        let before = selected.len();
        selected.extend(all.extract_if(.., |gpu| gpu.has_name(name)));
        if selected.len() == before {
            break;
        }
    }
    selected
}

/// The GPUs that the configuration names. A name that no driver can confirm is accepted unchecked.
fn configured(all: &[Gpu], names: &[String]) -> Result<Vec<Gpu>, String> {
    let has_driver = all.iter().any(|gpu| !gpu.device.starts_with("gpu:"));
    let mut gpus = Vec::new();
    for name in names {
        let mut matching: Vec<Gpu> = all
            .iter()
            .filter(|gpu| gpu.has_name(name))
            .cloned()
            .collect();
        // The driver does not report the UUID of a lost GPU, so an unknown UUID may name that GPU.
        let was_lost = name.contains('-') && all.iter().any(|gpu| gpu.was_lost);
        if matching.is_empty() && has_driver && !name.starts_with("gpu:") && !was_lost {
            let devices = all.iter().map(|gpu| &gpu.device).join(", ");
            return Err(format!(
                "gpus: this machine has no GPU {name}; it has {devices}"
            ));
        }

        if matching.is_empty() {
            matching.push(Gpu {
                was_lost,
                ..Gpu::unlisted(name)
            });
        }
        matching.retain(|gpu| !gpus.contains(gpu));
        gpus.append(&mut matching);
    }
    Ok(gpus)
}

/// Labels of the worker that describe its GPUs.
pub fn labels(gpus: &[Gpu]) -> BTreeMap<String, String> {
    let mut labels: BTreeMap<String, String> = gpus
        .iter()
        .flat_map(|gpu| gpu.support.labels(&gpu.device))
        .collect();
    labels.extend(
        gpus.iter()
            .flat_map(|gpu| describe_gpu(&gpu.device, gpu.name.clone(), gpu.memory)),
    );
    labels.extend(
        gpus.iter()
            .filter_map(|gpu| Some((gpu_id_label(&gpu.device), gpu.fleet_id()?))),
    );

    let mut add = |key: &str, value: &dyn Fn(&Gpu) -> Option<String>| {
        // Sorted for `dedup`: with MIG, equal names need not be adjacent.
        let values: Vec<String> = gpus.iter().filter_map(value).sorted().dedup().collect();
        if !values.is_empty() {
            labels.insert(key.to_owned(), values.join(", "));
        }
    };
    add(GPU_MODEL, &|gpu| gpu.name.clone());
    add(GPU_MEMORY, &|gpu| {
        Some(format!("{} GiB", gpu.memory? >> 30))
    });
    add("gpu-driver", &|gpu| gpu.driver.clone());
    labels
}

/// Environment variables that select GPUs for a process.
///
/// - `devices`: the fleet names of the process's GPUs.
/// - `all`: the GPUs of the worker.
pub fn variables(devices: &[&str], all: &[Gpu]) -> Vec<(String, String)> {
    let ids: Vec<&str> = devices
        .iter()
        .filter_map(|device| all.iter().find(|gpu| gpu.device == *device))
        .map(|gpu| gpu.id.as_str())
        .collect();
    let numbers: Vec<String> = (0..ids.len()).map(|number| number.to_string()).collect();

    let variables = if !all.iter().any(|gpu| gpu.device.starts_with("rocm:")) {
        // A GPU without a UUID is selected by number, so CUDA must number the GPUs as the driver
        // does. By default, CUDA gives number 0 to the fastest GPU.
        vec![
            (CUDA_VISIBLE, ids.join(",")),
            ("CUDA_DEVICE_ORDER", "PCI_BUS_ID".to_owned()),
        ]
    } else if ids.is_empty() {
        // HIP does not accept an empty list. -1 hides all devices.
        vec![(HIP_VISIBLE, "-1".to_owned())]
    } else {
        // HIP also reads the other two variables, so the process must not inherit the worker's
        // values.
        vec![
            (ROCR_VISIBLE, ids.join(",")),
            (HIP_VISIBLE, numbers.join(",")),
            (CUDA_VISIBLE, numbers.join(",")),
        ]
    };

    variables
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Three GPUs with the UUIDs `GPU-0a` and so on.
    fn three(kind: &str) -> Vec<Gpu> {
        let gpu = |number| Gpu {
            id: format!("GPU-{number}a"),
            card: Some(Card {
                number,
                uuid: format!("GPU-{number}a"),
            }),
            ..Gpu::unlisted(&format!("{kind}:{number}"))
        };
        (0..3).map(gpu).collect()
    }

    /// GPU 2 has two slices.
    fn with_slices() -> Vec<Gpu> {
        let mut gpus = three("cuda");
        let card = gpus.pop().unwrap().card;
        gpus.extend(["MIG-x", "MIG-y"].map(|name| Gpu {
            card: card.clone(),
            ..Gpu::unlisted(name)
        }));
        gpus
    }

    fn ids(gpus: &[Gpu]) -> String {
        let ids: Vec<&str> = gpus.iter().map(|gpu| gpu.id.as_str()).collect();
        ids.join(" ")
    }

    #[track_caller]
    fn check(all: Vec<Gpu>, variables: &[(&str, &str)], expected: &str) {
        let variables: BTreeMap<_, _> = variables.iter().copied().collect();
        let found = visible(all, |name| variables.get(name).map(|v| (*v).to_owned()));
        assert_eq!(ids(&found), expected, "{variables:?}");
    }

    #[test]
    fn gpus_hidden_from_the_worker_are_not_offered() {
        check(with_slices(), &[], "GPU-0a GPU-1a MIG-x MIG-y");
        for (list, expected) in [
            ("1,2", "GPU-1a MIG-x MIG-y"),
            ("", ""),
            ("-1", ""),
            ("1,-1,0", "GPU-1a"),
            ("GPU-1, 0", "GPU-1a GPU-0a"),
            ("GPU-2a", "MIG-x MIG-y"),
            ("MIG-y", "MIG-y"),
            ("GPU-7", ""),
        ] {
            check(with_slices(), &[(CUDA_VISIBLE, list)], expected);
        }
    }

    #[test]
    fn hip_selects_among_the_gpus_of_rocr() {
        let rocr = (ROCR_VISIBLE, "2,1");
        check(three("rocm"), &[rocr], "GPU-2a GPU-1a");
        check(three("rocm"), &[(HIP_VISIBLE, "1")], "GPU-1a");
        check(three("rocm"), &[rocr, (HIP_VISIBLE, "0")], "GPU-2a");
        check(three("rocm"), &[rocr, (CUDA_VISIBLE, "1")], "GPU-1a");
    }

    #[test]
    fn configured_gpus_must_exist_if_a_driver_can_tell() {
        let found = |all: &[Gpu], names: &str| {
            let names: Vec<String> = names.split(',').map(str::to_owned).collect();
            configured(all, &names).map_or_else(|problem| problem, |gpus| ids(&gpus))
        };
        assert_eq!(found(&with_slices(), "2,cuda:0,0"), "MIG-x MIG-y GPU-0a");
        assert_eq!(found(&three("rocm"), "1"), "GPU-1a");
        assert_eq!(found(&[], "4,rocm:5"), "4 5");
        let refusal = "gpus: this machine has no GPU 7; it has cuda:0, cuda:1, cuda:2";
        assert_eq!(found(&three("cuda"), "7"), refusal);
    }

    #[test]
    fn labels_name_each_kind_of_gpu_once() {
        let gpu = |name: &str| Gpu {
            name: Some(name.to_owned()),
            device: name.replace("MIG ", "cuda:"),
            ..Gpu::default()
        };
        let slices = ["MIG 1g", "MIG 2g", "MIG 1g", "MIG 2g"].map(gpu);
        let expected = [
            ("gpu", "MIG 1g, MIG 2g"),
            ("device.cuda:1g.model", "MIG 1g"),
            ("device.cuda:2g.model", "MIG 2g"),
        ]
        .map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(labels(&slices), BTreeMap::from(expected));
    }

    #[test]
    fn a_gpu_without_a_uuid_is_identified_by_its_place_on_its_host() {
        let id = |gpu: Gpu| {
            let label = gpu_id_label(&gpu.device);
            labels(&[gpu]).remove(&label)
        };
        let host = host_name().unwrap();
        let with_address = Gpu {
            pci_address: Some("0000:3b:00.0".to_owned()),
            ..Gpu::unlisted("rocm:1")
        };

        assert_eq!(id(three("cuda").remove(1)).unwrap(), "GPU-1a");
        assert_eq!(id(with_address).unwrap(), format!("0000:3b:00.0 of {host}"));
        assert_eq!(id(Gpu::vulkan_only(1)).unwrap(), format!("gpu:1 of {host}"));
        // No driver has confirmed this number.
        assert_eq!(id(Gpu::unlisted("cuda:0")), None);
    }

    #[test]
    fn programs_see_only_their_gpus() {
        let shown = |devices: &[&str], kind: &str| {
            let variables = variables(devices, &three(kind)).into_iter();
            let visible = variables
                .filter(|(name, _)| name.ends_with("_VISIBLE_DEVICES"))
                .map(|(name, value)| format!("{}={value}", &name[..name.len() - 16]));
            visible.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(shown(&["cuda:1", "cuda:2"], "cuda"), "CUDA=GPU-1a,GPU-2a");
        assert_eq!(shown(&["cpu"], "cuda"), "CUDA=");
        assert_eq!(shown(&["rocm:1"], "rocm"), "ROCR=GPU-1a HIP=0 CUDA=0");
        assert_eq!(shown(&["cpu"], "rocm"), "HIP=-1");
    }
}
