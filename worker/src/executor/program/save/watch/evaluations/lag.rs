//! Notices that all values may arrive an epoch late, as behind a pipe that delays its lines. Each save is then right at the value of an
//! earlier one. A program with a slow start that saves once before it trains looks the same, until it ends. All times are counted from 1970.

use std::time::Duration;

use super::DELAY_MAX;

/// With more saves than that ahead of its values, a program saves several times in an epoch.
const SAVES_AHEAD_MAX: u64 = 3;

#[derive(Default)]
pub(super) struct Lag {
    saves: Series,
    values: Series,
}

#[derive(Default)]
struct Series {
    count: u64,
    /// The first three times.
    first: Vec<Duration>,
    last: Option<Duration>,
}

impl Series {
    fn add(&mut self, time: Duration) {
        self.count += 1;
        if self.first.len() < 3 {
            self.first.push(time);
        }
        self.last = Some(time);
    }
}

impl Lag {
    /// May be called several times for the same save.
    pub fn add_save(&mut self, start: Duration) {
        if self.saves.last != Some(start) {
            self.saves.add(start);
        }
    }

    pub fn add_value(&mut self, time: Duration) {
        self.values.add(time);
    }

    /// The length of an epoch, if the program had time for one before a save, and has saved again before its first value or right at it.
    pub fn missed_epoch(&self, started: Duration) -> Option<Duration> {
        let pairs = self.saves.first.windows(2).map(|pair| (pair[0], pair[1]));
        // The first save may be from before the training.
        let (untrained, (save, next)) = (0..).zip(pairs).find(|(_, (save, next))| {
            save.saturating_sub(started) >= next.saturating_sub(*save) * 3 / 4
        })?;
        let is_late = |value: &Duration| save + DELAY_MAX < *value && next <= *value + DELAY_MAX;
        let fits = self.values.first.first().is_none_or(is_late)
            && self.saves.count - untrained <= self.values.count + SAVES_AHEAD_MAX;
        fits.then(|| next.saturating_sub(save))
    }

    /// For a program that no longer runs.
    ///
    /// - `is_done`: whether it has ended by itself, so that all its lines have arrived. The last value is then late, too.
    /// - `is_piped`: whether its output passes through another of its processes. If it was stopped, there is no other sign.
    pub fn is_likely(&self, started: Duration, is_done: bool, is_piped: bool) -> bool {
        let ends = self.saves.last.zip(self.values.last);
        let found = self.missed_epoch(started).zip(ends);
        found.is_some_and(|(epoch, (save, value))| match is_done {
            true => value > save + DELAY_MAX.max(epoch / 2),
            false => is_piped,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times are in seconds.
    fn lag(saves: &[u64], values: &[u64]) -> Lag {
        let mut lag = Lag::default();
        for save in saves.iter().flat_map(|save| [save, save]) {
            lag.add_save(Duration::from_secs(*save));
        }
        for value in values {
            lag.add_value(Duration::from_secs(*value));
        }
        lag
    }

    #[test]
    fn the_end_shows_a_lag_if_the_first_and_the_last_value_are_late() {
        let cases: [(&str, &[u64], &[u64], bool); 9] = [
            ("one epoch", &[10, 20, 30], &[20, 30, 40], true),
            ("two epochs", &[10, 20, 30], &[30, 40, 50], true),
            ("after an untrained save", &[1, 11, 21], &[21, 31], true),
            ("reports first", &[10, 20, 30], &[10, 20, 30], false),
            ("saves first", &[10, 20, 30], &[14, 24, 34], false),
            ("slow start", &[10, 20, 30, 40], &[20, 30, 40], false),
            ("slow start, saves first", &[10, 20, 30], &[24, 34], false),
            ("saves as it begins", &[1, 11, 21], &[11, 21, 31], false),
            ("saves twice", &[5, 10, 15, 20], &[10, 21], false),
        ];
        for (name, saves, values, expected) in cases {
            let is_likely = lag(saves, values).is_likely(Duration::ZERO, true, true);
            assert_eq!(is_likely, expected, "{name}");
        }
    }

    #[test]
    fn a_stopped_program_may_have_lagged_if_it_has_a_pipe_and_a_late_first_value() {
        let is_likely = |values: &[u64], is_piped| {
            lag(&[10, 20, 30], values).is_likely(Duration::ZERO, false, is_piped)
        };
        assert!(is_likely(&[20, 30], true));
        assert!(!is_likely(&[20, 30], false));
        assert!(!is_likely(&[10, 20, 30], true));
        assert!(!is_likely(&[], true));
    }
}
