//! Notices that a value which was read after a save may have been printed before it. A printed line only gets its time when it is read,
//! while a save has that of its files. All times are counted from 1970.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use super::DELAY_MAX;
use super::order::AT_ONCE;

/// Maximum number of stalls that are remembered.
const STALLS_MAX: usize = 1_000;
/// So many saves right at a value show a habit. A single one may be from before the training.
const HABIT_MIN: u32 = 3;

#[derive(Default)]
pub(super) struct Late {
    /// When this process did not run, or did not read the output.
    stalls: VecDeque<Range<Duration>>,
    /// The number of saves right at a value, and the shortest time from one of them to the next value.
    prompt_saves: u32,
    shortest_epoch: Option<Duration>,
}

impl Late {
    pub fn add_stall(&mut self, stall: Range<Duration>) {
        if stall.end.saturating_sub(stall.start) <= DELAY_MAX {
            return;
        }
        if self.stalls.len() == STALLS_MAX {
            self.stalls.pop_front();
        }
        self.stalls.push_back(stall);
    }

    /// Takes the times of two values, and the starts of the last saves. That of the second value may already be among them.
    pub fn add_epoch(
        &mut self,
        values: Range<Duration>,
        mut saves: impl Iterator<Item = Duration>,
    ) {
        let is_prompt =
            |save: &Duration| values.start <= *save + AT_ONCE && *save <= values.start + DELAY_MAX;
        let epoch = saves
            .find(is_prompt)
            .map(|save| values.end.saturating_sub(save));
        if let Some(epoch) = epoch.filter(|epoch| *epoch > DELAY_MAX) {
            self.prompt_saves = self.prompt_saves.saturating_add(1);
            self.shortest_epoch = Some(self.shortest_epoch.unwrap_or(epoch).min(epoch));
        }
    }

    /// Whether the program usually saves right when it reports a value.
    pub fn saves_promptly(&self) -> bool {
        self.prompt_saves >= HABIT_MIN
    }

    /// Whether one stall has lasted from the start of a save until a value was read.
    pub fn has_waited(&self, save: Duration, value: Duration) -> bool {
        let mut stalls = self.stalls.iter();
        stalls.any(|stall| stall.start <= save && save < stall.end && value <= stall.end + AT_ONCE)
    }

    /// Whether a save lacks the value that it usually has, and there was time for an epoch since the one before.
    pub fn is_overdue(&self, previous: Duration, save: Duration) -> bool {
        let gap = save.saturating_sub(previous);
        let is_long = |epoch: Duration| gap >= epoch * 3 / 4;
        self.saves_promptly() && gap > DELAY_MAX && self.shortest_epoch.is_some_and(is_long)
    }

    /// Whether a save lacks the value that it usually has, and the next one comes too soon for an epoch. A pipe such as `| tee` may
    /// hold up the output. If the program itself was slow to save, a whole epoch follows.
    pub fn is_too_soon(&self, previous: Duration, save: Duration, next: Duration) -> bool {
        let is_short = |epoch: Duration| next.saturating_sub(save) < epoch * 3 / 4;
        self.saves_promptly()
            && save > previous + DELAY_MAX
            && self.shortest_epoch.is_some_and(is_short)
    }
}
