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
    /// A delay that only counts if a value from these times shows that the program has trained after the further files.
    unconfirmed: Option<(Duration, Range<Duration>)>,
    /// Without an objective, the time of the last line.
    pub last_value: Duration,
}

impl Further {
    pub fn add_change(&mut self, now: Duration) {
        self.since.get_or_insert(now..now).end = now;
    }

    /// A checkpoint has changed.
    pub fn add_own_change(&mut self, now: Duration) {
        let (Some(own), Some(further)) = (self.last_own.replace(now), self.since.take()) else {
            return;
        };
        let delay = further.start.saturating_sub(own);
        if delay < now.saturating_sub(further.end) {
            self.longest_delay = self.longest_delay.max(delay);
            return;
        }
        // They are nearer to this checkpoint. If the program writes them before it, the delay is an epoch.
        if now > further.end + SAME_SAVE {
            self.unconfirmed = Some((delay, further.end + SAME_SAVE..now + SAME_SAVE));
            self.add_value(self.last_value);
        }
    }

    /// It may arrive after the change of the checkpoint that follows it.
    pub fn add_value(&mut self, time: Duration) {
        self.last_value = time;
        if let Some((delay, _)) = self.unconfirmed.take_if(|(_, times)| times.contains(&time)) {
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
