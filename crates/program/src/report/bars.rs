//! Reads the objective from progress bars, as tqdm draws them. No I/O.
//!
//! Usually only the last state of a line counts. But the outer one of nested bars keeps its value into the next epoch, and its line only
//! ends when the next inner bar opens. So its value is read when it changes.

use std::collections::BTreeSet;
use std::ops::Range;

use super::hook::Counts;

/// tqdm writes it after each state of an inner bar.
const CURSOR_UP: &str = "\x1b[A";
const STATE_BYTES_MAX: usize = 4_096;
const OTHERS_MAX: usize = 64;

/// The parts of `Epoch 1:  50%|## | 4/8 [00:01<00:01, loss=0.3]`.
struct Bar<'a> {
    /// The first word.
    name: &'a str,
    count: &'a str,
    total: &'a str,
    /// The place after each of the two brackets.
    start: usize,
    end: usize,
}

fn parse(text: &str) -> Option<Bar<'_>> {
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
    Some(Bar {
        name,
        count,
        total,
        start,
        end,
    })
}

/// A bar's total and name. The outer one is known by its total alone, since scripts rename it. But an inner one may have the same total.
type Key = (String, String);

impl Bar<'_> {
    fn key(&self) -> Key {
        (self.total.to_owned(), self.name.to_owned())
    }
}

/// Finds the states of bars in the output.
#[derive(Default)]
pub struct States {
    /// The output since the last carriage return.
    text: Vec<u8>,
    /// Whether that has a state, which was returned.
    pub is_passed: bool,
}

impl States {
    /// Takes a piece of a line. Returns the new states, and each move of the cursor, with a carriage return at their end.
    pub fn add(&mut self, bytes: &[u8]) -> Vec<String> {
        let mut found = Vec::new();
        for piece in bytes.split_inclusive(|byte| *byte == b'\r') {
            let room = STATE_BYTES_MAX - self.text.len();
            self.text.extend(piece.iter().take(room));
            let text = String::from_utf8_lossy(&self.text);
            // tqdm writes the carriage return before a state, so the next one cannot be awaited.
            if let Some(bar) = parse(&text).filter(|_| !self.is_passed) {
                found.push(format!("{}\r", &text[..bar.end]));
                self.is_passed = true;
            }
            if matches!(piece.last(), Some(b'\r' | b'\n')) {
                found.extend(text.contains(CURSOR_UP).then(|| format!("{CURSOR_UP}\r")));
                *self = States::default();
            }
        }
        found
    }
}

pub fn is_bar(text: &str) -> bool {
    parse(text).is_some()
}

/// The text of a line before `place`, without the speed of a bar. That has other words on a slower machine: `1.1it/s` becomes `1.2s/it`.
pub fn without_speed(line: &str, place: usize) -> String {
    let before = &line[..place];
    let speed = parse(line).and_then(|bar| line[bar.start..bar.end - 1].split(", ").nth(1));
    speed.map_or_else(|| before.to_owned(), |speed| before.replacen(speed, "", 1))
}

/// Whether a text is from [`States`], and not a line.
pub fn is_state(text: &str) -> bool {
    let Some(text) = text.strip_suffix('\r') else {
        return false;
    };
    text == CURSOR_UP || parse(text).is_some_and(|bar| bar.end == text.len())
}

/// A state with a value of the objective.
struct Shown {
    text: String,
    count: String,
    total: String,
    value: String,
    /// The count from which the bar has shown the value.
    since: Option<u64>,
}

#[derive(Default)]
pub struct Bars {
    /// The bar of the last state, the last one at the end of a line, and the outer one.
    last: Option<Key>,
    ended: Option<Key>,
    outer: Option<Key>,
    /// Inner bars, and those with a running mean.
    others: BTreeSet<Key>,
    shown: Option<Shown>,
    /// Whether an inner bar has been drawn since the outer one's value was last taken.
    has_inner: bool,
    /// The last value that was old at the end of its line, and whether that has happened to two different ones.
    old_value: Option<String>,
    pub shows_old_values: bool,
    /// How far the program was at the last state with a value, and when the bar first showed that value. `None` after the end of its line.
    counts: Option<(Counts, Counts)>,
    /// Whether the outer bar has optimiser steps in the place of an inner bar.
    has_steps: bool,
}

