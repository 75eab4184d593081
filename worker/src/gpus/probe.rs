//! Tests GPUs before a worker offers them for built-in models. NVIDIA's GPUs are tested with CUDA,
//! and with Vulkan if CUDA fails. Other GPUs are tested with Vulkan.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bonfire_domain::placement::GpuSupport;
use bonfire_domain::spec::DeviceSpec;
use bonfire_engine::{CudaGpu, DeviceError, HAS_GPU, VulkanGpu};
use bonfire_runtime::protocol::frames::LocalGpu;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;

use super::task::{GpuTask, GpuTaskError};
use super::toolkit::{self, INSTALL_ADVICE, Toolkit};
use super::{Gpu, cache, nvrtc, variables};

type ProbeResult = Result<UsableGpu, ProbeFailure>;

/// A GPU that built-in models can use.
struct UsableGpu {
    local: LocalGpu,
    /// Whether the GPU computes in bf16.
    has_bf16: bool,
}

#[derive(Clone)]
struct ProbeFailure {
    problem: String,
    details: Vec<String>,
}

impl<T: Into<String>> From<T> for ProbeFailure {
    fn from(problem: T) -> ProbeFailure {
        ProbeFailure {
            problem: problem.into(),
            details: Vec::new(),
        }
    }
}

pub(super) struct Probe {
    /// Holds compiled kernels, and symlinks to CUDA toolkits.
    folder: PathBuf,
    vulkan: OnceCell<Vec<VulkanGpu>>,
    toolkits: OnceCell<Vec<Toolkit>>,
}

impl Probe {
    pub fn new(folder: &Path) -> Probe {
        Probe {
            folder: std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned()),
            vulkan: OnceCell::new(),
            toolkits: OnceCell::new(),
        }
    }

    /// The GPUs that Vulkan lists.
    pub async fn vulkan(&self) -> &[VulkanGpu] {
        let list = || async {
            if HAS_GPU {
                GpuTask::ListVulkan.run(&[]).await.unwrap_or_default()
            } else {
                Vec::new()
            }
        };
        self.vulkan.get_or_init(list).await
    }

    /// Tests the GPUs at the same time, and returns them with the results.
    pub async fn test_all(self, gpus: Vec<Gpu>) -> Vec<Gpu> {
        let probe = Arc::new(self);
        let mut tests = JoinSet::new();
        for (position, gpu) in gpus.into_iter().enumerate() {
            let probe = Arc::clone(&probe);
            tests.spawn(async move { (position, probe.test(position, gpu).await) });
        }

        let mut tested = tests.join_all().await;
        tested.sort_by_key(|(position, _)| *position);
        tested.into_iter().map(|(_, gpu)| gpu).collect()
    }

    async fn test(&self, position: usize, mut gpu: Gpu) -> Gpu {
        let (result, cuda_failure) = if !HAS_GPU {
            (Err(DeviceError::NoGpu.to_string().into()), None)
        } else if gpu.was_lost {
            let problem = "it was lost when the worker started, and is tested once it is back and the worker runs no trial";
            (Err(problem.into()), None)
        } else if gpu.is_nvidia() {
            match self.test_with_cuda(position, &gpu).await {
                Ok(usable) => (Ok(usable), None),
                Err(failure) => (self.test_with_vulkan(&gpu).await, Some(failure)),
            }
        } else {
            (self.test_with_vulkan(&gpu).await, None)
        };

        let failure = cuda_failure.or_else(|| result.as_ref().err().cloned());
        let usable = result.ok();
        gpu.support = GpuSupport {
            numerics: usable.as_ref().map(|usable| usable.local.numerics.clone()),
            has_bf16: usable.as_ref().is_some_and(|usable| usable.has_bf16),
            problem: failure.as_ref().map(|failure| failure.problem.clone()),
        };
        gpu.failure_details = failure.map(|failure| failure.details).unwrap_or_default();
        gpu.for_builtin_models = usable.map(|usable| usable.local);
        gpu
    }

    /// Tries the toolkits that fit the GPU and its driver, until one works.
    async fn test_with_cuda(&self, position: usize, gpu: &Gpu) -> ProbeResult {
        let cuda = describe_cuda(gpu).await.map_err(|error| ProbeFailure {
            problem: error.text,
            details: error.details,
        })?;

        let find = || async {
            tokio::task::spawn_blocking(toolkit::find_all)
                .await
                .unwrap_or_default()
        };
        let toolkits = self.toolkits.get_or_init(find).await;

        let fitting: Vec<&Toolkit> = toolkits
            .iter()
            .filter(|toolkit| nvrtc::mismatch(toolkit.version, &cuda).is_none())
            .collect();

        let mut first_failure = None;
        for toolkit in &fitting {
            let links = self.folder.join(format!("toolkit-{position}"));
            toolkit
                .link_into(&links)
                .map_err(|error| format!("{}: {error}", links.display()))?;

            let (major, minor) = toolkit.version;
            let libraries = library_path(&links);
            let folder = cache::folder_for_database(&self.folder);
            let mut variables = cache_variables(&folder.join(format!("nvrtc-{major}.{minor}")));
            variables.extend(selection_of(gpu));
            variables.push(("CUDA_PATH".to_owned(), links.display().to_string()));
            variables.push(("LD_LIBRARY_PATH".to_owned(), libraries));

            let name = &cuda.name;
            let capability = cuda.capability;
            let local = LocalGpu {
                device: DeviceSpec::Cuda(0),
                numerics: format!("{name} (sm_{capability}, CUDA with NVRTC {major}.{minor})"),
                variables,
            };
            match run_test(local, cuda.has_bf16()).await {
                Ok(usable) => return Ok(usable),
                Err(mut failure) => {
                    failure
                        .details
                        .insert(0, format!("compiler: {}", toolkit.nvrtc().display()));
                    first_failure = first_failure.or(Some(failure));
                }
            }
        }

        let Some(mut failure) = first_failure else {
            return Err(toolkit::explain_missing(&cuda, toolkits).into());
        };
        // The machine's toolkit may be damaged, or may not know a GPU that is newer than bonfire.
        if !fitting.iter().any(|toolkit| toolkit.is_own()) {
            failure.problem += &format!("; to try another compiler, {INSTALL_ADVICE}");
        }
        Err(failure)
    }

    async fn test_with_vulkan(&self, gpu: &Gpu) -> ProbeResult {
        let mut vulkan_gpus = (0u16..).zip(self.vulkan().await);
        let entry = vulkan_gpus.find(|(number, vulkan)| match &gpu.pci_address {
            Some(address) => vulkan.pci_address == *address,
            None => gpu.device == format!("gpu:{number}"),
        });
        let missing = "it has no driver for Vulkan; on Debian or Ubuntu, run this, and restart the worker: apt install mesa-vulkan-drivers";
        let (number, vulkan) = entry.ok_or(missing)?;

        let local = LocalGpu {
            device: DeviceSpec::Gpu(Some(number)),
            numerics: format!("{} (Vulkan with {})", vulkan.name, vulkan.driver.trim()),
            variables: cache_variables(&self.folder.join("vulkan")),
        };
        run_test(local, false).await
    }
}

