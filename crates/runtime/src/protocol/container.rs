//! What both the agent and its executor know about an attempt's container of Docker or Podman: its
//! processes, and what its launcher has noted (`crates/launch/src/container/launcher.sh`). `spool`
//! is the folder of an attempt.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitStatus;

use bonfire_launch::container::launcher_folder;
use bonfire_launch::files::entries_in;

use super::leftovers::marked;

/// What the launcher has noted so far.
#[derive(Debug, Default, PartialEq)]
pub struct Notes {
    /// Its process id, once the container runs.
    pub launcher: Option<u32>,
    pub program: Option<u32>,
    /// Whether somebody else has told the container to stop.
    pub is_stopped: bool,
    /// Whether that was done with a signal that the program may have got, too.
    pub is_signalled: bool,
    /// Whether the kernel has killed a process of the container for lack of memory, if that is
    /// known.
    pub has_oom_kill: Option<bool>,
    pub status: Option<ExitStatus>,
}

impl Notes {
    pub fn read(spool: &Path) -> Notes {
        let bytes = fs::read(launcher_folder(spool).join("notes")).unwrap_or_default();
        Notes::parse(&String::from_utf8_lossy(&bytes))
    }

    /// A shell reports 143 both for `exit 143` and for SIGTERM, but only prints a message after the
    /// signal. The difference decides whether the last checkpoint counts as complete. If the shell
    /// never prints that message, 143 is taken for the signal.
    fn parse(text: &str) -> Notes {
        let mut notes = Notes::default();
        let mut reports_sigterm = false;
        let mut is_by_signal = false;
        let mut earlier_kills = None;
        for line in text
            .split_inclusive('\n')
            .filter_map(|it| it.strip_suffix('\n'))
        {
            let (word, number) = line.split_once(' ').unwrap_or((line, ""));
            match (word, number.parse::<i32>().ok()) {
                ("launcher", Some(pid)) => notes.launcher = u32::try_from(pid).ok(),
                ("program", Some(pid)) => notes.program = u32::try_from(pid).ok(),
                ("stop", _) => notes.is_stopped = true,
                ("signal", _) => {
                    notes.is_stopped = true;
                    notes.is_signalled = true;
                }
                ("oom_kill", kills) if notes.program.is_none() => earlier_kills = kills,
                ("oom_kill", kills) => notes.has_oom_kill = Some(kills > earlier_kills),
                ("ended", Some(code)) => {
                    is_by_signal |= code == 128 + libc::SIGTERM && !reports_sigterm;
                    notes.status = Some(ExitStatus::from_raw(if is_by_signal && code > 128 {
                        code - 128
                    } else {
                        code << 8
                    }));
                }
                // Any other line is a message of the shell, such as "Terminated".
                _ if notes.program.is_some() => is_by_signal = true,
                // Before the program starts, the launcher ends a command with SIGTERM as a test.
                _ => reports_sigterm = true,
            }
        }

        notes
    }
}

/// Whether a process is the launcher or one of its subshells. The id in the notes is no proof: it
/// may be from another PID namespace, or have been reused.
pub fn is_launcher(pid: u32, spool: &Path) -> bool {
    let folder = launcher_folder(spool);
    let words = fs::read(format!("/proc/{pid}/cmdline"));
    let is_folder = |word: &[u8]| word == folder.as_os_str().as_bytes();
    words.is_ok_and(|words| words.split(|byte| *byte == 0).any(is_folder))
}

/// The processes of the program: all others in the launcher's mount namespace. That includes those
/// that have cleared their environment or lost their parent. If the launcher cannot be seen, they
/// are found by their environment.
pub fn processes(spool: &Path) -> Vec<u32> {
    let mounts = |pid: u32| fs::read_link(format!("/proc/{pid}/ns/mnt")).ok();
    let launcher = Notes::read(spool).launcher;
    let inside = launcher.and_then(|pid| mounts(pid).filter(|_| is_launcher(pid, spool)));
    let Some(inside) = inside.filter(|it| Some(it) != mounts(std::process::id()).as_ref()) else {
        return marked(spool);
    };
    let all = entries_in(Path::new("/proc"));
    let pids = all.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid| mounts(*pid).as_ref() == Some(&inside) && !is_launcher(*pid, spool))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exit_code_is_told_from_a_signal() {
        for (text, expected) in [
            ("Terminated\nprogram 8\nended 143\n", "exit status: 143"),
            ("Terminated\nprogram 8\nTerminated\nended 143\n", "SIGTERM"),
            (
                "Terminated\nprogram 8\nstop\nended 137\n",
                "exit status: 137",
            ),
            ("program 8\nsh: line 1: 8 Killed\nended 137\n", "SIGKILL"),
            // This shell does not say it, so the checkpoint may be cut.
            ("program 8\nended 143\n", "SIGTERM"),
            ("program 8\nended 1", "none"),
        ] {
            let status = Notes::parse(text).status;
            let found = status.map_or("none".to_owned(), |status| status.to_string());
            assert!(found.contains(expected), "{text:?}: {found}");
        }
    }

    #[test]
    fn only_kills_since_the_start_count() {
        let kill = |after| Notes::parse(&format!("oom_kill 2\nprogram 8\n{after}")).has_oom_kill;
        let found = ["oom_kill 2\n", "oom_kill 3\n", ""].map(kill);
        assert_eq!(found, [Some(false), Some(true), None]);
    }
}
