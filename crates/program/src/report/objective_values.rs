//! Finds the value of the objective for each checkpoint of a program. The program may report the
//! value before or after saving.

use bonfire_domain::model::checkpoint::Checkpoint;

/// Pairs reported values of the objective with checkpoints.
///
/// Steps come from [`super::position::ReportedPosition`]. An epoch is `None` if the program has
/// reported no epoch.
#[derive(Debug, Default)]
pub struct ObjectiveValues {
    last_report: Option<ObjectiveReport>,
    /// Step and epoch of the last checkpoint, if its value is not known yet.
    waiting_checkpoint: Option<(u64, Option<f64>)>,
    /// The step of the last report, if its value was not finite.
    pub diverged_at: Option<u64>,
}

/// A value of the objective, and the position at which the program has reported the value.
#[derive(Clone, Copy, Debug)]
struct ObjectiveReport {
    step: u64,
    epoch: Option<f64>,
    value: f64,
}

impl ObjectiveValues {
    /// For a program that continues from a checkpoint.
    pub fn after(checkpoint: &Checkpoint) -> ObjectiveValues {
        ObjectiveValues {
            last_report: checkpoint.value.map(|value| ObjectiveReport {
                step: checkpoint.step,
                epoch: None,
                value,
            }),
            ..ObjectiveValues::default()
        }
    }

    pub fn is_empty(&self) -> bool {
        self.last_report.is_none()
    }

    /// Adds a reported value. If the value belongs to an earlier checkpoint, returns the step of
    /// that checkpoint.
    pub fn report(&mut self, step: u64, epoch: Option<f64>, value: f64) -> Option<u64> {
        self.last_report = Some(ObjectiveReport { step, epoch, value });
        self.diverged_at = None;
        let (saved_step, saved_epoch) = self.waiting_checkpoint?;
        let is_same = saved_step == step || (epoch.is_some() && saved_epoch == epoch);
        if is_same {
            self.waiting_checkpoint = None;
        }
        is_same.then_some(saved_step)
    }

    /// The value of a new checkpoint, if already reported. `epoch`: `None` if the program has
    /// reported the step.
    pub fn save(&mut self, step: u64, epoch: Option<f64>) -> Option<f64> {
        let value = self
            .last_report
            .filter(|_| self.diverged_at.is_none())
            .and_then(|report| {
                // A checkpoint without a step gets the last reported step, which may belong to an
                // earlier epoch.
                let epochs = epoch.zip(report.epoch);
                let is_later = epochs.is_some_and(|(saved, reported)| saved >= reported + 1.0);
                (report.step == step && !is_later).then_some(report.value)
            });
        self.waiting_checkpoint = value.is_none().then_some((step, epoch));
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