impl Bars {
    /// Must be called before `add_state` if the hook has seen the state. A bar counts epochs if the program makes several steps and saves
    /// between its first two values. That only shows at the second value, so this returns the state with the first one.
    pub fn add_counts(&mut self, text: &str, value: &str, counts: Counts) -> Option<String> {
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
        if !is_next || !is_epoch || self.outer.is_some() || self.others.contains(&bar.key()) {
            return None;
        }
        self.outer = Some(bar.key());
        self.has_inner = true;
        self.has_steps = true;
        Some(shown.text.clone())
    }

    /// Returns the state whose metrics count now, if any. `value`: that of the objective in `text`.
    pub fn add_state(&mut self, text: &str, value: Option<&str>) -> Option<String> {
        let Some(bar) = parse(text) else {
            // The cursor has gone up. So the last bar is an inner one, and was opened below the one at the end of the line before.
            let inner = self.last.take();
            inner.into_iter().for_each(|key| self.add_other(key));
            let ended = self.ended.take().filter(|it| !self.others.contains(it));
            self.outer = ended.or(self.outer.take());
            self.has_inner = true;
            return None;
        };
        self.last = Some(bar.key());
        let value = value?;
        let before = self
            .shown
            .take()
            .filter(|it| it.total == bar.total || it.value == value);
        // The outer bar may get another total and keep its value, as after Lightning has continued within an epoch.
        if before
            .as_ref()
            .zip(self.outer.as_ref())
            .is_some_and(|(before, outer)| before.total == outer.0)
            && !self.others.contains(&bar.key())
        {
            self.outer = Some(bar.key());
        }
        let same = before.as_ref().filter(|it| it.value == value);
        let is_same = same.is_some();
        let since = same.and_then(|it| it.since);
        self.shown = Some(Shown {
            text: text.to_owned(),
            count: bar.count.to_owned(),
            total: bar.total.to_owned(),
            value: value.to_owned(),
            since: since.or(bar.count.parse().ok()),
        });
        // A value that changes without an inner bar is a running mean.
        if before.is_some() && !is_same && !self.has_inner {
            self.add_other(bar.key());
        }
        if !self.is_outer(&bar) || !self.has_inner {
            return None;
        }
        let taken = match before.filter(|_| is_same) {
            None => text.to_owned(),
            // Two epochs may have the same value. That is only certain when the bar moves on with it.
            Some(before) if before.count != bar.count => before.text,
            Some(_) => return None,
        };
        self.has_inner = false;
        Some(taken)
    }

    /// Returns the part of a line whose metrics count: not an outer bar with a value, but a message that was printed behind it.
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
        // A finished bar has had its value from its first half on, or a message ends the line of one that has moved on with its value.
        let is_old =
            |(since, count)| 2 * since < count || (since < count && bar.count != bar.total);
        if since.zip(bar.count.parse().ok()).is_some_and(is_old) {
            let earlier = self.old_value.replace(text[value].to_owned());
            self.shows_old_values |= earlier.is_some() && earlier != self.old_value;
        }
        text
    }

    fn add_other(&mut self, key: Key) {
        if self.others.len() < OTHERS_MAX {
            self.others.insert(key);
        }
    }

    fn is_outer(&self, bar: &Bar<'_>) -> bool {
        self.outer
            .as_ref()
            .is_some_and(|outer| outer.0 == bar.total)
            && !self.others.contains(&bar.key())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outer_bar_that_gets_another_total_keeps_its_old_value_to_itself() {
        let mut bars = Bars::default();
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
