//! Reads the objective from progress bars, as tqdm draws them. No I/O.
//!
//! Usually only the last state of a line counts. But with nested bars, the outer bar keeps a value
//! into the next epoch, and the line only ends when the next inner bar opens. So the outer bar is
//! read whenever the value changes.

use std::collections::BTreeSet;
use std::ops::Range;

use super::hook::HookCounts;

/// tqdm writes this sequence after each state of an inner bar.
const CURSOR_UP: &str = "\x1b[A";
const STATE_BYTES_MAX: usize = 4_096;
const EXCLUDED_BARS_MAX: usize = 64;

/// The parts of `Epoch 1:  50%|## | 4/8 [00:01<00:01, loss=0.3]`.
struct ProgressBar<'a> {
    /// The first word.
    name: &'a str,
    count: &'a str,
    total: &'a str,
    /// The byte offset after each of the two brackets.
    start: usize,
    end: usize,
}

fn parse(text: &str) -> Option<ProgressBar<'_>> {
    let is_time = |at: &usize| {
        text[*at..]
            .trim_start_matches(|c: char| c.is_ascii_digit())
            .starts_with(':')
    };
    let start = text
        .match_indices(" [")
        .map(|(at, _)| at + 2)
        .find(is_time)?;
    let word = text[..start - 2].rsplit(' ').next()?;
    let (count, total) = word
        .split_once('/')
        .or(word.strip_suffix("it").zip(Some("")))?;
    let end = start + text[start..].find(']')? + 1;
    let name = text.split(|c: char| !c.is_alphabetic()).next()?;
    Some(ProgressBar {
        name,
        count,
        total,
        start,
        end,
    })
}

/// Identifies a bar. The total alone identifies the outer bar, since scripts rename that bar. But
/// an inner bar may have the same total.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct BarKey {
    total: String,
    name: String,
}

impl ProgressBar<'_> {
    fn key(&self) -> BarKey {
        BarKey {
            total: self.total.to_owned(),
            name: self.name.to_owned(),
        }
    }
}

/// Finds the states of progress bars in the output. A state is the text of one redraw.
#[derive(Default)]
pub struct BarStateScanner {
    /// The output since the last carriage return.
    text: Vec<u8>,
    /// Whether `text` has a state that `add` has already returned.
    pub has_returned_state: bool,
}

impl BarStateScanner {
    /// Takes a piece of a line. Returns the new states, and the moves of the cursor, each ending
    /// with a carriage return.
    pub fn add(&mut self, bytes: &[u8]) -> Vec<String> {
        let mut found = Vec::new();
        for piece in bytes.split_inclusive(|byte| *byte == b'\r') {
            let free_bytes = STATE_BYTES_MAX - self.text.len();
            self.text.extend(piece.iter().take(free_bytes));
            let text = String::from_utf8_lossy(&self.text);
            // tqdm writes the carriage return before a state, so a state cannot wait for the next
            // carriage return.
            if let Some(bar) = parse(&text).filter(|_| !self.has_returned_state) {
                found.push(format!("{}\r", &text[..bar.end]));
                self.has_returned_state = true;
            }
            if matches!(piece.last(), Some(b'\r' | b'\n')) {
                found.extend(text.contains(CURSOR_UP).then(|| format!("{CURSOR_UP}\r")));
                *self = BarStateScanner::default();
            }
        }
        found
    }
}

pub fn is_bar(text: &str) -> bool {
    parse(text).is_some()
}

/// The text of a line before `offset`, without the speed of a bar. The unit changes on a slower
/// machine: `1.1it/s` becomes `1.2s/it`.
pub fn without_speed(line: &str, offset: usize) -> String {
    let before = &line[..offset];
    let speed = parse(line).and_then(|bar| line[bar.start..bar.end - 1].split(", ").nth(1));
    speed.map_or_else(|| before.to_owned(), |speed| before.replacen(speed, "", 1))
}

/// Whether a text is from [`BarStateScanner`], and not a line.
pub fn is_state(text: &str) -> bool {
    let Some(text) = text.strip_suffix('\r') else {
        return false;
    };
    text == CURSOR_UP || parse(text).is_some_and(|bar| bar.end == text.len())
}

/// A state with a value of the objective.
struct ShownBarValue {
    text: String,
    count: String,
    total: String,
    value: String,
    /// The count from which the bar has shown the value.
    since: Option<u64>,
}

/// Tells outer bars from inner bars, and decides which states of a bar count as values of the
/// objective.
#[derive(Default)]
pub struct ProgressBarTracker {
    /// The bar of the last state.
    last: Option<BarKey>,
    /// The last bar at the end of a line.
    ended: Option<BarKey>,
    outer: Option<BarKey>,
    /// Bars that cannot be the outer bar: inner bars, and bars with a running mean.
    excluded: BTreeSet<BarKey>,
    shown: Option<ShownBarValue>,
    /// Whether an inner bar has been drawn since the outer bar's value was last taken.
    has_inner: bool,
    /// The last value that was stale at the end of a line.
    old_value: Option<String>,
    /// Whether two different values were stale.
    pub shows_old_values: bool,
    /// The program's progress at the last state with a value, and when the bar first showed that
    /// value. `None` after the line ends.
    counts: Option<(HookCounts, HookCounts)>,
    /// Whether the outer bar has optimiser steps instead of an inner bar.
    has_steps: bool,
}

