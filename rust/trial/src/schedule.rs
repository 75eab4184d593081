//! Decides when a checkpoint is due. No I/O.

use serde::Deserialize;

use crate::Position;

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
}
