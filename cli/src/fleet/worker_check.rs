//! `bonfire worker check`: tests the GPUs of this machine, and prints a report.

use std::fmt::Write;

use bonfire_worker::{CheckReport, GpuReport, Gpus, ModelReport, check_gpus};

use crate::connect::signals::Signals;
use crate::output::errors::{Exit, Failure, Outcome};
use crate::output::table::{self, Left, Right};
use crate::output::{note, print_result, text};

/// # Errors
/// The machine has no such GPU, or the check was interrupted. A check that fails is part of the report, and sets the exit code.
pub async fn check(gpus: &Gpus) -> Outcome {
    let mut signals = Signals::watch()?;
    let folder = tempfile::tempdir();
    let folder =
        folder.map_err(|e| Failure::failed(format!("cannot create a temporary folder: {e}")))?;
    let progress = |device: &str, model: &str| note(&format!("training {model} on {device}"));
    let report = tokio::select! {
        report = check_gpus(gpus, folder.path(), progress) => report.map_err(Failure::invalid)?,
        () = signals.next() => return Err(Failure::failed("the check was interrupted")),
    };
    print_result(&report, || describe(&report))?;
    Ok(if report.passed {
        Exit::Done
    } else {
        Exit::Failed
    })
}

fn describe(report: &CheckReport) -> String {
    let gpus: String = report.gpus.iter().map(describe_gpu).collect();
    let result = match report.passed {
        true => "all checks passed",
        false if report.gpus.is_empty() => {
            "no GPU was found; check the driver with nvidia-smi, rocm-smi or vulkaninfo"
        }
        false => "some checks failed",
    };
    format!(
        "bonfire {}, {}\n{gpus}\n{result}\n",
        report.version, report.numerics
    )
}

fn describe_gpu(gpu: &GpuReport) -> String {
    let facts = [
        gpu.numerics.clone().or_else(|| gpu.name.clone()),
        gpu.memory.map(text::bytes),
        gpu.driver.as_ref().map(|driver| format!("driver {driver}")),
    ];
    let facts: Vec<String> = facts.into_iter().flatten().collect();
    let mut lines = format!("\n{} {}\n", gpu.device, facts.join(", "));
    let or_dash = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
    let difference = |m: &ModelReport| m.loss_difference.map(|d| format!("{:.4} %", 100.0 * d));
    let resume = |m: &ModelReport| {
        m.exact_resume
            .map(|is| if is { "exact" } else { "differs" })
    };
    let speed = |speed: Option<f64>| or_dash(speed.map(|speed| format!("{speed:.0}")));
    if !gpu.models.is_empty() {
        lines += &table::of(
            &gpu.models,
            &[
                ("model", Left, &|m| m.model.to_owned()),
                ("loss differs by", Right, &|m| or_dash(difference(m))),
                ("resume", Left, &|m| resume(m).unwrap_or("-").to_owned()),
                ("samples/s", Right, &|m| speed(m.samples_per_second)),
                ("on one core", Right, &|m| speed(m.cpu_samples_per_second)),
            ],
        );
    }
    let of_models = gpu.models.iter().map(|model| (model.model, &model.problem));
    for (what, problem) in [("problem", &gpu.problem)].into_iter().chain(of_models) {
        if let Some(problem) = problem {
            let _ = writeln!(lines, "{what}: {problem}");
        }
    }
    lines
}
