//! `bonfire worker check`: whether each GPU computes the same as the CPU, whether it resumes exactly, and how fast it is.

pub(super) mod training;

use std::path::Path;

use bonfire_domain::spec::DeviceSpec;
use serde::Serialize;

use super::job::Job;
use super::{Gpu, Gpus, find};
use crate::executor::frame::LocalGpu;
use training::{Model, Part, Trained, Training};

/// Maximum relative difference from the CPU of a loss and of the norm of a gradient. Matrix products in TF32 have three correct digits, and
/// the differences grow from step to step.
const TOLERANCES: [f64; 2] = [0.01, 0.05];

#[derive(Clone, Debug, Serialize)]
pub struct CheckReport {
    /// Whether there is a GPU, and all checks on all GPUs have passed.
    pub passed: bool,
    pub version: &'static str,
    /// The numerics class of the CPU, which names the build.
    pub numerics: String,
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
    /// The model of the GPU and the compiler of its kernels. `None` if built-in models cannot use it.
    pub numerics: Option<String>,
    /// What is missing, and how to install it.
    pub problem: Option<String>,
    pub models: Vec<ModelReport>,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct ModelReport {
    pub model: &'static str,
    /// The largest relative difference between the losses on the GPU and on the CPU.
    pub loss_difference: Option<f64>,
    /// Whether a new process that continued from a checkpoint ended with the same bits.
    pub exact_resume: Option<bool>,
    pub samples_per_second: Option<f64>,
    /// On one core.
    pub cpu_samples_per_second: Option<f64>,
    /// Why the check has failed.
    pub problem: Option<String>,
}

/// Checks the GPUs that a worker would offer. `folder`: for temporary files. `progress` gets the device and the model of each check.
///
/// # Errors
/// `wanted` names a GPU that the machine does not have.
pub async fn check_gpus(
    wanted: &Gpus,
    folder: &Path,
    progress: impl Fn(&str, &str),
) -> Result<CheckReport, String> {
    let gpus = find(wanted, folder).await?;
    let mut reports: Vec<GpuReport> = gpus.iter().map(GpuReport::new).collect();
    let usable = |gpu: &Gpu| gpu.for_models.is_some();
    for model in Model::ALL.into_iter().filter(|_| gpus.iter().any(usable)) {
        let on_cpu = train(model, None, Part::Compared).await;
        for (gpu, report) in gpus.iter().zip(&mut reports) {
            let Some(local) = &gpu.for_models else {
                continue;
            };
            progress(&gpu.device, model.name());
            let mut checked = ModelReport {
                model: model.name(),
                ..ModelReport::default()
            };
            let result = check_model(model, local, &on_cpu, folder, &mut checked).await;
            checked.problem = result.err();
            report.models.push(checked);
        }
    }
    let has_passed = |gpu: &GpuReport| {
        gpu.problem.is_none() && gpu.models.iter().all(|model| model.problem.is_none())
    };
    Ok(CheckReport {
        passed: !reports.is_empty() && reports.iter().all(has_passed),
        version: env!("CARGO_PKG_VERSION"),
        numerics: bonfire_engine::numerics_class(),
        gpus: reports,
    })
}

impl GpuReport {
    fn new(gpu: &Gpu) -> GpuReport {
        GpuReport {
            device: gpu.device.clone(),
            name: gpu.name.clone(),
            driver: gpu.driver.clone(),
            memory: gpu.memory,
            numerics: gpu.support.numerics.clone(),
            problem: gpu.support.problem.clone(),
            models: Vec::new(),
        }
    }
}

/// Fills `report` as far as it gets.
async fn check_model(
    model: Model,
    gpu: &LocalGpu,
    on_cpu: &Result<Trained, String>,
    folder: &Path,
    report: &mut ModelReport,
) -> Result<(), String> {
    let on_cpu = on_cpu.as_ref().map_err(|e| format!("on the CPU: {e}"))?;
    report.cpu_samples_per_second = Some(on_cpu.samples_per_second);
    let on_gpu = train(model, Some(gpu), Part::Compared).await?;
    report.samples_per_second = Some(on_gpu.samples_per_second);
    let differences = [0, 1].map(|i| {
        let pairs = on_cpu.steps.iter().zip(&on_gpu.steps);
        let differences = pairs.map(|(cpu, gpu)| ((gpu[i] - cpu[i]) / cpu[i]).abs());
        differences.fold(0.0, f64::max)
    });
    report.loss_difference = Some(differences[0]);

    let file = folder.join("checkpoint");
    let whole = train(model, Some(gpu), Part::Uninterrupted(file.clone())).await?;
    let resumed = train(model, Some(gpu), Part::Resumed(file)).await?;
    report.exact_resume = Some(whole.weights == resumed.weights);

    let compared = ["losses", "gradients"].into_iter().zip(differences);
    for ((what, difference), tolerance) in compared.zip(TOLERANCES) {
        if difference > tolerance {
            let percent = 100.0 * difference;
            return Err(format!(
                "the {what} differ from those of the CPU by {percent:.1} %"
            ));
        }
    }
    match whole.weights == resumed.weights {
        true => Ok(()),
        false => {
            Err("after a resume, the weights differ from those of an uninterrupted run".into())
        }
    }
}

/// Trains in a new process, as a trial does: on the GPU, or without one on the CPU.
async fn train(model: Model, gpu: Option<&LocalGpu>, part: Part) -> Result<Trained, String> {
    let job = Job::Train(Training {
        model,
        device: gpu.map_or(DeviceSpec::Cpu, |gpu| gpu.device.clone()),
        part,
    });
    let variables = gpu.map_or(&[][..], |gpu| &gpu.variables);
    job.run(variables).await.map_err(|error| error.text)
}
