//! The metrics of a hand-written loop, and means over its workers.

use bonfire_trial::Result;

use super::RunningLoop;
use crate::stage::LengthUnit;

const TRAIN_METRIC: &str = "train-metric";

impl<O> RunningLoop<'_, O> {
    pub fn mean(&mut self, value: f64) -> Result<f64> {
        self.has_means = true;
        if self.is_in_step {
            return match &mut self.step {
                Some(step) => step.mean(value, &mut self.stage.group),
                None => Ok(value),
            };
        }

        let values = self.stage.group.gather(&[value])?.concat();
        // Rounding must not make a value that all workers share depend on the number of workers.
        if values.iter().all(|other| *other == value) {
            return Ok(value);
        }
        if self.has_restored_sums {
            let text = "after a restart within an epoch, all workers have the first worker's sums, so a mean of these sums lacks the earlier rows of the other workers: call OwnLoop::mean in each step, and add up its results";
            self.stage.trial.warn(TRAIN_METRIC, text)?;
        }
        Ok(values.iter().sum::<f64>() / values.len() as f64)
    }

    /// Removes the metrics that a restart has made wrong, and warns of those that lack the rows of
    /// other workers.
    pub fn check_metrics(&self, metrics: &mut Vec<(&str, f64)>) -> Result<()> {
        self.has_logged.set(true);
        let state = &self.stage.state;
        if state.lacks_train_metrics && state.awaits_validation() {
            metrics.retain(|(name, _)| !name.starts_with("train."));
        }

        let trial = self.stage.trial;
        if trial.workers() > 1
            && self.has_sums
            && !self.has_means
            && metrics.iter().any(|(name, _)| name.starts_with("train."))
        {
            let text = "a sum in the loop has only the rows of the first worker, and so has train.*: call OwnLoop::mean in each step, and add up its results";
            trial.warn(TRAIN_METRIC, text)?;
        }
        Ok(())
    }

    /// Whether the program has evaluated weights that have no checkpoint yet, as before the `break`
    /// of an early stopping.
    pub fn has_unsaved_evaluation(&self) -> bool {
        match self.stage.unit {
            LengthUnit::Epochs => self.stage.state.awaits_validation(),
            LengthUnit::Steps => self.has_logged.get(),
        }
    }
}
