//! Decides which lines of a program are logged, so that even a week's log has the newest lines and
//! a limited size. No I/O.
//!
//! The beginning is logged whole. After that, the program earns bytes with time. If the output
//! exceeds this budget, the newest lines are logged every few seconds, after a line that counts the
//! dropped lines. The end is logged whole again.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

const BEGINNING_BYTES: i64 = 16 << 20;
/// 155 MB in a week.
const BYTES_PER_SECOND: i64 = 256;
const END_LINES: usize = 1_000;
const NEWEST_INTERVAL: Duration = Duration::from_secs(5);
/// A line that does not end, such as a progress bar, is first logged after this delay, and then
/// every `UNFINISHED_INTERVAL`.
const UNFINISHED_DELAY: Duration = Duration::from_secs(10);
const UNFINISHED_INTERVAL: Duration = Duration::from_secs(30);
/// The agent cuts longer lines.
const COUNTED_BYTES_MAX: usize = 4_000;

/// Limits the size of a log. Takes all lines of the output, and passes the lines that fit to
/// `print`.
pub(super) struct LogBudget<P> {
    print: P,
    /// What may still be logged, as of the last interval.
    available_bytes: i64,
    interval_start: Instant,
    /// The latest lines, logged or not.
    last_lines: VecDeque<String>,
    /// The number of lines since the last logged line.
    waiting_count: usize,
    /// The number of lines since the last gap in the log, if there is a gap.
    lines_since_gap: Option<usize>,
    /// When the unfinished line is next logged.
    unfinished_due: Instant,
    /// What was last logged of the unfinished line.
    unfinished_text: String,
    /// Whether the last logged line lacks its line break.
    is_line_open: bool,
}

impl<P: FnMut(&str)> LogBudget<P> {
    pub fn new(now: Instant, print: P) -> LogBudget<P> {
        LogBudget {
            print,
            available_bytes: BEGINNING_BYTES,
            interval_start: now,
            last_lines: VecDeque::new(),
            waiting_count: 0,
            lines_since_gap: None,
            unfinished_due: now + UNFINISHED_DELAY,
            unfinished_text: String::new(),
            is_line_open: false,
        }
    }

    /// Takes a line with its line break, or a piece of a very long line.
    pub fn add(&mut self, line: String, now: Instant) {
        if line.ends_with('\n') {
            self.unfinished_due = now + UNFINISHED_DELAY;
            self.unfinished_text = String::new();
        }
        if self.waiting_count == 0 && self.available_bytes > 0 {
            self.log(&line);
        } else {
            self.waiting_count += 1;
        }
        self.lines_since_gap = self.lines_since_gap.map(|lines| lines + 1);
        if self.last_lines.len() == END_LINES {
            self.last_lines.pop_front();
        }
        self.last_lines.push_back(line);
    }

    /// Must be called often. `unfinished`: gives the text since the last line.
    pub fn tick(&mut self, now: Instant, unfinished: impl FnOnce() -> String) {
        if now >= self.interval_start + NEWEST_INTERVAL {
            let earned = (now - self.interval_start).as_secs() as i64 * BYTES_PER_SECOND;
            self.available_bytes = BEGINNING_BYTES.min(self.available_bytes.max(0) + earned);
            self.interval_start = now;
            let mut left = self.available_bytes;
            let fits_budget = |line: &&String| {
                let fits = left > 0;
                left -= cost(line);
                fits
            };
            let newest = self
                .last_lines
                .iter()
                .rev()
                .take(self.waiting_count)
                .take_while(fits_budget)
                .count();
            self.log_newest(newest);
        }

        if now >= self.unfinished_due {
            let text = unfinished();
            let is_new = !text.is_empty() && text != self.unfinished_text;
            if is_new {
                self.note(&text);
            }
            let delay = if is_new {
                UNFINISHED_INTERVAL
            } else {
                UNFINISHED_DELAY
            };
            self.unfinished_due = now + delay;
            self.unfinished_text = text;
        }
    }

    /// Logs and returns the last lines.
    pub fn finish(mut self) -> Vec<String> {
        if self
            .lines_since_gap
            .is_some_and(|lines| lines < self.last_lines.len())
        {
            self.note(&format!(
                "[the last {} lines again, without gaps]",
                self.last_lines.len()
            ));
            self.waiting_count = self.last_lines.len();
        }
        self.log_newest(self.waiting_count.min(self.last_lines.len()));
        self.close_line(); // so that the next message of the executor begins a new line
        let last = self
            .last_lines
            .iter()
            .map(|line| line.trim_end().to_owned());
        last.filter(|line| !line.is_empty()).collect()
    }

    /// Logs the newest `count` waiting lines, and drops the rest.
    fn log_newest(&mut self, count: usize) {
        let dropped = std::mem::take(&mut self.waiting_count) - count;
        if dropped > 0 {
            self.note(&format!("[{dropped} lines left out]"));
            self.lines_since_gap = Some(count);
        }
        for at in self.last_lines.len() - count..self.last_lines.len() {
            self.log(&self.last_lines[at].clone());
        }
    }

    fn note(&mut self, text: &str) {
        self.close_line();
        self.log(&format!("{text}\n"));
    }

    fn close_line(&mut self) {
        if self.is_line_open {
            self.log("\n");
        }
    }

    fn log(&mut self, text: &str) {
        self.available_bytes -= cost(text);
        self.is_line_open = !text.ends_with('\n');
        (self.print)(text);
    }
}

fn cost(line: &str) -> i64 {
    line.len().min(COUNTED_BYTES_MAX) as i64
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn a_long_log_has_its_beginning_its_newest_lines_and_its_end_and_counts_the_rest() {
        for (per_second, has_gaps) in [(1, false), (50, true)] {
            let log = RefCell::new(Vec::new());
            let start = Instant::now();
            let mut budget = LogBudget::new(start, |text: &str| {
                log.borrow_mut().push(text.trim().to_owned())
            });
            budget.available_bytes = 20_000;

            for number in 0..600 * per_second {
                let now = start + Duration::from_secs(number / per_second);
                budget.tick(now, String::new);
                budget.add(format!("{number:199}\n"), now);
                let newest: u64 = log.borrow().last().unwrap().parse().unwrap();
                assert!(number - newest <= 5 * per_second);
            }

            let mut next = 0;
            for line in log.borrow().iter() {
                let dropped = line
                    .strip_prefix('[')
                    .and_then(|rest| rest.strip_suffix(" lines left out]"));
                assert!(
                    *line == next.to_string() || (dropped.is_some() && has_gaps && next >= 100),
                    "{line}"
                );
                next += dropped.map_or(1, |count| count.parse().unwrap());
            }

            assert!(log.borrow().len() < 1_200);
            let end = budget.finish();
            assert_eq!(end.len(), END_LINES.min(600 * per_second as usize));
            assert!(
                log.borrow().ends_with(
                    &end.iter()
                        .map(|line| line.trim().to_owned())
                        .collect::<Vec<_>>()
                )
            );
        }
    }

    #[test]
    fn a_progress_bar_is_logged_now_and_then_while_it_moves() {
        let mut log = String::new();
        let start = Instant::now();
        let mut budget = LogBudget::new(start, |text: &str| log.push_str(text));
        for second in 0..200 {
            budget.tick(start + Duration::from_secs(second), || {
                format!("{} %", second.min(50))
            });
        }
        assert_eq!(log, "10 %\n40 %\n50 %\n");
    }
}
