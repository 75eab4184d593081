//! Decides whether a checkpoint may have the value that follows it. Being nearer to it is not enough: what a program does between its
//! report and its save may take longer than the next epoch.

use std::time::Duration;

use super::{DELAY_MAX, Evaluation};

/// No epoch is trained within this time, or within such a small part of the time since the last value.
const AT_ONCE: Duration = Duration::from_millis(50);
const AT_ONCE_FACTOR: u32 = 50;

/// In which order a program saves and reports. All times are counted from 1970.
#[derive(Default)]
pub(super) struct Order {
    /// The start of its first save, and the time of its first value.
    first_save: Option<Duration>,
    first_value: Option<Duration>,
    /// The starts of its newest save, and of the one before it.
    newest_save: Option<Duration>,
    save_before: Option<Duration>,
}

impl Order {
    pub fn add_value(&mut self, time: Duration) {
        self.first_value.get_or_insert(time);
    }

    pub fn add_save(&mut self, start: Duration) {
        self.first_save.get_or_insert(start);
        self.save_before = self.newest_save.replace(start);
    }

    /// Whether the program has shown that it saves first. `wait`: the time from the end of its newest save to the next value.
    pub fn saves_first(&self, previous: &Evaluation, wait: Duration) -> bool {
        let start = self.newest_save.unwrap_or_default();
        let gap = start.saturating_sub(previous.time);
        let is_at_once = (wait <= AT_ONCE && gap > DELAY_MAX) || wait <= gap / AT_ONCE_FACTOR;
        let is_untrained = (previous.position.step, previous.position.epoch) == (0, 0);
        self.first_save < self.first_value || is_at_once || is_untrained
    }

    /// Whether the newest save is the first one since an evaluation.
    pub fn is_first_after(&self, evaluation: &Evaluation) -> bool {
        self.save_before <= Some(evaluation.time)
    }
}
