//! `bonfire worker install-nvrtc`: installs CUDA's compiler, and says which GPUs work with it.

use bonfire_client::Error;
use bonfire_worker::{CudaStatus, InstallReport, install_nvrtc};

use crate::connect::signals::Signals;
use crate::output::errors::{Exit, Outcome};
use crate::output::{hint, note, print_result};

/// # Errors
/// The machine or this build cannot use CUDA, a download has failed, or the command was
/// interrupted. A GPU on which CUDA still fails is part of the report, and sets the exit code.
pub async fn install() -> Outcome {
    let mut signals = Signals::watch()?;
    let scratch = tempfile::tempdir()
        .map_err(|e| Error::failed(format!("cannot create a temporary folder: {e}")))?;
    let report = tokio::select! {
        report = install_nvrtc(scratch.path(), note) => report.map_err(Error::failed)?,
        () = signals.next() => return Err(Error::failed("the installation was interrupted")),
    };

    print_result(&report, || describe(&report))?;
    if report.gpus.iter().any(|gpu| gpu.problem.is_some()) {
        return Ok(Exit::Failed);
    }
    if report.installed.is_empty() {
        note("CUDA already works, so nothing was downloaded");
    } else {
        hint("restart the workers of this machine, so that they use the compiler");
    }
    Ok(Exit::Done)
}

fn describe(report: &InstallReport) -> String {
    let line = |gpu: &CudaStatus| match &gpu.problem {
        Some(problem) => format!("{} cannot use CUDA: {problem}\n", gpu.device),
        None => {
            let numerics = gpu.numerics.as_deref().unwrap_or_default();
            format!("{} is ready: {numerics}\n", gpu.device)
        }
    };
    report.gpus.iter().map(line).collect()
}
