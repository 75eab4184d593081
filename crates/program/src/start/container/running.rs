//! The executor's side of a container of Docker or Podman. The executor talks to `launcher.sh`
//! through files in the attempt's folder.

use std::fs::{self, File};
use std::io::{self, PipeReader, PipeWriter, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::{Duration, Instant, SystemTime};

use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_launch::container::runtime::Runtime;
use bonfire_launch::container::{Owner, launcher_folder};
use bonfire_runtime::executor::outbox::Outbox;
use bonfire_runtime::machine::process::tree::{self, CHECK_INTERVAL};
use bonfire_runtime::protocol::container::{Notes, is_launcher, processes};
use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

/// How long the engine may take to start a container. Some storage drivers copy the whole image
/// first.
const START_MAX: Duration = Duration::from_secs(900);
/// How long to wait for killed processes to end, and for the engine to remove the container by
/// itself.
const END_MAX: Duration = Duration::from_secs(10);
/// The file with the output of the engine's command.
const ENGINE_OUTPUT_FILE: &str = "engine";
/// The smallest capacity that a pipe can have.
const PIPE_BYTES: usize = 4_096;
/// The start of the line with which `start.sh` reports an unreadable home folder.
const UNREADABLE_HOME: &str = "the worker's user may not read the home folder";

/// Controls and monitors a trial's Docker or Podman container, from before the start until the
/// removal.
pub struct RunningContainer {
    runtime: Runtime,
    spool: PathBuf,
    /// Set if the kernel enforces `resources.memory`.
    memory_bytes_max: Option<u64>,
    /// The pipe that carries secrets and signals to the launcher. The container ends when this pipe
    /// is closed.
    orders: Option<File>,
    /// A write end of the output pipe. Without this handle, the reader would see the end of the
    /// output before the launcher opens the pipe.
    output: Option<File>,
    pub notes: Notes,
    began: Instant,
    /// Whether the program counts as ended without an exit status: the program must be killed, or
    /// the container has not started in time.
    is_given_up: bool,
}

impl RunningContainer {
    /// Creates the launcher's pipes. Also returns a reader for the program's output, and a file for
    /// the output of `docker run`. If both wrote to one pipe, the last lines and the last
    /// checkpoint would have to wait until the engine has removed the container.
    ///
    /// - `secrets`: variables that only the launcher gets. The names must be valid in a shell.
    pub fn prepare(
        runtime: Runtime,
        spool: &Path,
        secrets: &[(&String, &String)],
        memory_bytes_max: Option<u64>,
    ) -> io::Result<(RunningContainer, (PipeReader, PipeWriter))> {
        let folder = launcher_folder(spool);
        fs::create_dir(&folder)?;
        let make_pipe = |name: &str| {
            let path = folder.join(name);
            mkfifo(&path, Mode::S_IRUSR | Mode::S_IWUSR)?;
            let mut both_ends = File::options();
            both_ends.read(true).write(true);
            both_ends.custom_flags(libc::O_NONBLOCK).open(path)
        };
        let mut orders = make_pipe("orders")?;
        let output = make_pipe("output")?;
        let line = exports(secrets);
        if line.len() > PIPE_BYTES {
            // If the pipe cannot grow that much, the write below fails.
            let bytes = i32::try_from(line.len() + PIPE_BYTES).unwrap_or(i32::MAX);
            let _ = fcntl(&orders, FcntlArg::F_SETPIPE_SZ(bytes));
        }

        let written = orders.write_all(line.as_bytes());
        written.map_err(|_| io::Error::other("the secrets are too long for a pipe"))?;
        let reader = File::open(folder.join("output"))?;
        let writer = File::create(folder.join(ENGINE_OUTPUT_FILE))?;
        let running = RunningContainer {
            runtime,
            spool: spool.to_owned(),
            memory_bytes_max,
            orders: Some(orders),
            output: Some(output),
            notes: Notes::default(),
            began: Instant::now(),
            is_given_up: false,
        };

        let reader = OwnedFd::from(reader);
        let writer = OwnedFd::from(writer);
        Ok((running, (reader.into(), writer.into())))
    }

    /// Reads what has happened since the last call.
    pub fn poll(&mut self, outbox: &Outbox) {
        let notes = Notes::read(&self.spool);
        if notes.is_stopped && !self.notes.is_stopped {
            eprintln!("its container is being stopped from outside");
        }
        match notes.launcher {
            Some(pid) if self.notes.launcher.is_none() && self.is_in_other_namespace(pid) => {
                let text = "the worker cannot see the processes of its containers, so a program that a shell starts gets no time to save; run the worker and the engine in the same PID namespace";
                outbox.warn("container", text);
            }
            None if !self.is_given_up && self.began.elapsed() > START_MAX => {
                eprintln!("no container after {} s", START_MAX.as_secs());
                self.is_given_up = true;
            }
            _ => {}
        }
        // If the program has deleted the notes, the earlier notes still hold.
        if notes.launcher.is_some() {
            self.notes = notes;
        }
    }

    /// Whether the launcher is in another PID namespace.
    fn is_in_other_namespace(&self, launcher: u32) -> bool {
        self.orders.is_some() && !is_launcher(launcher, &self.spool)
    }

    pub fn has_ended(&self) -> bool {
        self.notes.status.is_some() || self.is_given_up
    }

    /// The path at which this process sees the files of the running container, and the container's
    /// start time.
    pub fn root(&self) -> Option<(PathBuf, SystemTime)> {
        let launcher = self
            .notes
            .launcher
            .filter(|pid| !self.is_in_other_namespace(*pid))?;
        let started = SystemTime::now() - self.began.elapsed();
        Some((format!("/proc/{launcher}/root").into(), started))
    }

    /// The exit status of the program, and whether the kernel has killed a process of the program
    /// for lack of memory, if known.
    pub fn status(&self) -> (ExitStatus, Option<bool>) {
        // At the memory limit, the kernel may kill only the training, and the shell may still exit
        // with 0. That would make a half-written checkpoint count as complete.
        let status = self
            .notes
            .status
            .filter(|_| self.exceeded_limit().is_none());
        // A program without a status was killed with its container.
        let killed = ExitStatus::from_raw(libc::SIGKILL);
        (status.unwrap_or(killed), self.notes.has_oom_kill)
    }

    /// The memory limit, if the kernel has killed a process of the container for lack of memory.
    fn exceeded_limit(&self) -> Option<u64> {
        let has_oom_kill = self.notes.has_oom_kill == Some(true);
        self.memory_bytes_max.filter(|_| has_oom_kill)
    }

    /// Signals the program. After SIGKILL the program counts as ended, and
    /// [`RunningContainer::kill`] does the rest.
    pub fn signal(&mut self, signal: Signal) {
        let can_be_asked = signal != Signal::SIGKILL && self.notes.program.is_some();
        let orders = self.orders.as_mut().filter(|_| can_be_asked);
        let line = format!("{}\n", signal.as_str().trim_start_matches("SIG"));
        self.is_given_up |= orders.is_none_or(|pipe| pipe.write_all(line.as_bytes()).is_err());
    }

    pub fn processes(&self) -> Vec<u32> {
        processes(&self.spool)
    }

    /// Kills the program's processes, and closes the pipes, which ends the launcher. The engine is
    /// only needed if the container is paused.
    pub fn kill(&mut self) {
        wait_for(|| {
            let remaining = self.processes();
            for pid in &remaining {
                tree::send(*pid, Signal::SIGKILL);
            }
            remaining.is_empty()
        });
        self.orders = None;
        self.output = None;
        let launcher = self.notes.launcher;
        self.remove_unless(|| launcher.is_none_or(|pid| !is_launcher(pid, &self.spool)));
        // If all processes of the container get SIGTERM, the program may end before the launcher
        // has noted the signal.
        let final_notes = Notes::read(&self.spool);
        self.notes.is_stopped |= final_notes.is_stopped;
        self.notes.is_signalled |= final_notes.is_signalled;
    }

    /// Waits for the engine to remove the container, and logs the engine's messages. `is_gone`:
    /// whether the engine's command has ended.
    pub fn finish(&self, is_gone: impl Fn() -> bool) {
        self.remove_unless(is_gone);
        for line in self.messages().lines() {
            eprintln!("{line}");
        }
    }

    fn remove_unless(&self, is_done: impl Fn() -> bool) {
        let name = Owner::of(self.spool.parent().unwrap_or(&self.spool)).name(&self.spool);
        if !wait_for(is_done)
            && let Err(error) = self.runtime.remove(&name)
        {
            eprintln!("{error}; the worker removes the container later");
        }
    }

    /// What the engine's command has printed.
    fn messages(&self) -> String {
        let bytes =
            fs::read(launcher_folder(&self.spool).join(ENGINE_OUTPUT_FILE)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Replaces or extends the reason of an end with what is known about the container. `output`:
    /// the program's last lines.
    pub fn explain(&self, mut end: AttemptEnd, output: &[String]) -> AttemptEnd {
        let runtime = self.runtime.program();
        if self.notes.launcher.is_none() {
            let messages = self.messages();
            let error = messages.split_whitespace().collect::<Vec<_>>().join(" ");
            return if error.contains("/bin/sh") {
                failed(
                    Failure::Unusable,
                    format!("the image needs /bin/sh: {error}"),
                )
            } else {
                failed(
                    Failure::Command,
                    format!("{runtime} could not start the container: {error}"),
                )
            };
        }

        if let Some(bytes) = self.exceeded_limit() {
            let detail = format!("killed by the kernel, resources.memory is {bytes}");
            return failed(Failure::OutOfMemory, detail);
        }

        if self.notes.status.is_none() {
            eprintln!("its container was killed, or {runtime} has ended");
        }

        if let AttemptEnd::Failed { detail, .. } = &mut end
            && let Some(line) = output.iter().find(|line| line.starts_with(UNREADABLE_HOME))
            && !detail.contains(line.as_str())
        {
            *detail += &format!("\n({line})");
        }

        end
    }
}

/// Returns whether the condition has come true in time.
fn wait_for(is_done: impl Fn() -> bool) -> bool {
    let began = Instant::now();
    while !is_done() {
        if began.elapsed() > END_MAX {
            return false;
        }
        std::thread::sleep(CHECK_INTERVAL * 5);
    }
    true
}

/// Shell commands that export the variables, in one line.
fn exports(variables: &[(&String, &String)]) -> String {
    let export = |(name, value): &(&String, &String)| {
        let value = value.replace('\'', r"'\''");
        let value = value.replace('\n', r#"'"$bonfire_newline"'"#);
        format!("export {name}='{value}'; ")
    };
    variables.iter().map(export).collect::<String>() + "\n"
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::Command;

    use bonfire_launch::container::{LAUNCHER, shortened};

    use super::*;

    /// Runs the launcher without a container. `act` is called after the first line of the program.
    /// Returns that line, and the status.
    fn run(script: &str, act: impl Fn(&mut RunningContainer)) -> (String, ExitStatus) {
        let spool = tempfile::tempdir().unwrap();
        let name = "KEY".to_owned();
        let value = "a'\n$(b) \\\"".to_owned();
        let prepared =
            RunningContainer::prepare(Runtime::Podman, spool.path(), &[(&name, &value)], None);
        let (mut running, (output, _)) = prepared.unwrap();
        let mut launcher = Command::new("/bin/sh");
        launcher.args(["-c", &shortened(LAUNCHER), "sh"]);
        launcher.arg(launcher_folder(spool.path()));
        let mut launcher = launcher.args(["sh", "-c", script]).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(output).read_line(&mut line).unwrap();
        running.notes = Notes::read(spool.path());
        act(&mut running);
        while !running.has_ended() {
            std::thread::sleep(CHECK_INTERVAL);
            running.notes = Notes::read(spool.path());
        }
        running.orders = None;
        assert!(launcher.wait().unwrap().success());
        (line, running.status().0)
    }

    #[test]
    fn the_launcher_passes_on_secrets_signals_and_the_status() {
        let (line, status) = run(r#"printf '%s\n' "$KEY" | paste -s -d N; exit 143"#, |_| {});
        assert_eq!((&*line, status.code()), ("a'N$(b) \\\"\n", Some(143)));
        let (_, status) = run("echo; exec sleep 900", |container| {
            container.signal(Signal::SIGTERM);
        });
        assert_eq!(status.signal(), Some(libc::SIGTERM));
        let (_, status) = run("echo; exec sleep 900", |container| container.orders = None);
        assert_eq!(status.signal(), Some(libc::SIGKILL));
    }
}
