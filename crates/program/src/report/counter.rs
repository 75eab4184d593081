//! Counts the training behind a program's weights: that of the restored checkpoint, plus that of
//! this attempt. No I/O. Times are counted from 1970.

use std::collections::VecDeque;
use std::time::Duration;

use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_domain::model::training_count::{AttemptCount, TrainingCount};

use super::metrics::MetricsLine;

/// How many evaluations are remembered for checkpoints that are not complete yet.
const EVALUATIONS_MAX: usize = 10_000;
/// A script that reports the history in its checkpoint needs no longer than this.
const REPLAY_MAX: Duration = Duration::from_millis(250);

#[derive(Default)]
pub struct TrainingCounter {
    restored: Option<TrainingCount>,
    /// The value of the restored checkpoint.
    restored_value: Option<f64>,
    restored_epoch: Option<u64>,
    /// The time of each evaluation of this attempt, and the count with that evaluation.
    evaluations: VecDeque<(Duration, TrainingCount)>,
    /// The epoch and the step of the last value, as the program has given them.
    last_position: (Option<f64>, Option<u64>),
    /// The last whole epoch that the program itself has numbered.
    last_epoch: Option<u64>,
    /// The first two whole epochs of this attempt, each with the number of its values.
    first_epochs: Vec<(u64, u64)>,
    has_saved_restored_epoch: bool,
    has_several_trainings: bool,
    has_begun_anew: bool,
}

impl TrainingCounter {
    /// For an attempt that continues from a checkpoint with this count.
    pub fn after(checkpoint: &Checkpoint, count: TrainingCount) -> TrainingCounter {
        TrainingCounter {
            restored: Some(count),
            restored_value: checkpoint.value,
            restored_epoch: Some(checkpoint.epoch),
            has_several_trainings: count.epochs.is_none() && count.evaluations > 0,
            ..TrainingCounter::default()
        }
    }

    /// Adds a line with a value of the objective.
    pub fn add(&mut self, line: &MetricsLine, value: f64, time: Duration) {
        let own_epoch = if line.is_epoch_counted {
            None
        } else {
            line.epoch
        };
        if let Some(epoch) = own_epoch
            && epoch.fract() == 0.0
            && Some(value) != self.restored_value
        {
            self.count_value_of(epoch as u64);
        }

        let position = (line.epoch, line.step);
        let previous = std::mem::replace(&mut self.last_position, position);
        if position == previous && position != (None, None) {
            return;
        }

        let epoch = own_epoch.map(|epoch| epoch as u64);
        let previous_epoch = self.last_epoch;
        self.last_epoch = epoch.or(previous_epoch);
        if Some(value) == self.restored_value && (epoch.is_none() || epoch == self.restored_epoch) {
            // The script has only evaluated the restored weights, or reported their history.
            let first = self.evaluations.front();
            if first.is_none_or(|(began, _)| time.saturating_sub(*began) <= REPLAY_MAX) {
                self.evaluations.clear();
                return;
            }
            // Without epochs, the same value at another position is a coincidence.
            let position = Some(self.evaluations.len() as u64 + 1);
            self.has_begun_anew |=
                epoch.is_some() || position == self.restored.map(|count| count.evaluations);
        }

        let mut count = self.count_at(Duration::MAX);
        count.evaluations = count.evaluations.saturating_add(1);
        self.has_several_trainings |= epoch.is_some() && epoch < previous_epoch;
        if self.has_several_trainings {
            count.epochs = None;
        } else if epoch.is_some() {
            // Epoch 0 is an evaluation before the training.
            let is_new = epoch != Some(0) && epoch != previous_epoch.or(self.restored_epoch);
            let added = u64::from(is_new);
            count.epochs = Some(count.epochs.unwrap_or(0).saturating_add(added));
        }

        if self.evaluations.len() == EVALUATIONS_MAX {
            self.evaluations.pop_front();
        }
        self.evaluations.push_back((time, count));
    }

    fn count_value_of(&mut self, epoch: u64) {
        let known = self.first_epochs.iter().position(|(one, _)| *one == epoch);
        match known {
            Some(index) => self.first_epochs[index].1 += 1,
            None if self.first_epochs.len() < 2 => self.first_epochs.push((epoch, 1)),
            None => {}
        }
    }

    /// Adds a checkpoint with this number of completed epochs.
    pub fn add_checkpoint(&mut self, epoch: u64) {
        self.has_saved_restored_epoch |= Some(epoch) == self.restored_epoch;
    }

