//! `bonfire worker check`: whether each GPU computes the same as the CPU, whether it resumes
//! exactly, and how fast it is.

mod compare;
mod models;
mod report;
pub(super) mod speed;
pub(super) mod training;

use std::collections::btree_map::{BTreeMap, Entry};
use std::path::Path;

use bonfire_domain::spec::{DeviceSpec, Precision};
use bonfire_runtime::protocol::frames::LocalGpu;
use compare::Differences;

use super::task::{GpuTask, GpuTaskError};
use super::{Gpus, find};
pub(crate) use compare::relative_difference;
use models::{CASES, CheckModel};
pub use report::{CheckReport, GpuReport, ModelReport, SpeedReport};
use speed::{Speed, SpeedTest};
use training::{CheckTraining, Trained, TrainingPart};

/// A GPU without TF32 (a reduced precision for f32 matrices) gets only this fraction of the
/// tolerances. That still allows for a single ReLU that is flipped by rounding.
const TRUE_F32_SHARE: f64 = 0.1;

/// The CPU's reference steps, by network name. Each step is slow to compute, and is reused for all
/// GPUs and precisions.
type StepsOnCpu = BTreeMap<&'static str, Trained>;

/// Checks the GPUs that a worker would offer.
///
/// - `with_speed`: also trains large networks, and compares a step of each with the CPU.
/// - `folder`: for temporary files.
/// - `progress`: gets the device, the model and the precision of each check.
///
/// # Errors
/// `selection` names a GPU that the machine does not have.
pub async fn check_gpus(
    selection: &Gpus,
    with_speed: bool,
    folder: &Path,
    progress: impl Fn(&str, &str, &str),
) -> Result<CheckReport, String> {
    let discovered = find(selection, folder).await?;
    if discovered.gpus.is_empty()
        && let Some(error) = discovered.driver_error
    {
        return Err(error);
    }

    let mut reports = Vec::new();
    let mut on_cpu = StepsOnCpu::new();
    for gpu in discovered.gpus {
        let mut report = GpuReport::new(&gpu);
        if let Some(local) = &gpu.for_builtin_models {
            let progress = |model: &str, precision: &str| progress(&gpu.device, model, precision);
            // TF32 and bf16 came with the same generation of NVIDIA's GPUs, so a GPU without bf16
            // computes in true f32.
            let has_true_f32 = matches!(local.device, DeviceSpec::Cuda(_)) && !gpu.support.has_bf16;
            report.models = check_models(local, has_true_f32, folder, &progress).await;
            if with_speed {
                report.speed = check_networks(local, &mut on_cpu, &progress).await;
            }
        }
        reports.push(report);
    }
    Ok(CheckReport::new(reports))
}

async fn check_models(
    gpu: &LocalGpu,
    has_true_f32: bool,
    folder: &Path,
    progress: &impl Fn(&str, &str),
) -> Vec<ModelReport> {
    let mut reports = Vec::new();
    for (model, precision) in CASES {
        let mut report = ModelReport {
            model: model.name(),
            precision: precision_name(precision),
            ..ModelReport::default()
        };
        progress(report.model, report.precision);

        let is_true_f32 = has_true_f32 && precision == Precision::F32;
        let tolerance_share = if is_true_f32 { TRUE_F32_SHARE } else { 1.0 };
        match check_model(model, precision, tolerance_share, gpu, folder, &mut report).await {
            Ok(()) => {}
            Err(error) if error.is_unsupported && precision != Precision::F32 => {
                report.skipped = Some(format!("the GPU has no {}", report.precision));
            }
            Err(error) => {
                report.problem = Some(error.text);
                report.details = error.details;
            }
        }
        reports.push(report);
    }
    reports
}