impl ProgressBarTracker {
    /// Must be called before `add_state` if the hook has seen the state. A bar counts epochs if the
    /// program makes several steps and saves between the first two values. That only shows at the
    /// second value, so this returns the state with the first value.
    pub fn add_counts(&mut self, text: &str, value: &str, counts: HookCounts) -> Option<String> {
        let earlier = self.counts.replace((counts, counts));
        let (last, first) = earlier?;
        let shown = self.shown.as_ref()?;
        let bar = parse(text)?;
        self.has_inner |= self.has_steps && counts.steps > last.steps;
        if shown.value == value {
            self.counts = Some((counts, first));
            return None;
        }
        let is_next =
            shown.total == bar.total && bar.count.parse::<u64>().ok() == Some(shown.since? + 1);
        let is_epoch = counts.steps > first.steps + 1 && counts.writes > first.writes;
        if !is_next || !is_epoch || self.outer.is_some() || self.excluded.contains(&bar.key()) {
            return None;
        }
        self.outer = Some(bar.key());
        self.has_inner = true;
        self.has_steps = true;
        Some(shown.text.clone())
    }

    /// Returns the state whose metrics count now, if any. `value`: the objective's value in `text`.
    pub fn add_state(&mut self, text: &str, value: Option<&str>) -> Option<String> {
        let Some(bar) = parse(text) else {
            // The cursor has gone up. So the last bar is an inner bar, opened below the bar that
            // ended the previous line.
            let inner = self.last.take();
            inner.into_iter().for_each(|key| self.exclude(key));
            let ended = self.ended.take().filter(|key| !self.excluded.contains(key));
            self.outer = ended.or(self.outer.take());
            self.has_inner = true;
            return None;
        };
        self.last = Some(bar.key());
        let value = value?;

        let before = self
            .shown
            .take()
            .filter(|shown| shown.total == bar.total || shown.value == value);
        // The outer bar may get another total and keep its value, as after Lightning has continued
        // within an epoch.
        if before
            .as_ref()
            .zip(self.outer.as_ref())
            .is_some_and(|(before, outer)| before.total == outer.total)
            && !self.excluded.contains(&bar.key())
        {
            self.outer = Some(bar.key());
        }

        let same = before.as_ref().filter(|shown| shown.value == value);
        let is_same = same.is_some();
        let since = same.and_then(|shown| shown.since);
        self.shown = Some(ShownBarValue {
            text: text.to_owned(),
            count: bar.count.to_owned(),
            total: bar.total.to_owned(),
            value: value.to_owned(),
            since: since.or(bar.count.parse().ok()),
        });

        // A value that changes without an inner bar is a running mean.
        if before.is_some() && !is_same && !self.has_inner {
            self.exclude(bar.key());
        }

        if !self.is_outer(&bar) || !self.has_inner {
            return None;
        }

        let taken = match before.filter(|_| is_same) {
            None => text.to_owned(),
            // Two epochs may have the same value. That is only certain when the bar advances and
            // keeps the value.
            Some(before) if before.count != bar.count => before.text,
            Some(_) => return None,
        };

        self.has_inner = false;
        Some(taken)
    }

    /// Returns the part of a line whose metrics count. If the line has an outer bar with a value,
    /// only the text after the bar counts.
    pub fn add_line<'a>(&mut self, text: &'a str, value: Option<Range<usize>>) -> &'a str {
        self.ended = self.last.take().or(self.ended.take());
        let since = self.shown.as_ref().and_then(|shown| shown.since);
        let Some((bar, value)) = parse(text)
            .zip(value)
            .filter(|(bar, value)| value.end <= bar.end)
        else {
            return text;
        };
        if self.is_outer(&bar) {
            return &text[bar.end..];
        }
        self.counts = None;
        // A value is stale if a finished bar has shown the value since the first half, or if a
        // message ends the line of a bar that has advanced with the same value.
        let is_old =
            |(since, count)| 2 * since < count || (since < count && bar.count != bar.total);
        if since.zip(bar.count.parse().ok()).is_some_and(is_old) {
            let earlier = self.old_value.replace(text[value].to_owned());
            self.shows_old_values |= earlier.is_some() && earlier != self.old_value;
        }
        text
    }

    fn exclude(&mut self, key: BarKey) {
        if self.excluded.len() < EXCLUDED_BARS_MAX {
            self.excluded.insert(key);
        }
    }

    fn is_outer(&self, bar: &ProgressBar<'_>) -> bool {
        self.outer
            .as_ref()
            .is_some_and(|outer| outer.total == bar.total)
            && !self.excluded.contains(&bar.key())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outer_bar_that_gets_another_total_keeps_its_old_value_to_itself() {
        let mut bars = ProgressBarTracker::default();
        bars.add_state("Training: 5/? [00:01]", None);
        bars.add_line("Training: 5/? [00:01]\n", None);
        bars.add_state("Validation: 0/2 [00:00]", None);
        bars.add_state("\r", None);
        assert!(
            bars.add_state("Training: 5/? [00:02, 7]", Some("7"))
                .is_some()
        );
        let next = "Epoch 2: 5/9 [00:01, 7]";
        assert_eq!(bars.add_state(next, Some("7")), None);
        assert_eq!(bars.add_line(next, Some(21..22)), "");
    }
}
