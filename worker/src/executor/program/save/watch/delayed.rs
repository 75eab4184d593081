//! Finds the checkpoints that may be the best if a program's output is delayed on its way. Times cannot rule that out while it runs: behind
//! a delay of one epoch, each save is right at the value of an earlier one. No I/O. All times are counted from 1970.

use std::time::Duration;

use bonfire_domain::search::Goal;

use super::evaluations::{DELAY_MAX, Evaluation};

/// Number of checkpoints that are kept from before the best value. They cover delays of fewer saves than that.
const KEPT: usize = 2;
/// With more saves than that ahead of its values, a program saves several times in an epoch.
const SAVES_AHEAD_MAX: u64 = 2;

/// `T` stands for a shared copy of a checkpoint.
pub(super) struct Delayed<T> {
    goal: Goal,
    /// When the program was started.
    started: Duration,
    best: Option<Value<T>>,
    /// A running mean may still replace it.
    latest: Option<Value<T>>,
    newest: Vec<T>,
    saves: Times,
    values: Times,
    /// Number of saves that have begun as a value arrived.
    saves_at_values: u64,
    /// When output has last come in a block, and how often values have arrived with and without one.
    last_block: Option<Duration>,
    with_block: u64,
    without_block: u64,
}

struct Value<T> {
    time: Duration,
    number: Option<f64>,
    /// The last checkpoints that were begun before it arrived.
    copies: Vec<T>,
}

#[derive(Default)]
struct Times {
    count: u64,
    first: Option<Duration>,
    second: Option<Duration>,
    before_last: Option<Duration>,
    last: Option<Duration>,
}

impl Times {
    fn add(&mut self, time: Duration) {
        self.count += 1;
        self.second = self.second.or(self.first.and(Some(time)));
        self.first.get_or_insert(time);
        self.before_last = self.last.replace(time);
    }
}

impl<T: Clone> Delayed<T> {
    pub fn new(goal: Goal, started: Duration) -> Delayed<T> {
        Delayed {
            goal,
            started,
            best: None,
            latest: None,
            newest: Vec::new(),
            saves: Times::default(),
            values: Times::default(),
            saves_at_values: 0,
            last_block: None,
            with_block: 0,
            without_block: 0,
        }
    }

    pub fn add_block(&mut self, time: Duration) {
        self.last_block = Some(time);
    }

    /// Takes a value that the program has printed.
    pub fn add_value(&mut self, evaluation: &Evaluation) {
        if !evaluation.is_repeat {
            self.settle();
            let is_near = |time: Duration| evaluation.time <= time + DELAY_MAX;
            if !self.values.last.is_some_and(is_near) {
                let has_block = self.last_block.is_some_and(is_near);
                self.with_block += u64::from(has_block);
                self.without_block += u64::from(!has_block);
            }
            self.values.add(evaluation.time);
        }
        self.latest = Some(Value {
            time: evaluation.time,
            number: evaluation.value.filter(|_| !evaluation.is_after_rung),
            copies: self.newest.clone(),
        });
    }

    /// A checkpoint often only counts after the values that follow it. `keep` makes a copy of it.
    ///
    /// - `has_holder`: whether a process of the program may hold back its lines.
    pub fn add_save(
        &mut self,
        start: Duration,
        has_holder: bool,
        keep: impl FnOnce() -> Option<T>,
    ) {
        self.saves.add(start);
        let mut latest = self.values.last.iter().chain(&self.values.before_last);
        self.saves_at_values += u64::from(latest.any(|time| time.abs_diff(start) <= DELAY_MAX));
        // Without a sign of a delay, copies would only take space.
        if !(has_holder || self.fits_blocks() || self.fits_late_flush()) {
            self.newest.clear();
            let values = self.best.iter_mut().chain(&mut self.latest);
            return values.for_each(|value| value.copies.clear());
        }
        let Some(copy) = keep() else { return };
        let values = self.best.iter_mut().chain(&mut self.latest);
        let later = values.filter(|value| start <= value.time + DELAY_MAX);
        for copies in later
            .map(|value| &mut value.copies)
            .chain([&mut self.newest])
        {
            copies.push(copy.clone());
            copies.drain(..copies.len().saturating_sub(KEPT));
        }
    }

