//! Signals the commands of a shell in place of the shell, and finds out how the commands end.
//!
//! SIGTERM kills a shell at once, and the exit code of its command is then lost. But only that code
//! shows that a checkpoint which the command writes at the signal is complete. So the shell is
//! suspended meanwhile. A suspended shell starts nothing else, and its commands remain as zombies.

use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::time::{Duration, Instant};

use bonfire_runtime::machine::process::details::stat;
use bonfire_runtime::machine::process::tree::{CHECK_INTERVAL, children, send};
use nix::sys::signal::Signal;

const SHELLS: [&str; 4] = ["sh", "bash", "dash", "zsh"];
/// Programs that pass output on, as in `train | tee log`. If a filter ended first, the training
/// would die at its next output.
const FILTERS: [&str; 7] = ["tee", "cat", "grep", "sed", "awk", "tail", "ts"];
/// How long a shell may take to stop.
const STOP_MAX: Duration = Duration::from_secs(1);

/// Shells that are suspended with SIGSTOP while their commands handle SIGTERM. The shells get
/// SIGTERM when this value is dropped.
#[derive(Default)]
pub struct SuspendedShells {
    stopped: Vec<u32>,
    commands: Vec<u32>,
    /// Set if the kernel would show 0 as the exit code of a command, because the command belongs to
    /// another user.
    has_hidden_command: bool,
    /// Shells on a terminal ignore SIGTERM, and do not forward the signal.
    has_terminal: bool,
}

impl SuspendedShells {
    /// Sends SIGTERM to the commands of a program. `None` if the program is not a shell, or handles
    /// the signal itself.
    pub fn terminate(program: u32, has_terminal: bool) -> Option<SuspendedShells> {
        let mut shells = SuspendedShells::default();
        shells.has_terminal = has_terminal;
        is_plain_shell(program, has_terminal).then(|| shells.stop(program))?;
        for pid in &shells.commands {
            shells.has_hidden_command |= fs::read_link(format!("/proc/{pid}/exe")).is_err();
            send(*pid, Signal::SIGTERM);
        }
        Some(shells)
    }

    fn stop(&mut self, shell: u32) {
        send(shell, Signal::SIGSTOP);
        self.stopped.push(shell);
        // Until the shell has stopped, it could start another command.
        let since = Instant::now();
        while stat(shell).is_some_and(|stat| !matches!(stat.state, 'T' | 'Z'))
            && since.elapsed() < STOP_MAX
        {
            std::thread::sleep(CHECK_INTERVAL);
        }
        for child in children(shell) {
            if is_plain_shell(child, self.has_terminal) {
                self.stop(child);
            } else if !is_filter(child) {
                self.commands.push(child);
            }
        }
    }

    /// `None` while a command runs. Afterwards, whether all commands have exited with the code of a
    /// successful SIGTERM handler.
    pub fn have_ended_well(&self) -> Option<bool> {
        let mut is_clean = !self.commands.is_empty() && !self.has_hidden_command;
        for pid in &self.commands {
            match stat(*pid) {
                // The first thread can be a zombie while other threads still run.
                Some(stat) if stat.state != 'Z' || stat.threads > 1 => return None,
                Some(stat) => is_clean &= [0, (128 + libc::SIGTERM) << 8].contains(&stat.status),
                None => is_clean = false,
            }
        }
        Some(is_clean)
    }
}

impl Drop for SuspendedShells {
    fn drop(&mut self) {
        // A shell that was killed meanwhile may have lost its id to another process.
        self.stopped
            .retain(|pid| stat(*pid).is_some_and(|stat| stat.state != 'Z') && is_shell(*pid));
        for signal in [Signal::SIGTERM, Signal::SIGCONT] {
            self.stopped.iter().for_each(|pid| send(*pid, signal));
        }
    }
}

/// Whether a process is a shell that would not forward SIGTERM to its commands.
fn is_plain_shell(pid: u32, has_terminal: bool) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let lacks_sigterm = |key: &str| {
        let mask = status
            .lines()
            .find_map(|line| line.strip_prefix(key))
            .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
        mask.is_some_and(|mask| mask & (1 << (libc::SIGTERM - 1)) == 0)
    };
    is_shell(pid) && (has_terminal || ["SigCgt:", "SigIgn:"].into_iter().all(lacks_sigterm))
}

pub fn is_shell(pid: u32) -> bool {
    let file = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    // busybox is also `cp` and `sleep`, which must get the signal.
    let command = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    match &*name {
        "busybox" => command
            .split('\0')
            .next()
            .is_some_and(|program| program.ends_with("sh")),
        name => SHELLS.contains(&name),
    }
}

fn is_filter(pid: u32) -> bool {
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    let input = fs::metadata(format!("/proc/{pid}/fd/0"));
    FILTERS.contains(&name.trim_end()) && input.is_ok_and(|input| input.file_type().is_fifo())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Read};
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_end_of_a_command_behind_two_shells_is_known() {
        for (handler, expected) in [("exit 0", true), ("exit 143", true), ("exit 1", false)] {
            let command = format!("trap '{handler}' TERM; echo; while :; do sleep 0.01; done");
            let script = r#"sh -c 'sh -c "$0"; echo next' "$0"; echo next"#;
            let mut shell = Command::new("sh");
            shell.args(["-c", script, &command]).stdout(Stdio::piped());
            let mut shell = shell.spawn().unwrap();
            let mut output = BufReader::new(shell.stdout.take().unwrap());
            let mut text = String::new();
            output.read_line(&mut text).unwrap();
            let shells = SuspendedShells::terminate(shell.id(), false).unwrap();
            while shells.have_ended_well().is_none() {
                std::thread::sleep(CHECK_INTERVAL);
            }
            assert_eq!(shells.have_ended_well(), Some(expected), "{handler}");
            drop(shells);
            assert_eq!(shell.wait().unwrap().signal(), Some(libc::SIGTERM));
            output.read_to_string(&mut text).unwrap();
            assert_eq!(text, "\n", "a shell has gone on");
        }
    }
}