    /// Whether the attempt has begun by training the whole epoch of its checkpoint again, as a
    /// script does that was restarted from epoch 1 and counts from 1 again.
    fn has_repeated_restored_epoch(&self, epochs: u64, own_steps: u64) -> bool {
        let Some((restored, (first, values))) = self.restored.zip(self.first_epochs.first()) else {
            return false;
        };
        // A script that continues in the middle of the epoch has fewer values left.
        let usual_values = self.first_epochs.get(1).map_or(0, |(_, values)| *values);
        if Some(*first) != self.restored_epoch || *values < usual_values {
            return false;
        }

        // A script that only evaluates the restored weights may get another value too. But such a
        // script neither saves that epoch, nor makes its steps.
        if own_steps == 0 {
            return self.has_saved_restored_epoch;
        }
        let restored_epochs = restored.epochs.unwrap_or(0);
        let per_epoch = restored.steps.unwrap_or(0) / restored_epochs.max(1);
        let of_new_epochs = per_epoch.saturating_mul(epochs.saturating_sub(restored_epochs));
        // Mixed precision skips some steps.
        per_epoch > 0 && own_steps.saturating_sub(of_new_epochs) >= per_epoch - per_epoch / 10
    }

    fn count_at(&self, time: Duration) -> TrainingCount {
        let last = self.evaluations.iter().rfind(|(at, _)| *at <= time);
        last.map_or(self.restored.unwrap_or_default(), |(_, count)| *count)
    }

    /// The count of the weights at `time`, when this attempt had made `own_steps` steps.
    pub fn at(&self, time: Duration, own_steps: u64) -> AttemptCount {
        let mut total = self.count_at(time);
        if let Some(epochs) = total.epochs
            && self.has_repeated_restored_epoch(epochs, own_steps)
        {
            total.epochs = Some(epochs.saturating_add(1));
        }
        if own_steps > 0 {
            total.steps = Some(total.steps.unwrap_or(0).saturating_add(own_steps));
        }
        AttemptCount {
            restored: self.restored,
            total,
            has_begun_anew: self.has_begun_anew,
        }
    }
}

#[cfg(test)]
mod tests {
    use bonfire_domain::{Attempt, WallMs};

    use super::*;

    const LOADS_NOTHING: &str = "1=9 ; 2=8 ; 3=7 ; 4=6";

    #[test]
    fn only_new_training_adds_to_the_restored_count() {
        let checkpoint = Checkpoint {
            step: 3,
            epoch: 3,
            attempt: Attempt(1),
            manifest: None,
            chunks: Vec::new(),
            value: Some(7.0),
            written: WallMs(0),
        };
        let restored = TrainingCount {
            steps: Some(30),
            evaluations: 3,
            epochs: Some(3),
        };
        // The words are `EPOCH=VALUE`, and `;` for a second of training.
        for (script, evaluations, epochs) in [
            ("4=6 ; 5=5", 5, Some(5)),
            ("4=9 4=6 ; 5=8 5=5", 5, Some(5)),
            ("3=7 ; 4=6", 4, Some(4)),
            ("3=6 ; 4=5", 5, Some(5)),
            ("3=6 ; 4=5 ; 5=4", 6, Some(5)),
            ("3=6 ; 4=5 4=4", 5, Some(4)),
            ("0=9 ; 4=6", 5, Some(4)),
            ("1=9 2=8 3=7 ; 4=6", 4, Some(4)),
            ("1=6 ; 2=5 ; 3=4 ; 4=3", 7, Some(7)),
            ("4=6 ; 1=9 ; 2=8", 6, None),
            (LOADS_NOTHING, 7, Some(7)),
        ] {
            let mut counter = TrainingCounter::after(&checkpoint, restored);
            let mut time = Duration::ZERO;
            for word in script.split(' ') {
                let Some((epoch, value)) = word.split_once('=') else {
                    time += Duration::from_secs(1);
                    continue;
                };
                let line = MetricsLine {
                    epoch: epoch.parse().ok(),
                    ..MetricsLine::default()
                };
                counter.add(&line, value.parse().unwrap(), time);
            }
            let expected = TrainingCount {
                steps: Some(50),
                evaluations,
                epochs,
            };
            let count = counter.at(time, 20);
            assert_eq!(count.total, expected, "{script}");
            assert_eq!(count.has_begun_anew, script == LOADS_NOTHING, "{script}");
        }
    }
}