    /// Whether the output so far fits a buffer that is written when it is full. Its last values come without a block.
    fn fits_blocks(&self) -> bool {
        self.last_block.is_some() && self.with_block >= self.without_block
    }

    /// Whether the output fits a buffer that is flushed just before each save: the first value has only come with the second save.
    /// A program that saves once before it trains looks the same, until it ends.
    fn fits_late_flush(&self) -> bool {
        let is_late = |value: Duration| {
            self.saves
                .first
                .is_some_and(|save| save + DELAY_MAX < value)
                && self
                    .saves
                    .second
                    .is_none_or(|save| save <= value + DELAY_MAX)
        };
        self.values.first.is_none_or(is_late)
            && self.saves.count <= self.values.count + SAVES_AHEAD_MAX
    }

    /// Whether most values have come in blocks, or all together after several saves, or each with the next save.
    pub fn is_buffered(&self, is_done: bool) -> bool {
        let has_waited = |(save, value): (Duration, Duration)| save + DELAY_MAX < value;
        let are_together = self.with_block + self.without_block == 1;
        let before_last = self.saves.before_last.zip(self.values.before_last);
        // At its own end, a program that has also saved before its training has one save more than values.
        let is_late = self.fits_late_flush()
            && self.has_trained_first()
            && (!is_done || self.saves.count <= self.values.count);
        (self.with_block > 0 && self.fits_blocks())
            || (are_together && before_last.is_some_and(has_waited))
            || is_late
    }

    /// Whether there was time for an epoch before the first save.
    fn has_trained_first(&self) -> bool {
        let saves = self.saves.first.zip(self.saves.second);
        saves.is_some_and(|(first, second)| {
            first.saturating_sub(self.started) >= second.saturating_sub(first) / 2
        })
    }

    /// Whether values may have come too late for their checkpoints.
    ///
    /// - `is_done`: whether the program has ended by itself, so that all its lines have arrived.
    pub fn is_possible(&self, is_done: bool) -> bool {
        let firsts = self.saves.first.zip(self.values.first);
        let lasts = self.saves.last.zip(self.values.last);
        firsts
            .zip(lasts)
            .is_some_and(|((first_save, first), (save, last))| {
                // A delay shows in values after the last save. A pipe that holds lines until its end passes on several with that save.
                let is_alone = self
                    .values
                    .before_last
                    .is_none_or(|other| other + DELAY_MAX < save);
                let is_prompt = first <= first_save + DELAY_MAX && last.abs_diff(save) <= DELAY_MAX;
                // A buffer is also written at the program's end, which may be right after its last save. So the other saves must agree.
                let is_usual = 2 * self.saves_at_values > self.saves.count;
                !(is_done && is_prompt && is_alone && is_usual)
            })
    }

    /// The last checkpoints before the best value, the oldest first.
    pub fn finish(&mut self) -> Vec<T> {
        self.settle();
        self.best.take().map(|best| best.copies).unwrap_or_default()
    }

