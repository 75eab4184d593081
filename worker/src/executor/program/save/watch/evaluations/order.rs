//! Decides whether a checkpoint may have the value that follows it. Being nearer to it is not enough: what a program does between its
//! report and its save may take longer than the next epoch, and it may save once before it trains.

use std::ops::Range;
use std::time::Duration;

use super::{DELAY_MAX, Evaluation, MOVES_MAX};

/// No epoch is trained within this time, or within such a small part of the time since the last value.
pub(super) const AT_ONCE: Duration = Duration::from_millis(50);
const AT_ONCE_FACTOR: u32 = 50;
/// A validation is not taken to last more than this many times as long as the training of an epoch.
pub(super) const VALIDATION_FACTOR: u32 = 4;

/// Whether the time before a save may have been the training of an epoch, and the time after it the validation.
pub(super) fn may_be_epoch(gap: Duration, wait: Duration) -> bool {
    gap > DELAY_MAX && wait / VALIDATION_FACTOR < gap
}

/// In which order a program saves and reports. All times are counted from 1970.
#[derive(Default)]
pub(super) struct Order {
    /// When the program was started.
    pub started: Duration,
    pub first_value: Option<Duration>,
    /// Its saves up to the first one after that value.
    early_saves: Vec<Range<Duration>>,
    /// The starts of its newest save, and of the one before it.
    newest_save: Option<Duration>,
    save_before: Option<Duration>,
}

impl Order {
    pub fn add_value(&mut self, time: Duration) {
        self.first_value.get_or_insert(time);
    }

    /// Adds a save, or moves the end of the newest one.
    pub fn add_save(&mut self, save: Range<Duration>) {
        if self.newest_save != Some(save.start) {
            self.save_before = self.newest_save.replace(save.start);
        }
        if self.first_gap().is_none() && self.early_saves.len() < MOVES_MAX {
            self.early_saves.pop_if(|last| last.start == save.start);
            self.early_saves.push(save);
        }
    }

    /// The starts of the last two saves.
    pub fn last_saves(&self) -> impl Iterator<Item = Duration> {
        self.newest_save.into_iter().chain(self.save_before)
    }

    /// The last save before the first value.
    pub fn early_save(&self) -> Option<&Range<Duration>> {
        let mut saves = self.early_saves.iter();
        saves.rfind(|save| Some(save.start) < self.first_value)
    }

    /// The time from the first value to the save after it.
    pub fn first_gap(&self) -> Option<Duration> {
        let value = self.first_value?;
        let later = self.early_saves.iter().rev();
        let save = later.take_while(|save| save.start >= value).last()?;
        Some(save.start.saturating_sub(value))
    }

    /// Whether a save before the first value is nearer to the start than to `next`, and so seems to be from before the training.
    ///
    /// - `gap`: the time from that value to the next save. If that fits into the time since the start, both were epochs, and what follows
    ///   the save is a long validation.
    pub fn is_near_start(
        &self,
        save: &Range<Duration>,
        next: Duration,
        gap: Option<Duration>,
    ) -> bool {
        let lead = save.start.saturating_sub(self.started);
        let wait = next.saturating_sub(save.end);
        let is_epoch = |gap: Duration| gap <= lead * 3 / 2 && may_be_epoch(gap, wait);
        lead.max(DELAY_MAX) < wait && !gap.is_some_and(is_epoch)
    }

    /// Whether a value has followed the newest save too soon for any training. `previous`: the time of the value before it, or of the start.
    pub fn is_at_once(&self, previous: Duration, wait: Duration) -> bool {
        let gap = self
            .newest_save
            .unwrap_or_default()
            .saturating_sub(previous);
        (wait <= AT_ONCE && gap > DELAY_MAX) || wait <= gap / AT_ONCE_FACTOR
    }

    /// Whether the newest save is the first one since an evaluation.
    pub fn is_first_after(&self, evaluation: &Evaluation) -> bool {
        self.save_before <= Some(evaluation.time)
    }

    /// Whether a save has begun well after this time.
    pub fn has_save_after(&self, time: Duration) -> bool {
        self.newest_save > Some(time + DELAY_MAX)
    }
}
