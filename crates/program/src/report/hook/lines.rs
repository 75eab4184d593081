//! Matches the lines of the output with the lines that the hook has reported. Only the output
//! decides which values exist, since a command may filter the output. The hook knows when each line
//! was printed. No I/O.

use std::collections::VecDeque;
use std::time::Duration;

use bonfire_domain::spec::PrintedMetrics;

use super::HookEvent;
use crate::report::bars::is_bar;
use crate::report::printed::{value_of, with_number, without_colours};

const LINES_MAX: usize = 10_000;

/// How many steps a program has begun, and how many writes the program has announced.
#[derive(Clone, Copy, Default, PartialEq)]
pub struct HookCounts {
    pub steps: u64,
    pub writes: u64,
}

/// A printed line as the hook has reported it.
struct HookedLine {
    text: String,
    value: Option<String>,
    time: Duration,
    /// Since when a bar has shown the value.
    since: Duration,
    counts: HookCounts,
}

/// Matches lines of the output with the hook's lines, to find when each line was printed.
#[derive(Default)]
pub(super) struct PrintedLineMatcher {
    metrics: PrintedMetrics,
    objective: String,
    /// The lines that match a pattern, and that the output has not shown.
    waiting: VecDeque<HookedLine>,
    /// The times of the last line, and of the last value, that the output has shown.
    shown_line_time: Duration,
    shown_value_time: Duration,
    bar: Option<(String, Duration)>,
    epoch: Option<String>,
}

impl PrintedLineMatcher {
    pub fn new(metrics: PrintedMetrics, objective: &str) -> PrintedLineMatcher {
        PrintedLineMatcher {
            metrics,
            objective: objective.to_owned(),
            ..PrintedLineMatcher::default()
        }
    }

    pub fn has_patterns(&self) -> bool {
        !self.metrics.is_empty()
    }

    pub fn add(&mut self, line: &str, time: Duration, counts: HookCounts) -> Option<HookEvent> {
        let text = without_colours(line).trim_end().to_owned();
        self.metrics.find(&with_number(&text, "0.0")).next()?;
        let value = self.find(&self.objective, &text);
        let epoch = self.find("epoch", &text);
        let is_in_bar = is_bar(&text);
        let mut since = time;
        if let Some(value) = value.clone().filter(|_| is_in_bar) {
            self.bar.take_if(|(shown, _)| *shown != value);
            since = self.bar.get_or_insert((value, time)).1;
        }
        let is_new_epoch =
            epoch.is_some() && std::mem::replace(&mut self.epoch, epoch) != self.epoch;
        let fact = match &value {
            Some(value) if since == time => Some(HookEvent::Value {
                number: value_of(value).as_f64(),
                is_in_bar,
            }),
            _ => is_new_epoch.then_some(HookEvent::Report),
        };
        self.waiting
            .drain(..self.waiting.len().saturating_sub(LINES_MAX));
        self.waiting.push_back(HookedLine {
            text,
            value,
            time,
            since,
            counts,
        });
        fact
    }

    /// When a line of the output was printed.
    pub fn take(&mut self, text: &str) -> Option<Duration> {
        let value = self.find(&self.objective, text);
        let next = self
            .waiting
            .partition_point(|line| line.time < self.shown_line_time);
        let has_value = |index: &usize| self.waiting[*index].value == value;
        let later = (next..self.waiting.len()).filter(has_value);
        // Launchers add a prefix, lines of several processes overtake each other, and a filter may
        // leave only the value unchanged.
        let mut all = later.clone().chain((0..next).rev().filter(has_value));
        let index = all
            .find(|index| text.contains(&self.waiting[*index].text))
            .or_else(|| later.clone().next().filter(|_| value.is_some()))?;
        let line = self.waiting.remove(index)?;
        // If the bar's value has counted before, this is a further evaluation with the same result.
        let time = if line.since > self.shown_value_time {
            line.since
        } else {
            line.time
        };
        self.shown_line_time = self.shown_line_time.max(line.time);
        if value.is_some() {
            self.shown_value_time = time;
        }
        Some(time)
    }

    pub fn counts_at(&self, state: &str) -> Option<HookCounts> {
        Some(self.waiting.iter().rfind(|line| line.text == state)?.counts)
    }

    fn find(&self, metric: &str, line: &str) -> Option<String> {
        Some(
            self.metrics
                .find(line)
                .find(|(name, _)| *name == metric)?
                .1
                .to_owned(),
        )
    }
}
