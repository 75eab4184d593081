//! Runs a command. The command's exit wakes up the waiting thread, and the output goes to the
//! trial's log.

use std::io::{self, PipeWriter};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use bonfire_domain::model::fault::{AttemptEnd, EARLIER_LINES, Failure, LostCause};
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::machine::process::memory::{has_new_oom_kill, kernel_oom_kills};
use bonfire_runtime::machine::process::tree::{self, descendants, kill_descendants};
use bonfire_runtime::machine::slurm::SlurmJob;
use bonfire_runtime::protocol::ends::LAST_LINES;
use nix::sys::signal::Signal;
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;

use super::container::{ContainerLauncher, RunningContainer};
use crate::report::exception::{as_shown, reason_line};
use crate::report::log::OutputLogger;

/// Number of lines after an exception that the reason of a failure quotes. The exception's message
/// may have several lines.
const LATER_LINES: usize = 3;

/// A handle to a started command, with which the executor signals the command, waits for the exit
/// and reads the last output.
pub struct ChildProcess {
    pid: u32,
    log: Option<OutputLogger>,
    has_ended: Arc<AtomicBool>,
    /// The result of [`kernel_oom_kills`] at the start of the command.
    earlier_oom_kills: Option<u64>,
    /// Set if the command is `docker run` or `podman run`. The methods then act on the program in
    /// the container.
    container: Option<RunningContainer>,
}

impl ChildProcess {
    /// Starts a command. `on_line` gets each line of the output.
    ///
    /// # Errors
    /// The command cannot be started.
    pub fn start(
        mut command: Command,
        launcher: Option<ContainerLauncher>,
        trial: &Trial<'_>,
        secrets: Vec<String>,
        on_line: impl FnMut(&str) + Send + 'static,
    ) -> io::Result<ChildProcess> {
        let spawn = move |output: PipeWriter| {
            command
                // Otherwise a script that signals its own process group, for example with `kill 0`,
                // would end this process.
                .process_group(0)
                .stdin(Stdio::null())
                .stdout(output.try_clone()?)
                .stderr(output);
            Ok(command.spawn()?.id())
        };
        ChildProcess::start_with(spawn, launcher, trial, secrets, on_line)
    }

    /// Like [`ChildProcess::start`]. `spawn` starts a child of this process that writes to the
    /// pipe, and returns the child's id. `spawn` must keep no copy of the pipe.
    pub fn start_with(
        spawn: impl FnOnce(PipeWriter) -> io::Result<u32>,
        launcher: Option<ContainerLauncher>,
        trial: &Trial<'_>,
        secrets: Vec<String>,
        on_line: impl FnMut(&str) + Send + 'static,
    ) -> io::Result<ChildProcess> {
        let (container, pipe) = launcher.unzip();
        let (reader, writer) = pipe.map_or_else(io::pipe, Ok)?;
        let earlier_oom_kills = kernel_oom_kills();
        // All output counts as progress.
        let log = OutputLogger::start(reader, secrets, trial.outbox.progress_reporter(), on_line)?;
        let pid = spawn(writer)?;
        let has_ended = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&has_ended);
        let inbox = trial.inbox.clone();
        let id = Pid::from_raw(i32::try_from(pid).unwrap_or_default());
        let watcher = std::thread::Builder::new().name("child".into());
        watcher.spawn(move || {
            // WNOWAIT leaves the exit status for `ChildProcess::status`.
            let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
            while waitid(Id::Pid(id), flags) == Err(nix::errno::Errno::EINTR) {}
            flag.store(true, Ordering::Release);
            inbox.wake();
        })?;
        Ok(ChildProcess {
            pid,
            log: Some(log),
            has_ended,
            earlier_oom_kills,
            container,
        })
    }

    /// Whether the program has ended. Also reads the launcher's notes, if there is a container.
    pub fn has_ended(&mut self, trial: &Trial<'_>) -> bool {
        // Read the flag first, so that the notes are complete if the command has ended.
        let has_ended = self.has_ended.load(Ordering::Acquire);
        let Some(container) = &mut self.container else {
            return has_ended;
        };
        container.poll(trial.outbox);
        has_ended || container.has_ended()
    }

    /// Whether somebody else has told the program's container to stop.
    pub fn is_stopped(&self) -> bool {
        self.container
            .as_ref()
            .is_some_and(|container| container.notes.is_stopped)
    }

    /// Whether somebody else has sent SIGTERM to the container, and so perhaps to the program.
    pub fn is_signalled(&self) -> bool {
        self.container
            .as_ref()
            .is_some_and(|container| container.notes.is_signalled)
    }

    /// The process id of the program, if the program is still running.
    pub fn program(&self) -> Option<u32> {
        let pid = self
            .container
            .as_ref()
            .map_or(Some(self.pid), |container| container.notes.program);
        pid.filter(|pid| self.remaining_processes().contains(pid))
    }

    /// See [`RunningContainer::root`].
    pub fn container_root(&self) -> Option<(PathBuf, SystemTime)> {
        self.container.as_ref()?.root()
    }

    pub fn signal(&mut self, signal: Signal) {
        match &mut self.container {
            Some(container) => container.signal(signal),
            None if self.has_ended.load(Ordering::Acquire) => {}
            None => tree::send(self.pid, signal),
        }
    }

    /// Waits for `time`, until the command ends, or until the attempt must end.
    ///
    /// - `is_ending`: the caller already knows that the attempt must end.
    pub fn wait(&self, trial: &Trial<'_>, time: Duration, is_ending: bool) {
        let has_ended = || self.has_ended.load(Ordering::Acquire);
        trial.inbox.wait_until(time, is_ending, has_ended);
    }

    /// The exit status, and whether the kernel has killed a process for lack of memory while the
    /// command was running.
    pub fn status(&mut self) -> (io::Result<ExitStatus>, bool) {
        let (status, kernel_oom) = match self.container.as_ref().map(RunningContainer::status) {
            Some((status, kernel_oom)) => (Ok(status), kernel_oom),
            None => (wait_for(self.pid), None),
        };
        let worker_has_oom_kill = || has_new_oom_kill(self.earlier_oom_kills);
        (status, kernel_oom.unwrap_or_else(worker_has_oom_kill))
    }

    /// The processes of the program that are still running.
    pub fn remaining_processes(&self) -> Vec<u32> {
        match &self.container {
            Some(container) => container.processes(),
            None => descendants(std::process::id()),
        }
    }

    /// Kills the processes of the program that are still running.
    pub fn kill_remaining_processes(&mut self) {
        match &mut self.container {
            Some(container) => container.kill(),
            None => kill_descendants(),
        }
    }

    /// Waits until the container is removed, which may take long. Must be called after
    /// [`ChildProcess::kill_remaining_processes`].
    pub fn finish_container(&self) {
        if let Some(container) = &self.container {
            container.finish(|| self.has_ended.load(Ordering::Acquire));
        }
    }

    /// Corrects the result of [`decide_end`] by what is known about a container.
    pub fn explain(&self, end: AttemptEnd, output: &[String]) -> AttemptEnd {
        match &self.container {
            Some(container) => container.explain(end, output),
            None => end,
        }
    }

    /// Waits for the end of the output, and returns the last lines.
    pub fn finish_log(&mut self) -> Vec<String> {
        let lines = self.log.take().map_or_else(Vec::new, OutputLogger::finish);
        lines.iter().filter_map(|line| as_shown(line)).collect()
    }
}

