//! Decides when a checkpoint is due. No I/O.

use std::time::Duration;

use serde::Deserialize;

use crate::Position;

/// In a loop without epochs, this period replaces the default of one epoch.
const PERIOD_WITHOUT_EPOCHS: Duration = Duration::from_secs(5 * 60);

/// When checkpoints are due. The worker derives the schedule from `checkpoint.every` and the
/// search.
#[derive(Debug, Deserialize)]
pub(crate) struct CheckpointSchedule {
    epochs: Option<u64>,
    steps: Option<u64>,
    /// The epoch after which the trial pauses.
    rung: Option<f64>,
    objective: Option<String>,
    maximize: bool,
    /// The best value since the start of this process, and its step.
    #[serde(skip)]
    best: Option<(f64, u64)>,
    /// The step of the objective's last value. If the objective is unknown, any metric counts.
    #[serde(skip)]
    evaluated_step: Option<u64>,
}

impl Default for CheckpointSchedule {
    fn default() -> CheckpointSchedule {
        CheckpointSchedule {
            epochs: Some(1),
            steps: None,
            rung: None,
            objective: None,
            maximize: false,
            best: None,
            evaluated_step: None,
        }
    }
}

impl CheckpointSchedule {
    pub fn add_value(&mut self, at: Position, name: &str, value: f64) {
        let loss = if self.maximize { -value } else { value };
        let is_best = loss.is_finite() && self.best.is_none_or(|(best, _)| loss <= best);
        if is_best && self.objective.as_deref() == Some(name) {
            self.best = Some((loss, at.step));
        }
        if self.objective.as_ref().is_none_or(|known| known == name) {
            self.evaluated_step = Some(at.step);
        }
    }

    pub fn is_due(&self, at: Position) -> bool {
        let completes = |count: u64, period: Option<u64>| {
            period.is_some_and(|period| count.is_multiple_of(period))
        };
        let ends_epoch = at.epoch.fract() == 0.0;
        completes(at.step, self.steps)
            || (ends_epoch && completes(at.epoch as u64, self.epochs))
            || (ends_epoch && self.rung.is_some_and(|rung| at.epoch >= rung))
            || self.best.is_some_and(|(_, step)| step == at.step)
    }

    /// For a loop in which each step counts as an epoch. `unsaved_for`: the time since the last
    /// checkpoint.
    pub fn is_due_without_epochs(&self, at: Position, unsaved_for: Duration) -> bool {
        let completes_epochs = match self.epochs {
            Some(1) => unsaved_for >= PERIOD_WITHOUT_EPOCHS,
            period => period.is_some_and(|period| at.step.is_multiple_of(period)),
        };
        let is_at_rung = self.rung.is_some_and(|rung| at.epoch >= rung);
        completes_epochs
            || self
                .steps
                .is_some_and(|period| at.step.is_multiple_of(period))
            || (is_at_rung && self.evaluated_step == Some(at.step))
            || self.best.is_some_and(|(_, step)| step == at.step)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Epochs have two steps. `expected`: the steps with a checkpoint.
    #[track_caller]
    fn check(keys: &str, expected: &[u64]) {
        let mut schedule: CheckpointSchedule =
            serde_json::from_str(&format!("{{{keys}}}")).unwrap();
        let values = [f64::NAN, 5.0, 6.0, 4.0, 4.5];
        let due = (1..=10).filter(|&step| {
            let at = Position {
                epoch: step as f64 / 2.0,
                step,
            };
            if step % 2 == 0 {
                schedule.add_value(at, "loss", values[step as usize / 2 - 1]);
            }
            schedule.is_due(at)
        });
        assert_eq!(due.into_iter().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn the_period_the_best_values_and_the_rung_get_checkpoints() {
        check(r#""maximize": false, "epochs": 2"#, &[4, 8]);
        check(
            r#""maximize": false, "steps": 3, "rung": 5"#,
            &[3, 6, 9, 10],
        );
        check(r#""maximize": false, "objective": "loss""#, &[4, 8]);
        check(r#""maximize": true, "objective": "loss""#, &[4, 6]);
        check(r#""maximize": true, "objective": "other""#, &[]);
    }

    /// A step takes a minute, and each third step has a higher loss.
    #[track_caller]
    fn check_without_epochs(keys: &str, expected: &[u64]) {
        let mut schedule: CheckpointSchedule =
            serde_json::from_str(&format!(r#"{{"maximize": false, {keys}}}"#)).unwrap();
        let mut saved = Vec::new();
        for step in 1..=10 {
            let epoch = step as f64;
            let at = Position { epoch, step };
            if step % 3 == 0 {
                schedule.add_value(at, "loss", epoch);
            }
            let minutes = step - saved.last().unwrap_or(&0);
            if schedule.is_due_without_epochs(at, Duration::from_secs(60 * minutes)) {
                saved.push(step);
            }
        }
        assert_eq!(saved, expected);
    }

    #[test]
    fn a_loop_without_epochs_does_not_save_each_step() {
        check_without_epochs(r#""epochs": 1"#, &[5, 10]);
        check_without_epochs(r#""epochs": 1, "objective": "loss""#, &[3, 8]);
        check_without_epochs(r#""epochs": 4"#, &[4, 8]);
        check_without_epochs(r#""steps": 4, "rung": 7"#, &[4, 8, 9]);
        check_without_epochs(r#""epochs": null"#, &[]);
    }
}
