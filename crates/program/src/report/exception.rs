//! Finds the Python exception or Rust panic with which a program has failed. Launchers and
//! libraries print more afterwards. No I/O.

/// Number of lines at the end of the output that are searched.
const SEARCHED_LINES: usize = 400;
/// If more lines follow before the end or a launcher's report, the program has handled the
/// exception.
const LATER_LINES_MAX: usize = 30;
const TRACEBACK: &str = "Traceback (most recent call last):";
/// Parts of the exceptions with which torchrun and accelerate report that a process has failed.
const LAUNCHER_ERRORS: [&str; 3] = ["ChildFailedError", "SignalException", "CalledProcessError"];
/// Parts of the exceptions of processes that have only lost the connection to the failed process.
const PEER_ERRORS: [&str; 2] = ["closed by peer", "reset by peer"];
/// Hydra prints this after each error.
const HYDRA_HINT: &str = "Set the environment variable HYDRA_FULL_ERROR=1";

/// A line as a terminal shows it, without colours and without the frames of Rich. `None` if nothing
/// is left.
pub fn as_shown(line: &str) -> Option<String> {
    let plain = super::printed::without_colours(line);
    let last = plain.rsplit('\r').find(|state| !state.trim().is_empty())?;
    let is_frame = |c: char| ('\u{2500}'..='\u{257f}').contains(&c);
    let text = if last.starts_with(is_frame) {
        last.trim_matches(|c| is_frame(c) || c == ' ')
    } else {
        last
    };
    (!text.is_empty()).then(|| text.to_owned())
}

/// The index of the line that says best why a program has failed: the program's own exception or
/// panic, or else the last line.
pub fn reason_line(output: &[String]) -> Option<usize> {
    let last = output.iter().rposition(|line| !line.contains(HYDRA_HINT))?;
    let mut end = output.len();
    let mut second_choice = None;
    for start in (end.saturating_sub(SEARCHED_LINES)..end).rev() {
        let Some(prefix) = output[start].strip_suffix(TRACEBACK) else {
            continue;
        };

        // Frames are indented. With several processes, each line begins with the same rank.
        let is_exception = |line: &String| {
            let text = line.strip_prefix(prefix);
            text.is_some_and(|text| {
                text.starts_with(|c: char| c.is_alphabetic() || c == '_') && text != TRACEBACK
            })
        };

        let Some(offset) = output[start..].iter().position(is_exception) else {
            continue;
        };

        let at = start + offset;
        let has = |parts: &[&str]| parts.iter().any(|part| output[at].contains(part));
        // Python prints ignored exceptions at exit.
        let is_ignored = output[..start]
            .last()
            .is_some_and(|line| line.contains("Exception ignored"));
        let is_launcher = has(&LAUNCHER_ERRORS);
        if !is_launcher && end.saturating_sub(at) > LATER_LINES_MAX {
            break;
        }

        if !(is_launcher || is_ignored || has(&PEER_ERRORS)) {
            return Some(at);
        }

        second_choice = second_choice.or((!is_ignored).then_some(at));
        end = start;
    }

    second_choice.or_else(|| panic_line(output)).or(Some(last))
}

/// The message of the first of the final panics. When a thread panics, the waiting threads often
/// panic too.
fn panic_line(output: &[String]) -> Option<usize> {
    let mut found = None;
    let mut later_lines = 0;
    for (at, line) in output.iter().enumerate().rev().take(SEARCHED_LINES) {
        if line.contains("thread '") && line.contains(" panicked at ") && line.ends_with(':') {
            found = Some(at + 1);
            later_lines = 0;
        }
        // The lines of a backtrace are indented.
        later_lines += usize::from(!line.starts_with(' '));
        if later_lines > LATER_LINES_MAX {
            break;
        }
    }
    // burn begins some messages with a title: `=== Tensor Operation Error ===`.
    (found?..output.len()).find(|at| !output[*at].starts_with("==="))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(parts: &[&str], expected: &str) {
        let output: Vec<String> = parts.join("\n").lines().map(str::to_owned).collect();
        assert_eq!(reason_line(&output).map_or("", |at| &output[at]), expected);
    }

    fn traceback(prefix: &str, exception: &str) -> String {
        format!(
            "{prefix}{TRACEBACK}\n{prefix}  File \"a.py\", line 1\n{prefix}    f()\n{prefix}{exception}"
        )
    }

    #[test]
    fn the_exception_of_the_program_is_the_reason() {
        let own = traceback("", "ValueError: odd");
        let launcher = traceback(
            "",
            "torch.errors.ChildFailedError:\n=====\ntrain.py FAILED\n=====",
        );
        check(&[&own, "see the manual", HYDRA_HINT], "ValueError: odd");
        check(
            &[&traceback("", "KeyError: 1"), "During handling:", &own],
            "ValueError: odd",
        );
        check(
            &[&own, "Exception ignored in: f", &traceback("", "OSError")],
            "ValueError: odd",
        );
        let peer = traceback("[rank0]: ", "RuntimeError: Connection closed by peer");
        let first = traceback("[rank1]: ", "ValueError: odd");
        check(
            &[&first, &peer, "E0101 failed", &launcher],
            "[rank1]: ValueError: odd",
        );
        check(
            &["Segmentation fault", &launcher],
            "torch.errors.ChildFailedError:",
        );
    }

    #[test]
    fn the_first_panic_is_the_reason() {
        let first = "thread '<unnamed>' (7) panicked at src/data.rs:1:2:\nno rows";
        let second = "thread 'main' panicked at src/main.rs:3:4:\nRecvError";
        let frames = "  1: train\n".repeat(100);
        check(
            &[first, &frames, second, "note: run with `RUST_BACKTRACE=1`"],
            "no rows",
        );
        check(&[first, &"epoch\n".repeat(50), second], "RecvError");
        check(
            &[first, &"epoch\n".repeat(50), "Error: full"],
            "Error: full",
        );
    }

    #[test]
    fn otherwise_the_last_line_is() {
        check(&[], "");
        check(
            &["Key 'a' is not in struct", HYDRA_HINT],
            "Key 'a' is not in struct",
        );
        check(
            &[&traceback("", "OSError"), &"epoch\n".repeat(50), "no rows"],
            "no rows",
        );
    }
}