/// Collects the exit status of a child. nix cannot describe an end by a real-time signal.
#[allow(unsafe_code)]
fn wait_for(pid: u32) -> io::Result<ExitStatus> {
    let pid = i32::try_from(pid).map_err(io::Error::other)?;
    let mut status = 0;
    // SAFETY: the pointer is valid during the call.
    while unsafe { libc::waitpid(pid, &raw mut status, 0) } < 0 {
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
    Ok(ExitStatus::from_raw(status))
}

/// How long this process waits for a SIGTERM after the program has ended. The program may get the
/// signal first: Slurm signals children before their parents. A program that saves at SIGTERM ends
/// with exit code 0, and must not count as complete.
pub fn signal_delay(status: &io::Result<ExitStatus>) -> Duration {
    let is_by_signal = |status: &ExitStatus| {
        status.signal() == Some(libc::SIGTERM) || status.code() == Some(128 + libc::SIGTERM)
    };
    if status.as_ref().is_ok_and(is_by_signal) {
        Duration::from_secs(1)
    } else if SlurmJob::current().is_some() {
        Duration::from_millis(250)
    } else {
        Duration::ZERO
    }
}

/// How an attempt ends if its program was not told to end.
pub fn decide_end(
    status: &io::Result<ExitStatus>,
    kernel_oom: bool,
    output: &[String],
) -> AttemptEnd {
    let failed = |failure, mut detail: String| {
        if let Some(at) = reason_line(output) {
            let before = output[at.saturating_sub(LAST_LINES - 1)..at].join("\n");
            let after: Vec<&str> = output[at + 1..]
                .iter()
                .take(LATER_LINES)
                .map(String::as_str)
                .collect();
            detail += &format!(": {}", output[at]);
            if !before.is_empty() {
                detail += &format!("\n{EARLIER_LINES}{before})");
            }
            if !after.is_empty() {
                detail += &format!("\n(after that: {})", after.join("\n"));
            }
        }
        AttemptEnd::Failed { failure, detail }
    };

    let status = match status {
        Ok(status) => status,
        Err(error) => return failed(Failure::Io, format!("cannot read its exit status: {error}")),
    };
    match (status.code(), status.signal()) {
        (Some(0), _) => AttemptEnd::Reached,
        (Some(code), _) => failed(Failure::Command, format!("exit code {code}")),
        (None, Some(libc::SIGKILL)) if kernel_oom => {
            failed(Failure::OutOfMemory, "killed by the kernel".to_owned())
        }
        (None, Some(libc::SIGKILL)) => AttemptEnd::Lost(LostCause::Sigkill),
        (None, signal) => {
            let signal = signal.and_then(|signal| Signal::try_from(signal).ok());
            let name = signal.map_or("a signal", Signal::as_str);
            failed(Failure::Command, format!("killed by {name}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(raw: i32, kernel_oom: bool, expected: &str) {
        let end = decide_end(
            &Ok(ExitStatus::from_raw(raw)),
            kernel_oom,
            &["last line".into()],
        );
        assert!(end.to_string().starts_with(expected), "{end}");
    }

    #[test]
    fn exit_codes_and_signals_are_explained() {
        check(0, false, "reached its target");
        check(2 << 8, false, "the command failed: exit code 2: last line");
        check(
            libc::SIGSEGV,
            false,
            "the command failed: killed by SIGSEGV: last line",
        );
        check(libc::SIGKILL, true, "out of memory");
        check(libc::SIGKILL, false, "lost: executor killed");
    }

    #[test]
    fn the_last_line_of_the_log_comes_first() {
        let status = Ok(ExitStatus::from_raw(1 << 8));
        let end = decide_end(
            &status,
            false,
            &["doing".into(), "bad thing happened".into()],
        );
        let expected = "the command failed: exit code 1: bad thing happened\n(before that: doing)";
        assert_eq!(end.to_string(), expected);
    }
}
