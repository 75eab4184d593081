//! Learns how long after a checkpoint a program begins extra files, such as `best.pt`. All times
//! are counted from 1970.

use std::ops::Range;
use std::time::Duration;

/// A value that follows an extra file within this time was printed by the same save.
const SAME_SAVE: Duration = Duration::from_millis(250);

/// Measures the delay between a checkpoint and the extra files, which match the later patterns of
/// `checkpoint.files`.
#[derive(Default)]
pub(super) struct ExtraFileDelays {
    /// The last change of a checkpoint.
    last_checkpoint_change: Option<Duration>,
    /// The first and the last change of extra files since then.
    extra_changes: Option<Range<Duration>>,
    longest_delay: Duration,
    /// Whether extra files were missing at the last change of a checkpoint. Otherwise the program
    /// may write the extra files first.
    were_missing: bool,
    /// A delay that only counts if a value from these times shows that the program has trained
    /// after the extra files.
    unconfirmed: Option<(Duration, Range<Duration>)>,
    /// Without an objective, the time of the last line.
    pub last_value: Duration,
}

impl ExtraFileDelays {
    pub fn add_change(&mut self, now: Duration) {
        self.extra_changes.get_or_insert(now..now).end = now;
    }

    /// A checkpoint has changed. `are_missing`: whether some extra files do not exist yet.
    pub fn add_checkpoint_change(&mut self, now: Duration, are_missing: bool) {
        self.were_missing = are_missing;
        let (Some(checkpoint_change), Some(extra)) = (
            self.last_checkpoint_change.replace(now),
            self.extra_changes.take(),
        ) else {
            return;
        };
        let delay = extra.start.saturating_sub(checkpoint_change);
        if delay < now.saturating_sub(extra.end) {
            self.add_delay(delay);
            return;
        }
        // The extra files are nearer to this checkpoint. If the program writes them before the
        // checkpoint, the delay is an epoch.
        if now > extra.end + SAME_SAVE {
            self.unconfirmed = Some((delay, extra.end + SAME_SAVE..now + SAME_SAVE));
            self.add_value(self.last_value);
        }
    }

    /// A value may arrive late, after the following checkpoint has changed.
    pub fn add_value(&mut self, time: Duration) {
        self.last_value = time;
        if let Some((delay, _)) = self.unconfirmed.take_if(|(_, times)| times.contains(&time)) {
            self.add_delay(delay);
        }
    }

    /// The first checkpoint of a trial is complete. The next start must know the delay, which only
    /// the next save would confirm.
    pub fn add_first_delay(&mut self) {
        if let (Some(checkpoint_change), Some(extra)) =
            (self.last_checkpoint_change, &self.extra_changes)
            && self.were_missing
        {
            self.add_delay(extra.start.saturating_sub(checkpoint_change));
        }
    }

    pub fn add_delay(&mut self, delay: Duration) {
        self.longest_delay = self.longest_delay.max(delay);
    }

    pub fn longest_delay(&self) -> Duration {
        self.longest_delay
    }

    /// For how long after the newest checkpoint extra files may still be begun.
    pub fn wait(&self) -> Duration {
        match self.extra_changes {
            Some(_) => Duration::ZERO,
            None => self.longest_delay * 3 / 2,
        }
    }
}
