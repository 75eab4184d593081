//! The duties of a container's first process: it inherits every process whose parent has ended, and
//! must reap it.
//!
//! A thread cannot do that, because it would also take the exit statuses that other threads wait
//! for. So the real work runs in a child.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use super::tree::send;

const PASSED_ON: [Signal; 6] = [
    Signal::SIGTERM,
    Signal::SIGINT,
    Signal::SIGHUP,
    Signal::SIGQUIT,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
];

/// If this is process 1, runs the same command as a child, and returns its exit code. With `None`,
/// the caller does the work itself.
///
/// Must be called before any thread is started.
pub fn run_as_first_process() -> Option<ExitCode> {
    if std::process::id() != 1 {
        return None;
    }
    let watched: SigSet = PASSED_ON.into_iter().chain([Signal::SIGCHLD]).collect();
    let signals = SignalFd::with_flags(&watched, SfdFlags::SFD_CLOEXEC).ok()?;
    let mut arguments = std::env::args_os();
    let mut command = Command::new(std::env::current_exe().ok()?);
    let child = command
        .arg0(arguments.next()?)
        .args(arguments)
        .spawn()
        .ok()?
        .id();
    // Only now, because the child would inherit the mask.
    let served = watched.thread_block().map_err(io::Error::from);
    Some(
        served
            .and_then(|()| serve(child, &signals))
            .map_or(ExitCode::FAILURE, ExitCode::from),
    )
}

/// Reaps orphans and passes on signals until `child` has ended.
fn serve(child: u32, signals: &SignalFd) -> io::Result<u8> {
    let is_child = |pid: Pid| u32::try_from(pid.as_raw()) == Ok(child);
    loop {
        match waitpid(None::<Pid>, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(pid, code)) if is_child(pid) => return Ok(code as u8),
            Ok(WaitStatus::Signaled(pid, signal, _)) if is_child(pid) => {
                return Ok(128 + signal as u8);
            }
            Ok(WaitStatus::StillAlive) => pass_on_next(child, signals)?,
            // `EINVAL`: the process was reaped, but had died of a real-time signal.
            Ok(_) | Err(Errno::EINTR | Errno::EINVAL) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

fn pass_on_next(child: u32, signals: &SignalFd) -> io::Result<()> {
    let received = match signals.read_signal() {
        Err(Errno::EINTR) => None,
        received => received?,
    };
    // Ctrl-C on a terminal has reached the child, too. A second one would end it before it has
    // saved.
    let sent = received.filter(|info| info.ssi_code != libc::SI_KERNEL);
    let is_it = |signal: &Signal| sent.is_some_and(|info| info.ssi_signo == *signal as u32);
    if let Some(signal) = PASSED_ON.into_iter().find(is_it) {
        send(child, signal);
    }
    Ok(())
}
