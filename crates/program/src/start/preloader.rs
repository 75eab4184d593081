//! Starts the trials of a Python function (`bonfire.tune`) as forks of a process that has already
//! imported the function's modules.
//!
//! Each executor has at most one such preloader: `python/bonfire/_runner/_preload.py`, which comes
//! with the files of the sweep. For each trial, the preloader reads a line of JSON from standard
//! input, which is a socket, and answers with the id of the trial's process. The preloader forks
//! twice, so that the trial's process becomes a child of the executor, like any other program.

use std::fs;
use std::io::{self, BufRead, BufReader, ErrorKind, PipeWriter, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bonfire_domain::spec::Program;
use bonfire_launch::files::remove;
use bonfire_launch::variables::METRICS;
use bonfire_launch::variables::Variables;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::machine::process::tree;
use bonfire_runtime::protocol::frames::LocalProgram;
use bonfire_runtime::protocol::spool::{metrics_file, preloader_folder};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;
use serde_json::json;

use crate::folder::copy;
use crate::poll::READ_INTERVAL;

/// The folder among a program's files with the function and its values. Only the preloader needs
/// this folder.
const FUNCTION_FOLDER: &str = ".bonfire-function";
/// The second word of a command that runs a function.
const PRELOAD_SCRIPT: &str = ".bonfire-function/_preload.py";
/// A preloader that has had no trial for this long is ended, to free its memory.
pub const IDLE_MAX: Duration = Duration::from_secs(60);

/// A handle to the Python process that imports a function's modules once, and then forks for each
/// trial.
///
/// Dropping the handle ends the process and deletes the preloader's files. No trial may run at that
/// time.
pub struct PythonPreloader {
    /// Describes all that imports may depend on.
    key: String,
    folder: PathBuf,
    /// The preloader's process id and socket. Set from the first trial on.
    process: Option<(u32, UnixStream)>,
}

fn is_running(pid: u32) -> bool {
    let pid = Pid::from_raw(i32::try_from(pid).unwrap_or_default());
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT | WaitPidFlag::WNOHANG;
    waitid(Id::Pid(pid), flags) == Ok(WaitStatus::StillAlive)
}

impl PythonPreloader {
    /// Ends the `current` preloader unless it suits the program. Provides a replacement if the
    /// program is a function.
    pub fn select(
        current: &mut Option<PythonPreloader>,
        trial: &Trial<'_>,
        program: &Program,
        local: &LocalProgram,
    ) {
        if program.image.is_some()
            || program
                .command
                .get(1)
                .is_none_or(|word| word != PRELOAD_SCRIPT)
        {
            *current = None;
            return;
        }
        let member = trial
            .begin
            .member
            .as_ref()
            .map(|member| (member.id, member.members, member.local_rank));
        let key = format!(
            "{:?}",
            (program, local.threads, &local.gpu_variables, member)
        );
        let suits = |preloader: &PythonPreloader| {
            let process = preloader.process.as_ref();
            preloader.key == key && process.is_some_and(|(pid, _)| is_running(*pid))
        };
        if !current.as_ref().is_some_and(suits) {
            *current = Some(PythonPreloader {
                key,
                folder: preloader_folder(&trial.begin.spool, std::process::id()),
                process: None,
            });
        }
    }

    /// Copies the program's files, without the function, into a trial's working directory. `fill`
    /// puts all files into a folder, and is only called for the first trial.
    pub fn copy_files(
        &self,
        work: &Path,
        fill: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        let files = self.folder.join("files");
        if self.process.is_none() {
            remove(&self.folder)?;
            fs::create_dir_all(&files)?;
            fill(&files)?;
            fs::rename(
                files.join(FUNCTION_FOLDER),
                self.folder.join(FUNCTION_FOLDER),
            )?;
        }
        copy(&files, work)
    }

    /// Starts the process of a trial, and returns the process id. If the preloader ends instead,
    /// the preloader counts as that process.
    ///
    /// - `command`: what would start the trial without a preloader.
    /// - `cores`: the cores on which the trial may run; empty for all.
    ///
    /// # Errors
    /// The command cannot be started, or the attempt must end.
    pub fn start_trial(
        &mut self,
        trial: &Trial<'_>,
        command: Command,
        variables: &Variables,
        cores: &[usize],
        output: &PipeWriter,
    ) -> io::Result<u32> {
        let request = json!({
            "folder": command.get_current_dir().map(Path::to_string_lossy),
            "variables": variables.0,
            "cores": cores,
            "output": format!("/proc/{}/fd/{}", std::process::id(), output.as_raw_fd()),
        });
        // Until the answer arrives, the preloader belongs to this attempt, and may have the
        // attempt's output open.
        tree::spare(None);
        let (pid, socket) = match self.process.take() {
            Some(process) => process,
            None => self.spawn(command, output)?,
        };
        // If the preloader has ended, there is no answer either.
        let _ = (&socket).write_all(format!("{request}\n").as_bytes());
        let Some(forked) = read_answer(trial, pid, &socket)? else {
            return Ok(pid);
        };
        tree::spare(Some(pid));
        self.process = Some((pid, socket));
        Ok(forked)
    }

    fn spawn(&self, mut command: Command, output: &PipeWriter) -> io::Result<(u32, UnixStream)> {
        let (socket, other_end) = UnixStream::pair()?;
        socket.set_read_timeout(Some(READ_INTERVAL))?;
        command
            .arg("--preload")
            .current_dir(&self.folder)
            .env(METRICS, metrics_file(&self.folder))
            .process_group(0)
            .stdin(OwnedFd::from(other_end))
            .stdout(output.try_clone()?)
            .stderr(output.try_clone()?);
        Ok((command.spawn()?.id(), socket))
    }
}

/// The id of the new process; `None` if the preloader has ended.
fn read_answer(trial: &Trial<'_>, preloader: u32, socket: &UnixStream) -> io::Result<Option<u32>> {
    let mut reader = BufReader::new(socket);
    let mut line = Vec::new();
    loop {
        match reader.read_until(b'\n', &mut line) {
            Err(error) if error.kind() == ErrorKind::WouldBlock && is_running(preloader) => {
                if trial.requested_end().is_some() {
                    return Err(ErrorKind::Interrupted.into());
                }
            }
            _ => return Ok(String::from_utf8_lossy(&line).trim().parse().ok()),
        }
    }
}

impl Drop for PythonPreloader {
    fn drop(&mut self) {
        tree::kill_all();
        // The next start of the worker deletes what is left.
        let _ = remove(&self.folder);
    }
}
