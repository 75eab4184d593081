//! Splits an executor's log into lines of limited length.

use std::collections::VecDeque;

use bonfire_domain::WallMs;
use bonfire_domain::model::metric::LogLine;
use bonfire_runtime::protocol::ends::LAST_LINES;

/// Longer lines are cut. Even with the `CUT` suffix and the rank of a process, a line is shorter
/// than `LOG_LINE_BYTES_MAX`.
const LINE_BYTES_MAX: usize = 4_000;
/// The suffix of a line that was cut.
const CUT: &str = " [cut]";

/// Joins chunks of the log into lines, and remembers the last lines.
#[derive(Debug, Default)]
pub struct Lines {
    partial: Vec<u8>,
    /// Whether the rest of the line is skipped, because the line is too long.
    skips_rest: bool,
    last: VecDeque<String>,
}

impl Lines {
    /// Adds bytes, and appends the complete lines to `out`. Lines are cut at the maximum length.
    pub fn push(&mut self, bytes: &[u8], time: WallMs, out: &mut Vec<LogLine>) {
        for part in bytes.split_inclusive(|b| *b == b'\n') {
            let (body, is_complete) = match part.split_last() {
                Some((b'\n', body)) => (body, true),
                _ => (part, false),
            };
            if !self.skips_rest {
                let free_bytes = LINE_BYTES_MAX - self.partial.len();
                self.partial
                    .extend_from_slice(&body[..body.len().min(free_bytes)]);
                self.skips_rest = body.len() > free_bytes;
            }
            if is_complete {
                self.finish(time, out);
            }
        }
    }

    /// Completes the current line. Also needed at the end of the log, where the last line may have
    /// no line break.
    pub fn finish(&mut self, time: WallMs, out: &mut Vec<LogLine>) {
        let is_cut = std::mem::take(&mut self.skips_rest);
        let bytes = std::mem::take(&mut self.partial);
        let mut text = String::from_utf8_lossy(&bytes).trim_end().to_owned();
        if text.is_empty() {
            return;
        }

        if is_cut {
            // The last character may be incomplete.
            let complete = text.trim_end_matches(char::REPLACEMENT_CHARACTER).len();
            text.truncate(complete);
            text.push_str(CUT);
        }

        if self.last.len() == LAST_LINES {
            self.last.pop_front();
        }
        self.last.push_back(text.clone());
        out.push(LogLine { time, text });
    }

    /// The last lines, oldest first.
    pub fn last(&self) -> Vec<String> {
        self.last.iter().cloned().collect()
    }

    /// Removes the lines of the previous attempt.
    pub fn clear(&mut self) {
        self.last.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(pieces: &[&str], expected: &[&str]) {
        let mut lines = Lines::default();
        let mut out = Vec::new();
        for piece in pieces {
            lines.push(piece.as_bytes(), WallMs(1), &mut out);
        }
        lines.finish(WallMs(1), &mut out);
        let found: Vec<&str> = out.iter().map(|line| line.text.as_str()).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn pieces_are_joined_into_lines() {
        check(&["a\nb", "c\n\nd"], &["a", "bc", "d"]);
        check(&["\r\n", "x\r\n"], &["x"]);
        check(&[], &[]);
    }

    #[test]
    fn long_lines_are_cut() {
        let long = "x".repeat(LINE_BYTES_MAX);
        check(&[&long, "\nz"], &[&long, "z"]);
        check(&[&long, &long, "y\nz"], &[&format!("{long}{CUT}"), "z"]);
        let start = "x".repeat(LINE_BYTES_MAX - 1);
        check(&[&start, "é"], &[&format!("{start}{CUT}")]);
    }
}
