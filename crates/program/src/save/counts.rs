//! Gives each checkpoint the count of the training behind its weights, and reports the count.

use std::time::Duration;

use bonfire_domain::Attempt;
use bonfire_domain::model::training_count::TrainingCount;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::protocol::frames::ExecutorMessage;

use super::saver::CheckpointSaver;
use super::watched::time_of;
use crate::report::counter::TrainingCounter;
use crate::report::hook::PythonHook;
use crate::report::metrics::MetricsLine;

/// `None` if the training cannot be counted, because an older worker has written the checkpoint.
pub(super) fn new_counter(trial: &Trial<'_>) -> Option<TrainingCounter> {
    let Some(from) = &trial.begin.order.from else {
        return Some(TrainingCounter::default());
    };
    // What was trained before a checkpoint was imported is not the trial's training.
    let count = if from.attempt == Attempt::NONE {
        TrainingCount::default()
    } else {
        trial.begin.resume.as_ref()?.manifest.trained?
    };
    Some(TrainingCounter::after(from, count))
}

impl CheckpointSaver<'_> {
    /// Must be called for each line with a finite value, as the program has written the line.
    pub fn count_evaluation(&mut self, line: &MetricsLine, value: f64) {
        let time = time_of(line, &self.metrics_path, self.hook());
        if let Some(counter) = &mut self.counter {
            counter.add(line, value, time);
        }
    }

    /// Must be called for each checkpoint, before its count is reported.
    pub(super) fn count_checkpoint(&mut self, epoch: u64) {
        if let Some(counter) = &mut self.counter {
            counter.add_checkpoint(epoch);
        }
    }

    /// Reports and returns the count of the program's current weights.
    pub fn report_current_count(&self) -> Option<TrainingCount> {
        let steps = self.hook().map_or(0, PythonHook::steps);
        self.report_count(Duration::MAX, steps)
    }

    /// Reports and returns the count of the weights that the program had at `time`, after
    /// `own_steps` steps of this attempt.
    pub(super) fn report_count(&self, time: Duration, own_steps: u64) -> Option<TrainingCount> {
        if !self.trial.is_reporter() || !self.is_known_to_save() {
            return None;
        }
        let count = self.counter.as_ref()?.at(time, own_steps);
        let message = ExecutorMessage::Counted(Box::new(count));
        self.trial.outbox.send(&message);
        Some(count.total)
    }
}
