//! The report of `bonfire worker check`. Somebody without access to the machine must be able to
//! find a fault from the report alone.

use std::collections::BTreeMap;
use std::{env, fs};

use serde::Serialize;

use crate::gpus::Gpu;

/// The variables that choose a GPU, a driver or a compiler. They are listed by full name because
/// users paste the report, and a prefix would also match `NVIDIA_API_KEY`.
const REPORTED_VARIABLES: [&str; 11] = [
    "CONDA_PREFIX",
    "CUDA_DEVICE_ORDER",
    "CUDA_HOME",
    "CUDA_MPS_PIPE_DIRECTORY",
    "CUDA_PATH",
    "CUDA_VISIBLE_DEVICES",
    "LD_LIBRARY_PATH",
    "LD_PRELOAD",
    "NVIDIA_DRIVER_CAPABILITIES",
    "NVIDIA_VISIBLE_DEVICES",
    "VK_ICD_FILENAMES",
];

#[derive(Clone, Debug, Serialize)]
pub struct CheckReport {
    /// Whether there is a GPU, and all checks on all GPUs have passed.
    pub passed: bool,
    pub version: &'static str,
    /// The numerics class of the CPU, which names the build.
    pub numerics: String,
    /// The operating system, the release of its kernel, and the architecture.
    pub system: String,
    pub variables: BTreeMap<&'static str, String>,
    pub gpus: Vec<GpuReport>,
}

#[derive(Clone, Debug, Serialize)]
pub struct GpuReport {
    /// Name in the fleet.
    pub device: String,
    pub name: Option<String>,
    pub driver: Option<String>,
    /// In bytes.
    pub memory: Option<u64>,
    /// The model of the GPU and the compiler of its kernels. `None` if built-in models cannot use
    /// the GPU.
    pub numerics: Option<String>,
    /// The path of NVRTC.
    pub compiler: Option<String>,
    /// What is missing, and how to install it.
    pub problem: Option<String>,
    /// The output of the failed test's process.
    pub details: Vec<String>,
    pub models: Vec<ModelReport>,
    /// Empty unless the speed check was requested.
    pub speed: Vec<SpeedReport>,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct ModelReport {
    pub model: &'static str,
    pub precision: &'static str,
    /// The largest relative difference between the losses on the GPU and on the CPU.
    pub loss_difference: Option<f64>,
    /// The largest relative difference between the parameters' gradients in the first step.
    pub gradient_difference: Option<f64>,
    /// Whether a new process that continued from a checkpoint ended with the same bits.
    pub exact_resume: Option<bool>,
    pub samples_per_second: Option<f64>,
    /// The speed on one CPU core.
    pub cpu_samples_per_second: Option<f64>,
    /// Why this check was skipped on the GPU. A skipped check is not a failure.
    pub skipped: Option<String>,
    /// Why the check has failed.
    pub problem: Option<String>,
    /// After a failure: the compared numbers, or what the process has printed.
    pub details: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct SpeedReport {
    pub model: &'static str,
    pub precision: &'static str,
    /// Rows in a step.
    pub batch: usize,
    pub parameters: Option<usize>,
    pub samples_per_second: Option<f64>,
    /// The relative difference between the losses of a step on the GPU and on the CPU.
    pub loss_difference: Option<f64>,
    /// The largest relative difference between the GPU's and the CPU's gradient of a parameter.
    pub gradient_difference: Option<f64>,
    /// Set if the GPU lacks this precision or enough memory. A skipped check is not a failure.
    pub skipped: Option<String>,
    pub problem: Option<String>,
    /// After a failure: the compared numbers, or what the process has printed.
    pub details: Vec<String>,
}

impl CheckReport {
    pub(super) fn new(gpus: Vec<GpuReport>) -> CheckReport {
        let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let with_value = |name| Some((name, env::var(name).ok()?));
        CheckReport {
            passed: !gpus.is_empty() && gpus.iter().all(GpuReport::has_passed),
            version: env!("CARGO_PKG_VERSION"),
            numerics: bonfire_engine::numerics_class(),
            system: format!(
                "{} {} {}",
                env::consts::OS,
                kernel.trim(),
                env::consts::ARCH
            ),
            variables: REPORTED_VARIABLES
                .into_iter()
                .filter_map(with_value)
                .collect(),
            gpus,
        }
    }
}

impl GpuReport {
    pub(super) fn new(gpu: &Gpu) -> GpuReport {
        GpuReport {
            device: gpu.device.clone(),
            name: gpu.name.clone(),
            driver: gpu.driver.clone(),
            memory: gpu.memory,
            numerics: gpu.support.numerics.clone(),
            compiler: compiler_of(gpu),
            problem: gpu.support.problem.clone(),
            details: gpu.failure_details.clone(),
            models: Vec::new(),
            speed: Vec::new(),
        }
    }

    fn has_passed(&self) -> bool {
        self.problem.is_none()
            && self.models.iter().all(|model| model.problem.is_none())
            && self.speed.iter().all(|speed| speed.problem.is_none())
    }
}

/// The real path of CUDA's compiler NVRTC. The worker's `CUDA_PATH` holds only a symlink to it.
fn compiler_of(gpu: &Gpu) -> Option<String> {
    let variables = &gpu.for_builtin_models.as_ref()?.variables;
    let (_, links) = variables.iter().find(|(name, _)| name == "CUDA_PATH")?;
    let file = fs::canonicalize(format!("{links}/lib/libnvrtc.so")).ok()?;
    Some(file.display().to_string())
}
