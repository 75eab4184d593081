//! Finds the checkpoints that may be the best if a program's output is delayed on its way. Times cannot rule that out while it runs: behind
//! a delay of one epoch, each save is right at the value of an earlier one. No I/O. All times are counted from 1970.

use std::time::Duration;

use bonfire_domain::search::Goal;

use super::evaluations::{DELAY_MAX, Evaluation};

/// Number of checkpoints that are kept from before the best value. They cover delays below that many epochs.
const KEPT: usize = 2;

/// `T` stands for a shared copy of a checkpoint.
pub(super) struct Delayed<T> {
    goal: Goal,
    /// Also from earlier attempts.
    best_value: Option<f64>,
    best: Option<Value<T>>,
    /// A running mean may still replace it.
    latest: Option<Value<T>>,
    newest: Vec<T>,
    saves: Times,
    values: Times,
    /// When output has last come in a block, and how often values have arrived with and without one.
    last_block: Option<Duration>,
    with_block: u64,
    without_block: u64,
}

struct Value<T> {
    time: Duration,
    number: Option<f64>,
    /// The last checkpoints before it has arrived.
    copies: Vec<T>,
}

#[derive(Default)]
struct Times {
    first: Option<Duration>,
    before_last: Option<Duration>,
    last: Option<Duration>,
}

impl Times {
    fn add(&mut self, time: Duration) {
        self.first.get_or_insert(time);
        self.before_last = self.last.replace(time);
    }
}

impl<T: Clone> Delayed<T> {
    pub fn new(goal: Goal, best_value: Option<f64>) -> Delayed<T> {
        Delayed {
            goal,
            best_value,
            best: None,
            latest: None,
            newest: Vec::new(),
            saves: Times::default(),
            values: Times::default(),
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

    /// A checkpoint often only counts after the values that follow it.
    pub fn add_save(&mut self, start: Duration, copy: Option<T>) {
        self.saves.add(start);
        let Some(copy) = copy else { return };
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

    /// Whether the output so far fits a program that does not flush it. Its last values come without a block.
    pub fn may_be_buffered(&self) -> bool {
        self.last_block.is_some() && self.with_block >= self.without_block
    }

    /// Whether most values have come in blocks, or all of them together and after several saves.
    pub fn is_buffered(&self) -> bool {
        let has_waited = |(save, value): (Duration, Duration)| save + DELAY_MAX < value;
        let are_together = self.with_block + self.without_block == 1;
        let before_last = self.saves.before_last.zip(self.values.before_last);
        (self.with_block > 0 && self.may_be_buffered())
            || (are_together && before_last.is_some_and(has_waited))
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
                !(is_done && is_prompt && is_alone)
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
        let is_best =
            |number| (self.best_value).is_none_or(|best| self.goal.order(number, best).is_lt());
        if latest.number.is_some_and(is_best) {
            self.best_value = latest.number;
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
        let mut delayed = Delayed::new(Goal::Minimize, None);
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
                delayed.add_save(Duration::from_secs(*save), Some(*save));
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
        let is_buffered =
            |blocks: &[u64], values: &[u64]| after(&[10, 20, 30], values, blocks, 0).is_buffered();
        assert!(is_buffered(&[15, 28], &[15, 28, 30]));
        assert!(is_buffered(&[], &[30, 30, 30]));
        assert!(!is_buffered(&[], &[10, 20, 30]));
        assert!(!is_buffered(&[], &[30]));
        // The description of a model, and a long report with one of the values.
        assert!(!is_buffered(&[1], &[10]));
        assert!(!is_buffered(&[1, 30], &[10, 20, 30]));
    }

    #[test]
    fn only_the_end_of_a_program_rules_out_a_delay() {
        let cases: [(&str, &[u64], &[u64], bool); 6] = [
            ("prompt", &[10, 20, 30], &[10, 20, 30], false),
            ("no printed values", &[10, 20, 30], &[], false),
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
