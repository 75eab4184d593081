//! A pool's jobs that the user's own commands start and stop, such as machines in a cloud.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use bonfire_domain::model::arguments::shell_line;
use tokio::process::Command;

use super::process::{command, last_lines_of};
use super::site::NewJob;
use crate::config::pools::kinds::Commands;

/// Timeout for a start or stop command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);

impl Commands {
    pub(super) async fn start(&self, job: &NewJob<'_>) -> Result<(), String> {
        let mut start = job_command(&self.start, job.name);
        start.env("BONFIRE_TOKEN", job.token.text());
        start.env("BONFIRE_WORKER", shell_line(&job.worker));
        run("start", start, &job.log).await
    }

    pub(super) async fn stop(&self, job: &str, log: &Path) -> Result<(), String> {
        run("stop", job_command(&self.stop, job), log)
            .await
            .map_err(|error| {
                let output = last_lines_of(log).unwrap_or_default();
                match output.lines().last() {
                    Some(line) => format!("{error}: {line}"),
                    None => error,
                }
            })
    }
}

fn job_command(words: &[String], job: &str) -> Command {
    let mut command = command(words.first().map_or("", String::as_str));
    command.args(words.iter().skip(1)).env("BONFIRE_JOB", job);
    command
}

/// Runs a start or stop command. `key` is `start` or `stop`, for error messages.
///
/// The output goes to a file. A worker that is started in the background would keep a pipe open, so
/// reading the pipe would not end.
async fn run(key: &str, mut command: Command, log: &Path) -> Result<(), String> {
    let cannot_run = |e| format!("cannot run the command {key}: {e}");
    let file = File::options()
        .create(true)
        .append(true)
        .open(log)
        .map_err(cannot_run)?;
    command
        .stdout(file.try_clone().map_err(cannot_run)?)
        .stderr(file);

    match tokio::time::timeout(COMMAND_TIMEOUT, command.status()).await {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(format!("the command {key} has ended with {status}")),
        Ok(Err(error)) => Err(cannot_run(error)),
        Err(_) => Err(format!("the command {key} has not ended within 10 minutes")),
    }
}
