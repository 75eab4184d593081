//! Finds out why an executor process ended.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use bonfire_domain::model::fault::{AttemptEnd, Failure, LostCause, failed};
use bonfire_runtime::protocol::ends::{LAST_LINES, NO_MEMORY};

/// Maximum length of the quoted log lines. A longer quote loses its beginning.
const QUOTE_BYTES_MAX: usize = 2_000;

/// Why the agent killed a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KillReason {
    TimeLimit,
    NoProgress,
    Memory,
    /// The process did not end in time when it was told to. `save`: whether it was allowed to write
    /// a checkpoint first.
    DidNotEnd {
        save: bool,
    },
    /// The process sent an invalid message.
    InvalidMessage,
    /// The program endangers other work, as this text explains.
    Misconduct(String),
}

/// What is known about the end of a process.
#[derive(Clone, Debug)]
pub struct Evidence<'a> {
    pub kill_reason: Option<KillReason>,
    /// `None` if the exit status is unknown.
    pub status: Option<ExitStatus>,
    /// Last measured memory use in bytes.
    pub memory: u64,
    /// The limit in `resources.memory`.
    pub memory_max: Option<u64>,
    /// Whether the kernel's OOM killer has killed a process of our cgroup while this process was
    /// running.
    pub kernel_oom: bool,
    /// The last log lines of the process.
    pub lines: &'a [String],
}

/// Decides how the attempt of a process has ended.
pub fn decide_end(evidence: Evidence<'_>) -> AttemptEnd {
    let Evidence {
        kill_reason,
        status,
        memory,
        memory_max,
        kernel_oom,
        lines,
    } = evidence;

    let with_log = |failure| failed(failure, quote(lines));
    match kill_reason {
        Some(KillReason::TimeLimit) => return with_log(Failure::TimeLimit),
        Some(KillReason::NoProgress) => return with_log(Failure::NoProgress),
        Some(KillReason::Memory) => {
            let limit = memory_max.unwrap_or_default();
            let detail = format!("it used {memory} bytes, resources.memory is {limit}");
            return failed(Failure::OutOfMemory, detail);
        }
        // With `save`, the trial continues later, from its last checkpoint.
        Some(KillReason::DidNotEnd { save }) => return AttemptEnd::on_order(save),
        Some(KillReason::InvalidMessage) => {
            return failed(Failure::Panicked, "it sent an invalid message");
        }
        Some(KillReason::Misconduct(text)) => return failed(Failure::Unusable, text),
        None => {}
    }

    let Some(status) = status else {
        return AttemptEnd::Lost(LostCause::Killed);
    };

    match (status.signal(), status.code()) {
        (None, Some(NO_MEMORY)) => with_log(Failure::OutOfMemory),
        (Some(libc::SIGKILL), _) if kernel_oom || memory_max.is_some_and(|max| memory > max) => {
            with_log(Failure::OutOfMemory)
        }
        // No sign of an OOM kill. The signal came from a user, from a batch system, or from a
        // kernel that does not report its OOM kills.
        (Some(libc::SIGKILL), _) => AttemptEnd::Lost(LostCause::Sigkill),
        // These signals are sent to all processes when a service or a session ends.
        (Some(libc::SIGTERM | libc::SIGINT | libc::SIGHUP), _) => {
            AttemptEnd::Lost(LostCause::Killed)
        }
        (Some(signal), _) => with_log(Failure::Crashed { signal }),
        (None, code) => with_log(Failure::Exited {
            code: code.unwrap_or_default(),
        }),
    }
}

/// Joins the last lines, and cuts the beginning if the text is too long.
fn quote(lines: &[String]) -> String {
    let from = lines.len().saturating_sub(LAST_LINES);
    let text = lines[from..].join("\n");
    let cut = text.ceil_char_boundary(text.len().saturating_sub(QUOTE_BYTES_MAX));
    text[cut..].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[track_caller]
    fn check(
        raw: i32,
        memory: u64,
        kernel_oom: bool,
        kill_reason: Option<KillReason>,
        expected: &str,
    ) {
        let found = decide_end(Evidence {
            kill_reason,
            status: Some(ExitStatus::from_raw(raw)),
            memory,
            memory_max: Some(GIB),
            kernel_oom,
            lines: &["one".into(), "two".into()],
        });
        assert_eq!(found.to_string(), expected, "raw status {raw}");
    }

    fn out_of_memory(detail: &str) -> String {
        format!("{}: {detail}", Failure::OutOfMemory)
    }

    #[test]
    fn executor_that_gets_no_memory_has_not_crashed() {
        check(NO_MEMORY << 8, 0, false, None, &out_of_memory("one\ntwo"));
    }

    #[test]
    fn signals_and_exit_codes_quote_the_log() {
        check(
            libc::SIGSEGV,
            0,
            false,
            None,
            "executor died by signal 11: one\ntwo",
        );
        check(
            libc::SIGABRT,
            0,
            false,
            None,
            "executor died by signal 6: one\ntwo",
        );
        check(
            101 << 8,
            0,
            false,
            None,
            "executor exited with code 101: one\ntwo",
        );
        check(0, 0, false, None, "executor exited with code 0: one\ntwo");
    }

    #[test]
    fn kill_from_outside_is_no_failure_unless_memory_ran_out() {
        check(
            libc::SIGKILL,
            GIB,
            false,
            None,
            &format!("lost: {}", LostCause::Sigkill),
        );
        check(
            libc::SIGTERM,
            0,
            false,
            None,
            "lost: executor killed from outside",
        );
        check(
            libc::SIGKILL,
            GIB + 1,
            false,
            None,
            &out_of_memory("one\ntwo"),
        );
        check(libc::SIGKILL, 0, true, None, &out_of_memory("one\ntwo"));
    }

    #[test]
    fn kills_by_the_agent_have_its_reason() {
        let kill = libc::SIGKILL;
        check(
            kill,
            0,
            false,
            Some(KillReason::TimeLimit),
            "ran past limits.time: one\ntwo",
        );
        let text = "no progress within limits.no_progress: one\ntwo";
        check(kill, 0, false, Some(KillReason::NoProgress), text);
        check(
            kill,
            0,
            false,
            Some(KillReason::DidNotEnd { save: false }),
            "stopped on order",
        );
        let text = "saved and yielded its slot";
        check(
            kill,
            0,
            false,
            Some(KillReason::DidNotEnd { save: true }),
            text,
        );
        let text = out_of_memory("it used 5 bytes, resources.memory is 1073741824");
        check(kill, 5, false, Some(KillReason::Memory), &text);
    }

    #[test]
    fn long_quotes_are_cut_at_the_start_between_characters() {
        let lines = vec!["é".repeat(3_000)];
        assert_eq!(quote(&lines), "é".repeat(1_000));
        let lines: Vec<String> = (0..20).map(|n| n.to_string()).collect();
        assert_eq!(quote(&lines), "10\n11\n12\n13\n14\n15\n16\n17\n18\n19");
    }
}
