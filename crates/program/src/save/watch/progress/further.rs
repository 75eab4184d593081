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
    /// Whether some did not exist at the last change of a checkpoint. Otherwise the program may write them before it.
    were_missing: bool,
    /// A delay that only counts if a value from these times shows that the program has trained after the further files.
    unconfirmed: Option<(Duration, Range<Duration>)>,
    /// Without an objective, the time of the last line.
    pub last_value: Duration,
}

impl Further {
    pub fn add_change(&mut self, now: Duration) {
        self.since.get_or_insert(now..now).end = now;
    }

    /// A checkpoint has changed. `are_missing`: whether some further files do not exist yet.
    pub fn add_own_change(&mut self, now: Duration, are_missing: bool) {
        self.were_missing = are_missing;
        let (Some(own), Some(further)) = (self.last_own.replace(now), self.since.take()) else {
            return;
        };
        let delay = further.start.saturating_sub(own);
        if delay < now.saturating_sub(further.end) {
            self.add_delay(delay);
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
            self.add_delay(delay);
        }
    }

    /// The first checkpoint of a trial is complete. The next start must know its delay, which only the next save would confirm.
    pub fn add_first_delay(&mut self) {
        if let (Some(own), Some(further)) = (self.last_own, &self.since)
            && self.were_missing
        {
            self.add_delay(further.start.saturating_sub(own));
        }
    }

    pub fn add_delay(&mut self, delay: Duration) {
        self.longest_delay = self.longest_delay.max(delay);
    }

    pub fn longest_delay(&self) -> Duration {
        self.longest_delay
    }

    /// For how long after the newest checkpoint further files may still be begun.
    pub fn wait(&self) -> Duration {
        match self.since {
            Some(_) => Duration::ZERO,
            None => self.longest_delay * 3 / 2,
        }
    }
}
