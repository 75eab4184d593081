//! Runs a cluster's programs, such as `sbatch` or `kubectl`, and reads the output of a pool's jobs.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// Timeout for a cluster's program, such as `sbatch` or `kubectl`.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(60);
/// The end of the error message for a program that times out.
pub(super) const NO_ANSWER: &str = "has not answered within a minute";
/// How much of the end of an output is shown.
const LAST_LINES: usize = 10;
const LAST_BYTES: usize = 2_000;
/// The `SLURM_*` variables that say how to reach Slurm. If the coordinator itself runs in a Slurm
/// job, all other `SLURM_*` variables describe that job, and new jobs must not inherit them.
const SLURM_SETTINGS: [&str; 4] = [
    "SLURM_CONF",
    "SLURM_CONF_SERVER",
    "SLURM_CLUSTERS",
    "SLURM_JWT",
];

/// A command without the variables that a job must not inherit, such as the fleet's own token.
pub(super) fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    let is_in_job = std::env::var_os("SLURM_JOB_ID").is_some();
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        let describes_job = (name.starts_with("SLURM_") && !SLURM_SETTINGS.contains(&&*name))
            || name.ends_with("_VISIBLE_DEVICES");
        if name.starts_with("BONFIRE_TOKEN")
            || name == "BONFIRE_COORDINATOR"
            || (is_in_job && describes_job)
        {
            command.env_remove(&*name);
        }
    }

    // In its own process group, the program is not killed when the user pauses `bonfire run` with
    // Ctrl-C.
    command
        .stdin(Stdio::null())
        .process_group(0)
        .kill_on_drop(true);
    command
}

/// Runs a program with this input, and returns its output.
///
/// # Errors
/// What the program has written to stderr, or why the program cannot run.
pub(super) async fn run(mut command: Command, input: &str) -> Result<String, String> {
    let name = command
        .as_std()
        .get_program()
        .to_string_lossy()
        .into_owned();
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());

    let cannot_run = |e| format!("cannot run {name} on the coordinator's machine: {e}");
    let mut child = command.spawn().map_err(cannot_run)?;
    let stdin = child.stdin.take();
    let write = async {
        if let Some(mut stdin) = stdin {
            // Write errors are ignored: a program that does not read its input reports the reason
            // itself.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
    };

    let write_and_wait = async { tokio::join!(write, child.wait_with_output()).1 };
    let output = tokio::time::timeout(PROGRAM_TIMEOUT, write_and_wait)
        .await
        .map_err(|_| format!("{name} {NO_ANSWER}"))?
        .map_err(cannot_run)?;

    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }

    Err(match last_lines(&output.stderr).replace('\n', "; ") {
        text if text.is_empty() => format!("{name} has ended with {}", output.status),
        text if text.starts_with(&name) => text,
        text => format!("{name}: {text}"),
    })
}

pub(super) fn last_lines(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(&output[output.len().saturating_sub(LAST_BYTES)..]);
    let lines: Vec<&str> = text
        .lines()
        .filter(|line| !line.trim().is_empty())
        .collect();
    lines[lines.len().saturating_sub(LAST_LINES)..].join("\n")
}

/// The last lines of a file; `None` if the file cannot be read.
pub(super) fn last_lines_of(path: &Path) -> Option<String> {
    let mut file = File::open(path).ok()?;
    let mut bytes = Vec::new();
    let start = file
        .metadata()
        .ok()?
        .len()
        .saturating_sub(LAST_BYTES as u64);
    file.seek(SeekFrom::Start(start)).ok()?;
    file.take(LAST_BYTES as u64).read_to_end(&mut bytes).ok()?;
    Some(last_lines(&bytes))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_domain::model::arguments::shell_line;

    use super::*;

    #[tokio::test]
    async fn words_stay_text_in_a_shell() {
        let words = ["printf", "[%s]", "a b", "it's", "$(id)", "", "*"].map(str::to_owned);
        let output = run(command("sh"), &shell_line(&words)).await;
        assert_eq!(output.unwrap(), "[a b][it's][$(id)][][*]");
    }

    #[tokio::test]
    async fn errors_name_the_program() {
        let failed = run(command("sh"), "echo one >&2; echo two >&2; exit 3").await;
        assert_eq!(failed.unwrap_err(), "sh: one; two");
        let missing = run(command("no-such-program"), "").await.unwrap_err();
        assert!(
            missing.starts_with("cannot run no-such-program"),
            "{missing}"
        );
    }
}
