//! Decides which lines of a program get into its log, so that the log of a week has its newest lines and a limited size. No I/O.
//!
//! The beginning is logged whole. After that, the program earns bytes with time. If it prints more than it earns, its newest lines are
//! logged every few seconds, after a line that counts the others. The end is logged whole again.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

const BEGINNING_BYTES: i64 = 16 << 20;
/// 155 MB in a week.
const BYTES_PER_SECOND: i64 = 256;
const END_LINES: usize = 1_000;
const NEWEST_INTERVAL: Duration = Duration::from_secs(5);
/// A line that does not end, such as a progress bar, is first logged after the one time, and then at intervals of the other.
const UNFINISHED_FIRST: Duration = Duration::from_secs(10);
const UNFINISHED_INTERVAL: Duration = Duration::from_secs(30);
/// The agent cuts longer lines.
const COUNTED_BYTES_MAX: usize = 4_000;

pub(super) struct Budget<P> {
    print: P,
    /// What may still be logged, as of the last interval.
    bytes: i64,
    interval_start: Instant,
    /// The latest lines, logged or not, and how many lines have not been logged since the last one that was.
    end: VecDeque<String>,
    waiting: usize,
    /// The number of lines since the last gap in the log, if it has one.
    since_gap: Option<usize>,
    /// When the unfinished line is due, and what was last logged of it.
    unfinished: (Instant, String),
    /// Whether the last logged line lacks its line break.
    is_open: bool,
}

impl<P: FnMut(&str)> Budget<P> {
    pub fn new(now: Instant, print: P) -> Budget<P> {
        Budget {
            print,
            bytes: BEGINNING_BYTES,
            interval_start: now,
            end: VecDeque::new(),
            waiting: 0,
            since_gap: None,
            unfinished: (now + UNFINISHED_FIRST, String::new()),
            is_open: false,
        }
    }

    /// Takes a line with its line break, or a piece of a very long line.
    pub fn add(&mut self, line: String, now: Instant) {
        if line.ends_with('\n') {
            self.unfinished = (now + UNFINISHED_FIRST, String::new());
        }
        if self.waiting == 0 && self.bytes > 0 {
            self.log(&line);
        } else {
            self.waiting += 1;
        }
        self.since_gap = self.since_gap.map(|lines| lines + 1);
        if self.end.len() == END_LINES {
            self.end.pop_front();
        }
        self.end.push_back(line);
    }

    /// Must be called often. `unfinished`: gives the text since the last line.
    pub fn tick(&mut self, now: Instant, unfinished: impl FnOnce() -> String) {
        if now >= self.interval_start + NEWEST_INTERVAL {
            let earned = (now - self.interval_start).as_secs() as i64 * BYTES_PER_SECOND;
            self.bytes = BEGINNING_BYTES.min(self.bytes.max(0) + earned);
            self.interval_start = now;
            let mut left = self.bytes;
            let has_room = |line: &&String| {
                let fits = left > 0;
                left -= cost(line);
                fits
            };
            let newest = self
                .end
                .iter()
                .rev()
                .take(self.waiting)
                .take_while(has_room)
                .count();
            self.log_newest(newest);
        }
        if now >= self.unfinished.0 {
            let text = unfinished();
            let is_new = !text.is_empty() && text != self.unfinished.1;
            if is_new {
                self.note(&text);
            }
            self.unfinished = (
                now + if is_new {
                    UNFINISHED_INTERVAL
                } else {
                    UNFINISHED_FIRST
                },
                text,
            );
        }
    }

    /// Logs the end, and returns its lines.
    pub fn finish(mut self) -> Vec<String> {
        if self.since_gap.is_some_and(|lines| lines < self.end.len()) {
            self.note(&format!(
                "[the last {} lines again, without gaps]",
                self.end.len()
            ));
            self.waiting = self.end.len();
        }
        self.log_newest(self.waiting.min(self.end.len()));
        self.close_line(); // so that the next message of the executor begins a new line
        let last = self.end.iter().map(|line| line.trim_end().to_owned());
        last.filter(|line| !line.is_empty()).collect()
    }

    /// Logs so many of the waiting lines, and gives up the others.
    fn log_newest(&mut self, count: usize) {
        let dropped = std::mem::take(&mut self.waiting) - count;
        if dropped > 0 {
            self.note(&format!("[{dropped} lines left out]"));
            self.since_gap = Some(count);
        }
        for at in self.end.len() - count..self.end.len() {
            self.log(&self.end[at].clone());
        }
    }

    fn note(&mut self, text: &str) {
        self.close_line();
        self.log(&format!("{text}\n"));
    }

    fn close_line(&mut self) {
        if self.is_open {
            self.log("\n");
        }
    }

    fn log(&mut self, text: &str) {
        self.bytes -= cost(text);
        self.is_open = !text.ends_with('\n');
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
            let mut budget = Budget::new(start, |text: &str| {
                log.borrow_mut().push(text.trim().to_owned())
            });
            budget.bytes = 20_000;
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
        let mut budget = Budget::new(start, |text: &str| log.push_str(text));
        for second in 0..200 {
            budget.tick(start + Duration::from_secs(second), || {
                format!("{} %", second.min(50))
            });
        }
        assert_eq!(log, "10 %\n40 %\n50 %\n");
    }
}
