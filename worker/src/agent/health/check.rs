//! Runs the operator's health check command: at startup, periodically, and after a failure. Only
//! one check runs at a time.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use bonfire_domain::messages::order::HealthConditionKind;
use bonfire_launch::secrets::own_secrets;
use bonfire_launch::variables::METRICS;
use bonfire_runtime::protocol::leftovers::{kill_leftovers, marked};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::AsyncReadExt;
use tokio::process::{ChildStdout, Command};
use tokio::sync::{oneshot, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::config::CheckConfig;

/// The maximum interval between checks while they fail, so that a repair is noticed soon.
const FAILING_INTERVAL_MAX: Duration = Duration::from_secs(15);
/// How long to wait for killed processes to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// How many bytes from the end of the check's output are used as the failure reason.
const OUTPUT_BYTES_MAX: usize = 600;
/// How many bytes are searched for secrets. A secret that is cut off would not be recognised.
const SEARCHED_BYTES_MAX: usize = 16_384;

/// A shell script that runs its argument, and kills its process group when its standard input
/// closes. This way no check outlives a killed worker.
const GUARD_SCRIPT: &str = r#"exec 3<&0 2>&1
(read -r _ <&3; kill -s KILL 0) >/dev/null 2>&1 &
guard=$!
/bin/sh -c "$1" </dev/null 3<&-
status=$?
kill "$guard"; wait "$guard" 2>/dev/null
exit "$status""#;

pub(super) struct Check {
    state: watch::Sender<HealthCheckState>,
    /// The mark by which the check's processes are found and killed: the path of a folder that does
    /// not exist, in their environment. A program's processes have the attempt's folder there.
    mark: PathBuf,
    task: AbortOnDropHandle<()>,
}

#[derive(Clone, Default)]
struct HealthCheckState {
    /// Why the last check has failed.
    problem: Option<String>,
    /// How many checks have been requested.
    requested: u64,
    /// The value that `requested` had when the last finished check started. Requests up to this
    /// number are answered.
    completed: u64,
}

impl Check {
    /// `None` if no command is configured.
    pub fn start(config: &CheckConfig, spool: &Path) -> Option<Check> {
        let command = config.command.clone()?;
        let state = watch::Sender::new(HealthCheckState {
            requested: 1,
            ..HealthCheckState::default()
        });
        let mark = spool.join("check");
        let checks = check_periodically(command, config.clone(), mark.clone(), state.clone());
        let task = AbortOnDropHandle::new(tokio::spawn(checks));
        Some(Check { state, mark, task })
    }

    pub fn health_condition(&self) -> Option<(HealthConditionKind, String)> {
        let state = self.state.borrow();
        match &state.problem {
            Some(problem) => Some((HealthConditionKind::Broken, problem.clone())),
            None if state.completed < state.requested => Some((
                HealthConditionKind::Checking,
                "its check is running".to_owned(),
            )),
            None => None,
        }
    }

    /// Requests a check that starts after this call. Does nothing while the check is failing,
    /// because a failing check is repeated anyway.
    pub fn request(&self) {
        self.state.send_modify(|state| {
            if state.problem.is_none() {
                state.requested += 1;
            }
        });
    }

    /// Waits for all checks requested so far. Returns the reason if the machine fails the check.
    pub async fn result(&self) -> Option<String> {
        let mut state = self.state.subscribe();
        let requested = state.borrow().requested;
        let has_result =
            |state: &HealthCheckState| state.problem.is_some() || state.completed >= requested;
        state.wait_for(has_result).await.ok()?.problem.clone()
    }

    pub fn stop(&self) {
        self.task.abort();
        kill_leftovers(&self.mark);
    }
}

async fn check_periodically(
    command: String,
    config: CheckConfig,
    mark: PathBuf,
    state: watch::Sender<HealthCheckState>,
) {
    let mut requests = state.subscribe();
    let mut is_stuck = false;
    loop {
        let requested = state.borrow().requested;
        // Start no new check while processes of the last one are left. Processes that hang in a
        // driver cannot be killed, and must not pile up.
        let problem = if is_stuck {
            Some("the processes of its last check cannot be killed".to_owned())
        } else {
            run(&command, config.time_max, &mark)
                .await
                .unwrap_or_else(|error| Some(format!("its check cannot start: {error}")))
        };
        is_stuck = !kill_all(mark.clone()).await;

        let pause = match problem {
            Some(_) => config.interval.min(FAILING_INTERVAL_MAX),
            None => config.interval,
        };
        state.send_modify(|state| {
            state.problem = problem;
            state.completed = requested;
        });

        let request = async {
            requests
                .wait_for(|state| state.requested > requested)
                .await
                .is_ok()
        };
        let _ = tokio::time::timeout(pause, request).await;
    }
}

/// Runs the command once. Returns the reason if it fails.
async fn run(command: &str, time_max: Duration, mark: &Path) -> io::Result<Option<String>> {
    let mut child = Command::new("/bin/sh")
        .args(["-c", GUARD_SCRIPT, "sh", command])
        .env_remove("BONFIRE_TOKEN")
        .env(METRICS, mark.join("none"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()?;
    let _input = child.stdin.take();
    let mut stdout = child.stdout.take();
    let group = child.id().and_then(|pid| i32::try_from(pid).ok());

    let mut output = Vec::new();
    let end = async {
        tokio::select! {
            status = child.wait() => status,
            () = async {
                read_tail(&mut stdout, &mut output).await;
                std::future::pending::<()>().await;
            } => Err(io::ErrorKind::BrokenPipe.into()),
        }
    };
    let status = tokio::time::timeout(time_max, end).await;

    if let Some(group) = group {
        let _ = killpg(Pid::from_raw(group), Signal::SIGKILL); // it may be empty
    }

    let summary = match status {
        Ok(status) => match status? {
            status if status.success() => return Ok(None),
            status => format!("its check has failed ({status})"),
        },
        Err(_) => format!("its check has not ended within {time_max:?}"),
    };

    // A process in the background would keep the pipe open.
    kill_all(mark.to_owned()).await;
    let _ = tokio::time::timeout(KILL_TIMEOUT, read_tail(&mut stdout, &mut output)).await;
    Ok(Some(reason(summary, &output)))
}

/// Reads until the pipe closes, and keeps only the last `SEARCHED_BYTES_MAX` bytes.
async fn read_tail(pipe: &mut Option<ChildStdout>, output: &mut Vec<u8>) {
    let Some(pipe) = pipe else { return };
    let mut buffer = vec![0; 8_192];
    while let Ok(count @ 1..) = pipe.read(&mut buffer).await {
        output.extend_from_slice(&buffer[..count]);
        output.drain(..output.len().saturating_sub(SEARCHED_BYTES_MAX));
    }
}

/// Kills all processes that a check has started, even in other sessions. Returns whether they have
/// all exited.
async fn kill_all(mark: PathBuf) -> bool {
    let (sender, is_done) = oneshot::channel();
    // Use a plain thread: even reading information about a hung process can hang, and on exit the
    // worker would wait for a tokio thread.
    let started = std::thread::Builder::new().spawn(move || {
        kill_leftovers(&mark);
        sender.send(marked(&mark).is_empty()).is_ok()
    });
    started.is_ok() && tokio::time::timeout(KILL_TIMEOUT, is_done).await == Ok(Ok(true))
}

/// The failure reason: `summary` and the check's output, as one line without control characters
/// and secrets.
fn reason(summary: String, output: &[u8]) -> String {
    let mut output = String::from_utf8_lossy(output).into_owned();
    own_secrets().hide_in(&mut output);
    let start = output.len().saturating_sub(OUTPUT_BYTES_MAX);
    let tail = String::from_utf8_lossy(&output.as_bytes()[start..]);

    let words: Vec<&str> = tail
        .split(|letter: char| letter.is_whitespace() || letter.is_control())
        .filter(|word| !word.is_empty())
        .collect();
    if words.is_empty() {
        summary
    } else {
        format!("{summary}: {}", words.join(" "))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// The result of the first check. Nothing may be left of it.
    async fn first(command: &str, time_max: Duration) -> Option<String> {
        let spool = tempfile::tempdir().unwrap();
        let config = CheckConfig {
            command: Some(command.to_owned()),
            interval: Duration::from_secs(3_600),
            time_max,
        };
        let check = Check::start(&config, spool.path()).unwrap();
        assert_eq!(
            check.health_condition().unwrap().0,
            HealthConditionKind::Checking
        );
        let result = check.result().await;
        assert_eq!(check.health_condition().map(|(_, text)| text), result);
        assert!(marked(&check.mark).is_empty());
        result
    }

    #[tokio::test]
    async fn the_end_of_the_output_is_the_reason_and_nothing_is_left() {
        let long = Duration::from_secs(600);
        assert_eq!(first("setsid sleep 900 & cat", long).await, None);
        let failed = first("sleep 900 & echo no; echo mount >&2; exit 3", long).await;
        let expected = "its check has failed (exit status: 3): no mount";
        assert_eq!(failed.unwrap(), expected);
        let much = first("seq 100000; false", long).await.unwrap();
        assert!(much.ends_with("99999 100000") && much.len() < 700, "{much}");
        let hung = first("setsid sleep 900 & sleep 900", Duration::from_millis(200)).await;
        assert_eq!(hung.unwrap(), "its check has not ended within 200ms");
    }
}
