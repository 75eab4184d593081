//! Tracks how far the checkpoints of a program are behind its values. No I/O.

use std::time::{Duration, Instant};

/// The position of a reported value of the objective, and the deadline for the program to begin the
/// checkpoint of that value.
#[derive(Clone, Copy, Debug)]
pub struct ValueToSave {
    pub step: u64,
    pub epoch: u64,
    /// No save is expected to begin after this time, unless the program has been that late before.
    pub save_by: Instant,
}

/// How far the checkpoints of a program are behind its values.
#[derive(Debug, Default)]
pub struct CheckpointLag {
    pub last_value: Option<ValueToSave>,
    pub reported_at: Option<Instant>,
    /// The time between the last two values.
    pub interval: Duration,
    /// The longest time from a value to its checkpoint.
    pub delay: Duration,
    checkpoint_count: u64,
    /// The highest step of a checkpoint.
    saved_step: Option<u64>,
    /// Values after this step arrived in the time that the program got for saving. If counted, such
    /// a value could win without weights.
    doubted_after: Option<u64>,
}

impl CheckpointLag {
    pub fn add_checkpoint(&mut self, step: u64) {
        self.checkpoint_count += 1;
        self.saved_step = self.saved_step.max(Some(step));
    }

    pub fn checkpoint_count(&self) -> u64 {
        self.checkpoint_count
    }

    /// The highest step of a checkpoint.
    pub fn saved_step(&self) -> Option<u64> {
        self.saved_step
    }

    pub fn note_delay(&mut self, delay: Duration) {
        self.delay = self.delay.max(delay);
    }

    pub fn unsaved_value(&self) -> Option<ValueToSave> {
        self.last_value
            .filter(|value| Some(value.step) > self.saved_step)
    }

    pub fn doubt_values_after(&mut self, step: u64) {
        self.doubted_after = Some(step);
    }

    /// Lets all values count again. Called for a program that has ended by itself.
    pub fn trust_values(&mut self) {
        self.doubted_after = None;
    }

    /// The highest step whose value counts so far.
    pub fn last_counted_step(&self) -> u64 {
        let last = self
            .doubted_after
            .map(|step| step.max(self.saved_step.unwrap_or(0)));
        last.unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_values_count_when_a_checkpoint_has_them() {
        let mut saves = CheckpointLag::default();
        saves.doubt_values_after(3);
        saves.add_checkpoint(2);
        assert_eq!(saves.last_counted_step(), 3);
        saves.add_checkpoint(4);
        assert_eq!(saves.last_counted_step(), 4);
    }
}