/// Fills `report` as far as the check gets. Each training runs in a new process, as a trial does.
async fn check_model(
    model: CheckModel,
    precision: Precision,
    tolerance_share: f64,
    gpu: &LocalGpu,
    folder: &Path,
    report: &mut ModelReport,
) -> Result<(), GpuTaskError> {
    let task = |precision, device: &DeviceSpec, part| {
        GpuTask::Train(CheckTraining {
            model,
            precision,
            device: device.clone(),
            part,
        })
    };

    let train = async |part| {
        let task = task(precision, &gpu.device, part);
        task.run::<Trained>(&gpu.variables).await
    };
    let checks_resume = model.checks_resume(precision);
    let compared = TrainingPart::Compared {
        measures_speed: checks_resume,
    };
    let on_gpu = train(compared.clone()).await?;
    report.samples_per_second = on_gpu.samples_per_second;
    let on_cpu = run_on_cpu(task(Precision::F32, &DeviceSpec::Cpu, compared)).await?;
    report.cpu_samples_per_second = on_cpu.samples_per_second;

    let differences = Differences::between(&on_gpu, &on_cpu);
    report.loss_difference = Some(differences.loss);
    report.gradient_difference = Some(differences.gradient);

    if checks_resume {
        let file = folder.join("checkpoint");
        let uninterrupted = train(TrainingPart::Uninterrupted(file.clone())).await?;
        let resumed = train(TrainingPart::Resumed(file)).await?;
        report.exact_resume = Some(uninterrupted.weights == resumed.weights);
    }

    differences.check(precision, tolerance_share)?;
    if report.exact_resume == Some(false) {
        let problem = "after a resume, the weights differ from those of an uninterrupted run";
        return Err(GpuTaskError::new(problem));
    }

    Ok(())
}

/// Runs a task on the CPU. Any error is a failure, even running out of memory.
async fn run_on_cpu(task: GpuTask) -> Result<Trained, GpuTaskError> {
    let result = task.run::<Trained>(&[]).await;
    result.map_err(|error| GpuTaskError {
        details: error.details,
        ..GpuTaskError::new(&format!("on the CPU: {}", error.text))
    })
}

async fn check_networks(
    gpu: &LocalGpu,
    on_cpu: &mut StepsOnCpu,
    progress: &impl Fn(&str, &str),
) -> Vec<SpeedReport> {
    let mut reports = Vec::new();
    for (model, architecture, input) in speed::networks() {
        for precision in [Precision::F32, Precision::Bf16, Precision::F16] {
            let mut report = SpeedReport {
                model,
                precision: precision_name(precision),
                batch: speed::ROWS,
                ..SpeedReport::default()
            };
            progress(model, report.precision);

            let test = SpeedTest {
                architecture: architecture.clone(),
                input: input.clone(),
                rows: report.batch,
                precision,
                device: gpu.device.clone(),
            };

            match check_network(test, gpu, on_cpu, &mut report).await {
                Ok(()) => {}
                Err(error) if error.is_unsupported && precision != Precision::F32 => {
                    report.skipped = Some(format!("the GPU has no {}", report.precision));
                }
                Err(error) if error.is_out_of_memory => {
                    report.skipped = Some(format!("out of GPU memory: {}", error.text));
                }
                Err(error) => {
                    report.problem = Some(error.text);
                    report.details = error.details;
                }
            }

            reports.push(report);
        }
    }

    reports
}

/// Fills `report` as far as the check gets.
async fn check_network(
    test: SpeedTest,
    gpu: &LocalGpu,
    on_cpu: &mut StepsOnCpu,
    report: &mut SpeedReport,
) -> Result<(), GpuTaskError> {
    let precision = test.precision;
    let task = GpuTask::Speed(Box::new(test.clone()));
    let speed = task.run::<Speed>(&gpu.variables).await?;
    report.parameters = Some(speed.parameters);
    report.samples_per_second = Some(speed.samples_per_second);

    let task = GpuTask::Step(Box::new(test.clone()));
    let on_gpu = task.run::<Trained>(&gpu.variables).await?;
    let on_cpu = match on_cpu.entry(report.model) {
        Entry::Occupied(entry) => entry.into_mut(),
        Entry::Vacant(entry) => {
            let task = GpuTask::Step(Box::new(SpeedTest {
                precision: Precision::F32,
                device: DeviceSpec::Cpu,
                ..test
            }));
            entry.insert(run_on_cpu(task).await?)
        }
    };

    let differences = Differences::between(&on_gpu, on_cpu);
    report.loss_difference = Some(differences.loss);
    report.gradient_difference = Some(differences.gradient);
    differences.check(precision, 1.0)
}

fn precision_name(precision: Precision) -> &'static str {
    match precision {
        Precision::F32 => "f32",
        Precision::Bf16 => "bf16",
        Precision::F16 => "f16",
    }
}
