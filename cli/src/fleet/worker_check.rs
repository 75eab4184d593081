//! `bonfire worker check`: tests the GPUs of this machine, and prints a report.

use std::fmt::Write;

use bonfire_client::{Error, text};
use bonfire_worker::{CheckReport, GpuReport, Gpus, ModelReport, SpeedReport, check_gpus};
use itertools::Itertools;

use crate::connect::signals::Signals;
use crate::output::errors::{Exit, Outcome};
use crate::output::table::{self, Left, Right};
use crate::output::{note, print_result};

/// # Errors
/// The machine has no such GPU, or the check was interrupted. A check that fails is part of the
/// report, and sets the exit code.
pub async fn check(gpus: &Gpus, with_speed: bool) -> Outcome {
    let mut signals = Signals::watch()?;
    let folder = tempfile::tempdir();
    let folder =
        folder.map_err(|e| Error::failed(format!("cannot create a temporary folder: {e}")))?;
    let progress = |device: &str, model: &str, precision: &str| {
        note(&format!("training {model} in {precision} on {device}"));
    };
    let report = tokio::select! {
        report = check_gpus(gpus, with_speed, folder.path(), progress) => report.map_err(Error::invalid)?,
        () = signals.next() => return Err(Error::failed("the check was interrupted")),
    };
    print_result(&report, || describe(&report))?;
    Ok(Exit::done_if(report.passed))
}

fn describe(report: &CheckReport) -> String {
    let gpus: String = report.gpus.iter().map(describe_gpu).collect();
    let result = if report.passed {
        "all checks passed"
    } else if report.gpus.is_empty() {
        "no GPU was found; check the driver with nvidia-smi, rocm-smi or vulkaninfo"
    } else {
        "some checks failed"
    };
    let mut machine = format!(
        "bonfire {}, {}\n{}\n",
        report.version, report.numerics, report.system
    );
    for (name, value) in &report.variables {
        let _ = writeln!(machine, "{name}={value}");
    }
    format!("{machine}{gpus}\n{result}\n")
}

fn describe_gpu(gpu: &GpuReport) -> String {
    let facts = [
        gpu.numerics.clone().or_else(|| gpu.name.clone()),
        gpu.memory.map(text::bytes),
        gpu.driver.as_ref().map(|driver| format!("driver {driver}")),
    ];
    let facts = facts.iter().flatten().join(", ");
    let mut lines = format!("\n{} {facts}\n", gpu.device);
    if let Some(compiler) = &gpu.compiler {
        let _ = writeln!(lines, "compiler: {compiler}");
    }

    if !gpu.models.is_empty() {
        lines += &describe_models(&gpu.models);
    }

    if !gpu.speed.is_empty() {
        lines += "\n";
        lines += &describe_speed(&gpu.speed);
    }

    // A table would cut these texts.
    for model in &gpu.models {
        let title = format!("{} in {}", model.model, model.precision);
        lines += &explain(
            &title,
            model.problem.as_ref().or(model.skipped.as_ref()),
            &model.details,
        );
    }

    for speed in &gpu.speed {
        let title = format!("{} in {}", speed.model, speed.precision);
        lines += &explain(
            &title,
            speed.problem.as_ref().or(speed.skipped.as_ref()),
            &speed.details,
        );
    }

    lines + &explain("problem", gpu.problem.as_ref(), &gpu.details)
}

fn explain(title: &str, reason: Option<&String>, details: &[String]) -> String {
    let mut lines = reason
        .map(|reason| format!("{title}: {reason}\n"))
        .unwrap_or_default();
    for line in details {
        let _ = writeln!(lines, "  {line}");
    }
    lines
}

fn describe_models(models: &[ModelReport]) -> String {
    let resume = |m: &ModelReport| match m.exact_resume {
        Some(true) => "exact",
        Some(false) => "differs",
        None => "-",
    };
    table::of(
        models,
        &[
            ("model", Left, &|m| m.model.to_owned()),
            ("precision", Left, &|m| m.precision.to_owned()),
            ("loss differs by", Right, &|m| percent(m.loss_difference)),
            ("gradient by", Right, &|m| percent(m.gradient_difference)),
            ("resume", Left, &|m| resume(m).to_owned()),
            ("samples/s", Right, &|m| speed(m.samples_per_second)),
            ("on one core", Right, &|m| speed(m.cpu_samples_per_second)),
            ("result", Left, &|m| {
                result(m.skipped.as_ref(), m.problem.as_ref())
            }),
        ],
    )
}

fn describe_speed(networks: &[SpeedReport]) -> String {
    table::of(
        networks,
        &[
            ("network", Left, &|n| n.model.to_owned()),
            ("precision", Left, &|n| n.precision.to_owned()),
            ("batch", Right, &|n| n.batch.to_string()),
            ("loss differs by", Right, &|n| percent(n.loss_difference)),
            ("gradient by", Right, &|n| percent(n.gradient_difference)),
            ("samples/s", Right, &|n| speed(n.samples_per_second)),
            ("result", Left, &|n| {
                result(n.skipped.as_ref(), n.problem.as_ref())
            }),
        ],
    )
}

fn result(skipped: Option<&String>, problem: Option<&String>) -> String {
    match (skipped, problem) {
        (_, Some(_)) => "failed".to_owned(),
        (Some(_), None) => "skipped".to_owned(),
        (None, None) => "ok".to_owned(),
    }
}

fn percent(share: Option<f64>) -> String {
    or_dash(share.map(|share| format!("{:.4} %", 100.0 * share)))
}

fn speed(samples_per_second: Option<f64>) -> String {
    let text = |speed: f64| format!("{speed:.*}", usize::from(speed < 100.0));
    or_dash(samples_per_second.map(text))
}

fn or_dash(value: Option<String>) -> String {
    value.unwrap_or_else(|| "-".to_owned())
}
