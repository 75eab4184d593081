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
    /// When this process did not run.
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

    /// Takes the times of two values, and the start of the last save before the second one.
    pub fn add_epoch(&mut self, previous: Duration, save: Duration, next: Duration) {
        let epoch = next.saturating_sub(save);
        let is_prompt = previous <= save + AT_ONCE && save <= previous + DELAY_MAX;
        if is_prompt && epoch > DELAY_MAX {
            self.prompt_saves = self.prompt_saves.saturating_add(1);
            self.shortest_epoch = Some(self.shortest_epoch.unwrap_or(epoch).min(epoch));
        }
    }

    /// Whether the program usually saves right when it reports a value.
    pub fn saves_promptly(&self) -> bool {
        self.prompt_saves >= HABIT_MIN
    }

    /// Whether the value at `next` may be older than the save that began at `save`, after the value at `previous`.
    pub fn may_be_late(&self, previous: Duration, save: Duration, next: Duration) -> bool {
        let has_waited =
            |stall: &Range<Duration>| stall.start <= save && next <= stall.end + AT_ONCE;
        // A busy disk or a container may hold up only the output. If the program itself was slow to save, a whole epoch follows.
        let is_too_soon = |epoch: Duration| next.saturating_sub(save) < epoch * 3 / 4;
        let is_unusual = self.saves_promptly() && save > previous + DELAY_MAX;
        self.stalls.iter().any(has_waited)
            || (is_unusual && self.shortest_epoch.is_some_and(is_too_soon))
    }
}
