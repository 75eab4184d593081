//! The position of a program in the training, from the lines of the metrics file. Lines need
//! neither a step nor an epoch.

use std::collections::BTreeSet;

use bonfire_domain::model::checkpoint::Checkpoint;

use super::metrics::MetricsLine;

/// Tracks a program's current step and epoch, and infers both for lines without a position.
#[derive(Debug, Default)]
pub struct ReportedPosition {
    /// The last reported step. If the program reports none, steps are counted.
    pub step: u64,
    pub epoch: f64,
    /// Whether the first step of the objective may be 0. Each epoch's step is then the epoch's
    /// number minus 1.
    pub has_step_zero: bool,
    /// Whether any line had a step.
    has_steps: bool,
    /// Step of the last checkpoint.
    pub saved_step: Option<u64>,
    /// Names of the metrics that were reported at `step`.
    reported_names: BTreeSet<String>,
    /// What is added to the steps of a program that restarts the step count in each epoch.
    step_offset: u64,
    /// The step and the epoch of the last value of the objective.
    last_evaluation: Option<(u64, f64)>,
    /// The step of a checkpoint without a value. The value of the next epoch needs a later step,
    /// for that epoch's checkpoint.
    pub reserved_step: Option<u64>,
}

impl ReportedPosition {
    /// The position of a program that continues from a checkpoint.
    pub fn after(checkpoint: &Checkpoint) -> ReportedPosition {
        ReportedPosition {
            step: checkpoint.step,
            epoch: checkpoint.epoch as f64,
            saved_step: Some(checkpoint.step),
            last_evaluation: Some((checkpoint.step, checkpoint.epoch as f64)),
            ..ReportedPosition::default()
        }
    }

    /// Makes the steps of the objective grow, if the program restarts the step count in each epoch.
    /// Must be called before `advance`.
    pub fn continue_steps(&mut self, line: &mut MetricsLine, objective: &str) {
        let Some(step) = &mut line.step else {
            return;
        };
        let has_value = line.metrics.iter().any(|(name, _)| name == objective);
        if let Some((last_step, last_epoch)) = self.last_evaluation.filter(|_| has_value)
            && step.saturating_add(self.step_offset) <= last_step
            && line.epoch.is_some_and(|epoch| epoch >= last_epoch + 1.0)
        {
            self.step_offset = last_step + u64::from(*step == 0);
        }
        let last_epoch = self.last_evaluation.map_or(0.0, |(_, epoch)| epoch);
        if has_value
            && line.epoch.is_some_and(|epoch| epoch >= last_epoch + 1.0)
            && let Some(reserved_step) = self.reserved_step.take()
        {
            self.step_offset = self
                .step_offset
                .max((reserved_step + 1).saturating_sub(*step));
        }
        *step = step.saturating_add(self.step_offset);
        if has_value {
            self.last_evaluation = line.epoch.map(|epoch| (*step, epoch));
        }
    }