    fn settle(&mut self) {
        let Some(latest) = self.latest.take() else {
            return;
        };
        let best = self.best.as_ref().and_then(|best| best.number);
        let is_best = |number| best.is_none_or(|best| self.goal.order(number, best).is_lt());
        if latest.number.is_some_and(is_best) {
            self.best = Some(latest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::executor::trial::Position;

    /// Times are in seconds, and a checkpoint is named by its time. It counts just before the next save.
    fn after(saves: &[u64], values: &[u64], blocks: &[u64], best: u64) -> Delayed<u64> {
        let mut delayed = Delayed::new(Goal::Minimize, Duration::ZERO);
        for now in 0..100 {
            if blocks.contains(&now) {
                delayed.add_block(Duration::from_secs(now));
            }
            for _ in values.iter().filter(|time| **time == now) {
                delayed.add_value(&Evaluation {
                    time: Duration::from_secs(now),
                    position: Position {
                        step: now,
                        epoch: now,
                        epoch_ends: true,
                        last: false,
                    },
                    value: Some(if now == best { 0.1 } else { 0.5 }),
                    is_repeat: false,
                    is_at_rung: false,
                    is_after_rung: false,
                    doubt: None,
                });
            }
            if let Some(save) = saves.iter().find(|save| **save + 9 == now) {
                delayed.add_save(Duration::from_secs(*save), true, || Some(*save));
            }
        }
        delayed
    }

    #[test]
    fn the_best_checkpoint_is_kept_for_any_delay_below_two_epochs() {
        let saves = [10, 20, 30, 40, 50];
        for (delay, best) in (0..20).flat_map(|delay| saves.map(|best| (delay, best))) {
            let kept = after(&saves, &saves.map(|save| save + delay), &[], best + delay).finish();
            assert!(
                kept.contains(&best) && kept.len() <= KEPT,
                "{delay} {best}: {kept:?}"
            );
        }
    }

    #[test]
    fn values_in_blocks_or_all_at_once_show_a_buffer() {
        let is_buffered = |blocks: &[u64], values: &[u64]| {
            after(&[10, 20, 30], values, blocks, 0).is_buffered(true)
        };
        assert!(is_buffered(&[15, 28], &[15, 28, 30]));
        assert!(is_buffered(&[], &[30, 30, 30]));
        assert!(!is_buffered(&[], &[10, 20, 30]));
        assert!(!is_buffered(&[], &[30]));
        // The description of a model, and a long report with one of the values.
        assert!(!is_buffered(&[1], &[10]));
        assert!(!is_buffered(&[1, 30], &[10, 20, 30]));
    }

    #[test]
    fn a_first_value_at_the_second_save_shows_a_buffer_unless_the_first_save_is_untrained() {
        let is_buffered = |saves: &[u64], values: &[u64], is_done| {
            after(saves, values, &[], 0).is_buffered(is_done)
        };
        assert!(is_buffered(&[10, 20, 30], &[20, 30, 35], true));
        assert!(is_buffered(&[10, 20, 30], &[20, 30], false));
        assert!(!is_buffered(&[10, 20, 30], &[20, 30], true));
        assert!(!is_buffered(&[1, 11, 21], &[11, 21], false));
        // It validates after each save, or saves twice in an epoch.
        assert!(!is_buffered(&[10, 20, 30], &[14, 24, 34], false));
        assert!(!is_buffered(
            &[10, 20, 30, 40, 50, 60],
            &[20, 40, 60],
            false
        ));
    }

    #[test]
    fn only_the_end_of_a_program_rules_out_a_delay() {
        let cases: [(&str, &[u64], &[u64], bool); 7] = [
            ("prompt", &[10, 20, 30], &[10, 20, 30], false),
            ("no printed values", &[10, 20, 30], &[], false),
            (
                "one flush in each epoch",
                &[10, 20, 30],
                &[8, 18, 28, 30],
                true,
            ),
            ("one epoch", &[10, 20, 30], &[20, 30, 40], true),
            (
                "with a value before the training",
                &[10, 20],
                &[10, 20, 30],
                true,
            ),
            (
                "with a last save long after it",
                &[10, 20, 60],
                &[10, 20, 30],
                true,
            ),
            (
                "with a last save at the last value",
                &[10, 20, 30],
                &[20, 30],
                true,
            ),
        ];
        for (name, saves, values, expected) in cases {
            let delayed = after(saves, values, &[], 0);
            assert_eq!(delayed.is_possible(true), expected, "{name}");
            assert_eq!(delayed.is_possible(false), !values.is_empty(), "{name}");
        }
    }
}
