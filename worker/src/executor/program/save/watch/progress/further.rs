//! Learns how long after its checkpoint a program begins further files, such as `best.pt`. All times are counted from 1970.

use std::ops::Range;
use std::time::Duration;

/// A value that follows a further file within this time was printed by the same save.
const SAME_SAVE: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Further {
    /// The last change of a checkpoint, and those of further files since then.
    last_own: Option<Duration>,
    since: Option<Range<Duration>>,
    longest_delay: Duration,
}

impl Further {
    pub fn add_change(&mut self, now: Duration) {
        self.since.get_or_insert(now..now).end = now;
    }

    /// A checkpoint has changed. `has_value_after`: whether a value has come after some time.
    pub fn add_own_change(&mut self, now: Duration, has_value_after: impl Fn(Duration) -> bool) {
        let (Some(own), Some(further)) = (self.last_own.replace(now), self.since.take()) else {
            return;
        };
        let delay = further.start.saturating_sub(own);
        // Otherwise the program writes them before its checkpoint, and the delay is an epoch.
        if delay < now.saturating_sub(further.end) || has_value_after(further.end + SAME_SAVE) {
            self.longest_delay = self.longest_delay.max(delay);
        }
    }

    /// For how long after the newest checkpoint further files may still be begun.
    pub fn wait(&self) -> Duration {
        match self.since {
            Some(_) => Duration::ZERO,
            None => self.longest_delay * 3 / 2,
        }
    }
}