    /// Moves to the position of a line. `objective`: the name of that metric, or empty.
    pub fn advance(&mut self, line: &MetricsLine, objective: &str) {
        let earlier_step = self.step;
        let mut names = line.metrics.iter().map(|(name, _)| name);
        let has_value = names.clone().any(|name| name == objective);
        let reports_again = names.any(|name| self.reported_names.contains(name));

        // If several processes save a checkpoint together, there is a line for each.
        let is_checkpoint = line.checkpoint.is_some() && line.shard.is_none();
        let saves_again = is_checkpoint && self.saved_step == Some(self.step);
        match (line.step, line.epoch) {
            (Some(step), epoch) => {
                self.has_steps = true;
                self.step = step;
                self.epoch = epoch.unwrap_or(self.epoch);
            }
            (None, Some(epoch)) => {
                if epoch > self.epoch && self.has_step_zero && line.checkpoint.is_some() {
                    // This checkpoint precedes its value, which has at least the next step. The
                    // next checkpoint may follow its value.
                    let used = self.saved_step.max(self.has_steps.then_some(self.step));
                    self.step = used.map_or(0, |used| used + 1);
                } else if epoch > self.epoch {
                    let next = self.step + u64::from(!self.has_steps || saves_again);
                    self.step = next.max(epoch as u64);
                }
                self.epoch = epoch;
            }
            (None, None) if has_value => {
                self.step += 1;
                self.epoch = self.epoch.floor() + 1.0;
            }
            (None, None) if objective.is_empty() && !line.metrics.is_empty() => self.step += 1,
            // The coordinator keeps only the first checkpoint at each step.
            (None, None) if saves_again => self.step += 1,
            (None, None) => {}
        }

        // The coordinator also keeps only the first value of a metric. After the objective, the
        // step must stay for the checkpoint.
        let may_advance = has_value || !self.reported_names.contains(objective);
        if reports_again && may_advance && line.step.is_none() && self.step == earlier_step {
            self.step += 1;
        }
        if self.step != earlier_step {
            self.reported_names.clear();
        }

        let names = line.metrics.iter().map(|(name, _)| name.clone());
        self.reported_names.extend(names);
        if line.checkpoint.is_some() {
            self.saved_step = Some(self.step);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::metrics::CheckpointShard;
    use super::*;

    /// Checks the steps of some lines, each given by its step, its epoch and its metric. A line
    /// without a metric has a checkpoint.
    #[track_caller]
    fn check(objective: &str, lines: &[(Option<u64>, Option<f64>, &str)], expected: &[u64]) {
        let mut position = ReportedPosition::default();
        let mut found = Vec::new();
        for (step, epoch, metric) in lines {
            let mut line = MetricsLine {
                step: *step,
                epoch: *epoch,
                ..MetricsLine::default()
            };
            match *metric {
                "" => line.checkpoint = Some("model".to_owned()),
                metric => line.metrics.push((metric.to_owned(), 0.5)),
            }
            position.advance(&line, objective);
            found.push(position.step);
        }
        assert_eq!(found, expected);
    }

    #[test]
    fn steps_are_counted_if_there_are_only_epochs() {
        let at = |epoch| (None, Some(epoch), "loss");
        check("loss", &[at(1.0), at(1.0), at(2.0), at(9.0)], &[1, 2, 3, 9]);
        check("loss", &[at(0.0), at(1.0)], &[0, 1]);
        check(
            "loss",
            &[at(0.25), at(0.5), at(1.0), at(2.0)],
            &[1, 2, 3, 4],
        );
        let with_step = (Some(300), Some(0.5), "loss");
        check("loss", &[with_step, at(1.0), at(2.0)], &[300, 301, 302]);
        let other = (None, Some(1.0), "other");
        check("loss", &[other, other, at(1.0), other], &[1, 2, 2, 2]);
    }

    #[test]
    fn values_and_checkpoints_without_a_position_have_different_steps() {
        let loss = (None, None, "loss");
        let other = (None, None, "other");
        let saved = (None, None, "");
        check("loss", &[other, loss, saved, loss, saved], &[0, 1, 1, 2, 2]);
        check("loss", &[saved, saved, saved], &[0, 1, 2]);
        check("", &[loss, loss, saved, other], &[1, 2, 2, 3]);
    }

    #[test]
    fn steps_that_begin_anew_in_each_epoch_are_continued() {
        let mut position = ReportedPosition::default();
        let lines = [
            (1.0, 50),
            (1.0, 99),
            (2.0, 50),
            (2.0, 99),
            (3.0, 99),
            (3.0, 99),
        ];
        let steps = lines.map(|(epoch, step)| {
            let mut line = MetricsLine {
                epoch: Some(epoch),
                step: Some(step),
                metrics: vec![("loss".to_owned(), 0.5)],
                ..MetricsLine::default()
            };
            position.continue_steps(&mut line, "loss");
            line.step.unwrap()
        });
        assert_eq!(steps, [50, 99, 149, 198, 297, 297]);
    }

    #[test]
    fn a_checkpoint_without_a_value_does_not_take_the_step_of_the_next_one() {
        let mut position = ReportedPosition {
            reserved_step: Some(1),
            ..ReportedPosition::default()
        };
        let steps = [0, 1, 2].map(|step| {
            let mut line = MetricsLine {
                epoch: Some(step as f64 + 1.0),
                step: Some(step),
                metrics: vec![("loss".to_owned(), 0.5)],
                ..MetricsLine::default()
            };
            position.continue_steps(&mut line, "loss");
            line.step.unwrap()
        });
        assert_eq!(steps, [2, 3, 4]);
    }

    #[test]
    fn checkpoints_before_and_after_their_values_have_different_steps() {
        let value = |step, epoch| (Some(step), Some(epoch), "loss");
        let saved = |epoch| (None, Some(epoch), "");
        let lines = [value(50, 1.0), saved(1.0), saved(2.0), value(100, 2.0)];
        check("loss", &lines, &[50, 50, 51, 100]);
    }

    #[test]
    fn parts_of_a_checkpoint_have_the_same_step() {
        let mut position = ReportedPosition::default();
        let value = MetricsLine {
            metrics: vec![("loss".to_owned(), 0.5)],
            ..MetricsLine::default()
        };
        let part = |checkpoint_number| MetricsLine {
            checkpoint: Some("model".to_owned()),
            shard: Some(CheckpointShard {
                checkpoint_number,
                processes: 2,
            }),
            ..MetricsLine::default()
        };
        let lines = [&value, &part(1), &part(1), &value, &part(2), &part(2)];
        let steps = lines.map(|line| {
            position.advance(line, "loss");
            position.step
        });
        assert_eq!(steps, [1, 1, 1, 2, 2, 2]);
    }
}
