//! Finds the value of the objective for each checkpoint of a program. The program may report it before or after it saves.

use bonfire_domain::checkpoint::Checkpoint;

/// Steps are those of [`super::position::ReportedPosition`]. An epoch is `None` if the program has not reported it.
#[derive(Debug, Default)]
pub struct ObjectiveValues {
    /// Step and epoch of the last report, and the reported value.
    last: Option<(u64, Option<f64>, f64)>,
    /// Step and epoch of the last checkpoint, if its value is not known yet.
    waiting: Option<(u64, Option<f64>)>,
    /// The step of the last report, if its value was not finite.
    pub diverged_at: Option<u64>,
}

impl ObjectiveValues {
    /// For a program that continues from a checkpoint.
    pub fn after(checkpoint: &Checkpoint) -> ObjectiveValues {
        ObjectiveValues {
            last: checkpoint.value.map(|value| (checkpoint.step, None, value)),
            ..ObjectiveValues::default()
        }
    }

    pub fn is_empty(&self) -> bool {
        self.last.is_none()
    }

    /// Adds a reported value. If it is that of an earlier checkpoint, returns the step of that checkpoint.
    pub fn report(&mut self, step: u64, epoch: Option<f64>, value: f64) -> Option<u64> {
        self.last = Some((step, epoch, value));
        self.diverged_at = None;
        let (saved_step, saved_epoch) = self.waiting?;
        let is_same = saved_step == step || (epoch.is_some() && saved_epoch == epoch);
        if is_same {
            self.waiting = None;
        }
        is_same.then_some(saved_step)
    }

    /// The value of a new checkpoint, if it was already reported. `epoch`: `None` if the program has reported the step.
    pub fn save(&mut self, step: u64, epoch: Option<f64>) -> Option<f64> {
        let value = self.last.filter(|_| self.diverged_at.is_none()).and_then(
            |(reported_step, reported_epoch, value)| {
                // A checkpoint without a step gets the last reported step, which may belong to an earlier epoch.
                let epochs = epoch.zip(reported_epoch);
                let is_later = epochs.is_some_and(|(saved, reported)| saved >= reported + 1.0);
                (reported_step == step && !is_later).then_some(value)
            },
        );
        self.waiting = value.is_none().then_some((step, epoch));
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_have_the_value_of_their_step_or_epoch() {
        let mut values = ObjectiveValues::default();
        assert_eq!(values.report(1, Some(1.0), 0.1), None);
        assert_eq!(values.save(1, Some(1.0)), Some(0.1));
        // Saved before the report.
        assert_eq!(values.save(2, Some(2.0)), None);
        assert_eq!(values.report(2, Some(2.0), 0.2), Some(2));
        assert_eq!(values.report(3, Some(3.0), 0.3), None);
        // The step is only reported with the value.
        assert_eq!(values.save(3, Some(4.0)), None);
        assert_eq!(values.report(400, Some(4.0), 0.4), Some(3));
        // No epoch is reported.
        assert_eq!(values.save(500, None), None);
        assert_eq!(values.report(600, None, 0.6), None);
        assert_eq!(values.save(600, None), Some(0.6));
    }
}