/// Asks CUDA's driver about a GPU, in a new process.
pub(super) async fn describe_cuda(gpu: &Gpu) -> Result<CudaGpu, GpuTaskError> {
    GpuTask::DescribeCuda.run(&selection_of(gpu)).await
}

/// The environment variables with which a process sees only this GPU.
fn selection_of(gpu: &Gpu) -> Vec<(String, String)> {
    variables(&[&gpu.device], std::slice::from_ref(gpu))
}

/// The worker's `LD_LIBRARY_PATH`, with the libraries of the toolkit in `links` in front.
fn library_path(links: &Path) -> String {
    let toolkit_libraries = links.join("lib").display().to_string();
    match std::env::var("LD_LIBRARY_PATH") {
        Ok(inherited) if !inherited.is_empty() => format!("{toolkit_libraries}:{inherited}"),
        _ => toolkit_libraries,
    }
}

/// Environment variables that make burn and the drivers keep compiled kernels in `folder`. Each
/// compiler needs its own folder.
fn cache_variables(folder: &Path) -> Vec<(String, String)> {
    let _ = std::fs::create_dir_all(folder); // without it, each trial compiles its kernels
    let variable = |name: &str| (name.to_owned(), folder.display().to_string());
    ["XDG_CACHE_HOME", "CUDA_CACHE_PATH"].map(variable).into()
}

/// Tests a GPU in a new process.
///
/// If the GPU has too little free memory for the test, it is still offered, since its memory may be
/// free later. `has_bf16` is the value to assume in that case.
async fn run_test(gpu: LocalGpu, has_bf16: bool) -> ProbeResult {
    match GpuTask::Test(gpu.device.clone()).run(&gpu.variables).await {
        Ok(has_bf16) => Ok(UsableGpu {
            local: gpu,
            has_bf16,
        }),
        Err(error) if error.is_out_of_memory => Ok(UsableGpu {
            local: gpu,
            has_bf16,
        }),
        Err(error) => Err(ProbeFailure {
            problem: format!("the test of {} failed: {}", gpu.numerics, error.text),
            details: error.details,
        }),
    }
}
