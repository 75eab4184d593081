//! Notices that all values may arrive an epoch late, as behind a pipe that delays its lines. Each save is then right at the value of an
//! earlier one. A program that saves once before it trains looks the same, until it ends. All times are counted from 1970.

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
    first: Option<Duration>,
    second: Option<Duration>,
    last: Option<Duration>,
}

impl Series {
    fn add(&mut self, time: Duration) {
        self.count += 1;
        self.second = self.second.or(self.first.and(Some(time)));
        self.first.get_or_insert(time);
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

    /// Whether the program had time for an epoch before its first save, and has saved again before its first value or right at it.
    pub fn is_possible(&self, started: Duration) -> bool {
        let Some((first, second)) = self.saves.first.zip(self.saves.second) else {
            return false;
        };
        let epoch = second.saturating_sub(first);
        let is_late = |value: Duration| first + DELAY_MAX < value && second <= value + DELAY_MAX;
        first.saturating_sub(started) >= epoch * 3 / 4
            && self.values.first.is_none_or(is_late)
            && self.saves.count <= self.values.count + SAVES_AHEAD_MAX
    }

    /// For a program that has ended. With a save before the training, it would have one more save than values.
    pub fn is_likely(&self, started: Duration) -> bool {
        self.is_possible(started)
            && self.saves.count == self.values.count
            && self.values.last > self.saves.last.map(|save| save + DELAY_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_value_for_each_save_that_comes_epochs_later_is_a_lag() {
        // The times are in seconds.
        let cases: [(&str, &[u64], &[u64], bool); 7] = [
            ("one epoch", &[10, 20, 30], &[20, 30, 40], true),
            ("two epochs", &[10, 20, 30], &[30, 40, 50], true),
            ("reports first", &[10, 20, 30], &[10, 20, 30], false),
            ("saves first", &[10, 20, 30], &[14, 24, 34], false),
            ("slow start", &[10, 20, 30, 40], &[20, 30, 40], false),
            ("saves as it begins", &[1, 11, 21], &[11, 21, 31], false),
            ("saves twice", &[5, 10, 15, 20], &[10, 21], false),
        ];
        for (name, saves, values, expected) in cases {
            let mut lag = Lag::default();
            for save in saves.iter().flat_map(|save| [save, save]) {
                lag.add_save(Duration::from_secs(*save));
            }
            for value in values {
                lag.add_value(Duration::from_secs(*value));
            }
            assert_eq!(lag.is_likely(Duration::ZERO), expected, "{name}");
        }
    }
}
