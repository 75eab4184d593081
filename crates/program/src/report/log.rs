//! Writes a program's output to the trial's log, without secrets. Also returns the last lines, for
//! the description of a failure.

mod budget;

use std::io::{self, BufRead, BufReader, PipeReader, Read, Write};
use std::os::fd::AsFd;
use std::thread::JoinHandle;
use std::time::Instant;

use bonfire_launch::secrets::redact;
use nix::poll::{PollFd, PollFlags, poll};

use self::budget::LogBudget;
use super::bars::BarStateScanner;

/// Longer lines are split.
const LINE_BYTES_MAX: usize = 64 << 10;
/// How long a read waits for output.
const POLL_MS: u16 = 50;

/// A pipe whose reads fail with `WouldBlock` after [`POLL_MS`] without output.
struct TimedPipe(PipeReader);

impl Read for TimedPipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match poll(
            &mut [PollFd::new(self.0.as_fd(), PollFlags::POLLIN)],
            POLL_MS,
        ) {
            Ok(0) => Err(io::ErrorKind::WouldBlock.into()),
            _ => self.0.read(buffer),
        }
    }
}

/// The thread that copies a program's output to the trial's log.
pub struct OutputLogger {
    thread: JoinHandle<Vec<String>>,
}

impl OutputLogger {
    /// Logs the output of a pipe until all writers have closed the pipe. Calls `on_output` whenever
    /// output arrives. Calls `on_line` with each line and with the [`BarStateScanner`] of progress
    /// bars.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn start(
        pipe: PipeReader,
        secrets: Vec<String>,
        on_output: impl Fn() + Send + 'static,
        mut on_line: impl FnMut(&str) + Send + 'static,
    ) -> io::Result<OutputLogger> {
        let thread = std::thread::Builder::new().name("log".into());
        let thread = thread.spawn(move || {
            let mut pipe = BufReader::new(TimedPipe(pipe));
            let mut lines = LogBudget::new(Instant::now(), print);
            let mut line = Vec::new();
            let mut states = BarStateScanner::default();
            let secret_bytes_max = secrets.iter().map(String::len).max().unwrap_or(0);
            loop {
                // Progress bars may print for a long time without a line break.
                lines.tick(Instant::now(), || unfinished(&line, &secrets));
                let bytes = match pipe.fill_buf() {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                    read => read.unwrap_or_default(),
                };
                let line_end = bytes.iter().position(|byte| *byte == b'\n');
                let count = line_end.map_or(bytes.len(), |end| end + 1);
                line.extend_from_slice(&bytes[..count]);
                for state in states.add(&bytes[..count]) {
                    on_line(&redact(&state, &secrets));
                }
                pipe.consume(count);
                on_output();
                let is_incomplete = count > 0 && line_end.is_none();
                if is_incomplete && line.len() < LINE_BYTES_MAX {
                    continue;
                }
                let mut text = redact(&String::from_utf8_lossy(&line), &secrets);
                line.clear();
                if is_incomplete {
                    // The end may be the start of a secret.
                    let end = text.len().saturating_sub(secret_bytes_max);
                    line = text.split_off(text.floor_char_boundary(end)).into();
                }
                if !text.is_empty() {
                    // A progress bar continues after the point where a long line is split.
                    if !(is_incomplete && states.has_returned_state) {
                        on_line(last_shown(&text).trim_end_matches('\r'));
                    }
                    lines.add(last_shown(&text).to_owned(), Instant::now());
                }
                if count == 0 {
                    return lines.finish();
                }
            }
        })?;
        Ok(OutputLogger { thread })
    }

    /// Waits for the end of the output, and returns the last lines.
    pub fn finish(self) -> Vec<String> {
        // If the thread has panicked, only log lines are lost.
        self.thread.join().unwrap_or_default()
    }
}

fn print(line: &str) {
    // Fails only if the agent is gone.
    let _ = io::stderr().write_all(line.as_bytes());
}

/// What a terminal shows of an unfinished line. Removes secrets, and any suffix that may be the
/// start of a secret.
fn unfinished(line: &[u8], secrets: &[String]) -> String {
    let text = redact(&String::from_utf8_lossy(line), secrets);
    let text = last_shown(&text);
    let starts = secrets
        .iter()
        .flat_map(|secret| (1..secret.len()).filter_map(|end| secret.get(..end)));
    let cut = starts
        .filter_map(|start| text.strip_suffix(start))
        .min_by_key(|rest| rest.len());
    cut.unwrap_or(text).trim_end().to_owned()
}

/// What a terminal shows of a line in the end. Progress bars overwrite earlier output, and the log
/// cuts long lines.
fn last_shown(line: &str) -> &str {
    let start = line.trim_end().rfind('\r').map_or(0, |at| at + 1);
    &line[start..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_without_a_line_break_is_noticed() {
        let (pipe, mut writer) = io::pipe().unwrap();
        let (sender, noticed) = std::sync::mpsc::channel();
        let on_output = move || sender.send(()).unwrap_or_default();
        let log = OutputLogger::start(pipe, Vec::new(), on_output, |_| {}).unwrap();
        writer.write_all(b"\r10 %").unwrap();
        noticed.recv().unwrap();
        drop(writer);
        assert_eq!(log.finish(), ["10 %"]);
    }

    #[test]
    fn lines_after_a_progress_bar_are_kept() {
        assert_eq!(
            last_shown("\r10 %\r20 %\r    \rloss 0.5\r\n"),
            "loss 0.5\r\n"
        );
        assert_eq!(last_shown("loss 0.5\n"), "loss 0.5\n");
    }

    #[test]
    fn an_unfinished_line_shows_no_part_of_a_secret() {
        let shown = unfinished(b"\r10 %\r20 % hunter2 hunt", &["hunter2".to_owned()]);
        assert_eq!(shown, "20 % ***");
    }

    #[test]
    fn secrets_in_long_lines_are_redacted() {
        let (pipe, mut writer) = io::pipe().unwrap();
        let log = OutputLogger::start(pipe, vec!["hunter2".to_owned()], || {}, |_| {}).unwrap();
        let start = "x".repeat(LINE_BYTES_MAX - 3);
        writer.write_all(start.as_bytes()).unwrap();
        writer.write_all(b"hunter2 y").unwrap();
        drop(writer);
        assert_eq!(log.finish().concat(), format!("{start}*** y"));
    }
}
