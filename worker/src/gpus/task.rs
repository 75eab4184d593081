//! Runs everything that loads a GPU's driver in a short-lived process. Drivers write to the log,
//! keep memory, and may crash or hang.

use std::io::Write;
use std::panic::catch_unwind;
use std::process::ExitCode;
use std::time::Duration;

use bonfire_domain::spec::DeviceSpec;
use bonfire_engine::{DeviceError, TrainError};
use bonfire_runtime::machine::process::panic_text;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::check::speed::SpeedTest;
use super::check::training::CheckTraining;
use crate::launch::Launch;

/// With this argument and a [`GpuTask`] as JSON, an executor runs the task and prints its result.
pub const TASK_ARGUMENT: &str = "gpu";
/// Maximum length of an error. Without a limit, a compiler's error would quote the whole kernel.
const ERROR_CHARS_MAX: usize = 200;
/// A report keeps this many lines from the start, and from the end, of a long error or log.
const EXCERPT_LINES: usize = 15;
const EXCERPT_LINE_CHARS_MAX: usize = 1_000;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum GpuTask {
    /// Returns a [`bonfire_engine::CudaGpu`].
    DescribeCuda,
    /// Returns a list of [`bonfire_engine::VulkanGpu`].
    ListVulkan,
    /// Returns whether the device computes in bf16.
    Test(DeviceSpec),
    /// Returns a [`super::check::training::Trained`].
    Train(CheckTraining),
    /// Returns a [`super::check::speed::Speed`].
    Speed(Box<SpeedTest>),
    /// Returns a [`super::check::training::Trained`].
    Step(Box<SpeedTest>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct GpuTaskError {
    pub text: String,
    /// Further lines for a bug report.
    pub details: Vec<String>,
    pub is_out_of_memory: bool,
    /// Whether the device cannot do what the task asks for.
    pub is_unsupported: bool,
}

impl GpuTaskError {
    pub fn new(text: &str) -> GpuTaskError {
        let words: Vec<&str> = text.split_whitespace().collect();
        let line = words.join(" ");
        let is_truncated = line.chars().count() > ERROR_CHARS_MAX;
        GpuTaskError {
            text: line.chars().take(ERROR_CHARS_MAX).collect(),
            details: if is_truncated {
                excerpt(text)
            } else {
                Vec::new()
            },
            is_out_of_memory: false,
            is_unsupported: false,
        }
    }
}

/// The first and last lines of a text. The first lines usually show the cause, and the last lines
/// show what ended the process.
fn excerpt(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = text
        .lines()
        .filter(|line| !line.trim().is_empty())
        .map(|line| line.chars().take(EXCERPT_LINE_CHARS_MAX).collect())
        .collect();
    let omitted = EXCERPT_LINES..lines.len().saturating_sub(EXCERPT_LINES);
    if omitted.len() > 1 {
        let note = format!("({} lines are left out)", omitted.len());
        lines.splice(omitted, [note]);
    }
    lines
}

impl GpuTask {
    /// Runs the task in a new process with additional environment variables.
    ///
    /// # Errors
    /// The task has failed, or its process has crashed or did not end in time.
    pub async fn run<T: DeserializeOwned>(
        &self,
        variables: &[(String, String)],
    ) -> Result<T, GpuTaskError> {
        // The other tasks compute little on the CPU, or measure the speed of one core.
        let threads = match self {
            GpuTask::Step(_) => std::thread::available_parallelism().map_or(1, usize::from),
            _ => 1,
        };
        let mut launch = Launch::of_this_binary(threads).with_variables(variables);
        let task = json!(self).to_string();
        launch.args.extend([TASK_ARGUMENT.into(), task.into()]);

        let seconds = match self {
            GpuTask::Train(_) | GpuTask::Speed(_) | GpuTask::Step(_) => 1_800,
            GpuTask::DescribeCuda | GpuTask::ListVulkan | GpuTask::Test(_) => 120,
        };
        let output = tokio::time::timeout(Duration::from_secs(seconds), launch.command().output());
        let output = match output.await {
            Ok(Ok(output)) => output,
            Ok(Err(error)) => {
                return Err(GpuTaskError::new(&format!(
                    "cannot start a process: {error}"
                )));
            }
            Err(_) => return Err(GpuTaskError::new(&format!("no answer within {seconds} s"))),
        };

        // A driver may have printed lines of its own.
        let mut lines = output.stdout.split(|byte| *byte == b'\n');
        let result = lines.find_map(|line| serde_json::from_slice(line).ok());
        let log = String::from_utf8_lossy(&output.stderr);
        let mut result = result.unwrap_or_else(|| {
            let last = log.lines().last().unwrap_or_default();
            Err(GpuTaskError::new(&format!(
                "the process ended with {}: {last}",
                output.status
            )))
        });

        if let Err(error) = &mut result {
            error.details.extend(excerpt(&log));
        }

        result
    }

    fn execute(self) -> Result<Value, TrainError> {
        Ok(match self {
            GpuTask::DescribeCuda => json!(bonfire_engine::cuda_gpu(0)?),
            GpuTask::ListVulkan => json!(bonfire_engine::vulkan_gpus()),
            GpuTask::Test(device) => json!(bonfire_engine::test_device(&device)?),
            GpuTask::Train(training) => json!(training.run()?),
            GpuTask::Speed(test) => json!(test.run()?),
            GpuTask::Step(test) => json!(test.step()?),
        })
    }
}

/// The main function of the process that [`GpuTask::run`] starts.
pub fn task_main(task: &str) -> ExitCode {
    let Ok(task) = serde_json::from_str::<GpuTask>(task) else {
        return ExitCode::FAILURE;
    };

    let result = catch_unwind(|| task.execute())
        .unwrap_or_else(|panic| Err(TrainError::from_backend(panic_text(&*panic))))
        .map_err(|error| GpuTaskError {
            is_out_of_memory: matches!(error, TrainError::Device(DeviceError::OutOfMemory { .. })),
            is_unsupported: matches!(error, TrainError::Unsupported { .. }),
            ..GpuTaskError::new(&error.to_string())
        });

    let written = writeln!(std::io::stdout(), "\n{}", json!(result));
    written.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_error_keeps_its_first_and_last_lines_as_details() {
        assert!(GpuTaskError::new("two\nlines").details.is_empty());
        let lines: Vec<_> = (1..=100).map(|number| format!("line {number}")).collect();
        let details = GpuTaskError::new(&lines.join("\n")).details;
        assert_eq!(details[..15], lines[..15]);
        assert_eq!(details[15], "(70 lines are left out)");
        assert_eq!(details[16..], lines[85..]);
    }
}
