//! Notices that a program trains from the beginning although a checkpoint was restored. No I/O.
//!
//! One early epoch proves nothing: a program may evaluate once before training, or repeat the epoch
//! of the checkpoint. Neither do early epochs that come all at once, since a program may report a
//! loaded history.

use crate::report::metrics::MetricsLine;

/// Detects that a resumed program ignores the restored checkpoint and trains from the beginning.
pub struct RestartDetector {
    /// The position of the checkpoint.
    epoch: u64,
    step: u64,
    /// The unit and position of the first result that lies at most halfway to the checkpoint.
    early_result: Option<(&'static str, f64)>,
    /// Whether time has passed since then, or the program has saved.
    has_worked: bool,
}

impl RestartDetector {
    pub fn new(epoch: u64, step: u64) -> RestartDetector {
        RestartDetector {
            epoch,
            step,
            early_result: None,
            has_worked: false,
        }
    }

    /// Notes that time passes before the next line.
    pub fn pause(&mut self) {
        self.has_worked = self.early_result.is_some();
    }

    /// Returns a warning if the line shows that the training has restarted.
    ///
    /// `is_result`: whether the line has the objective, or any metric if the spec has no objective.
    pub fn add(&mut self, line: &MetricsLine, is_result: bool) -> Option<String> {
        if line.checkpoint.is_some() {
            self.pause();
        }
        let (unit, at, from) = match line.epoch.filter(|_| !line.is_epoch_counted) {
            _ if !is_result => return None,
            Some(epoch) => ("epoch", epoch, self.epoch as f64),
            None => ("step", line.step? as f64, self.step as f64),
        };
        // Epoch 0 is before the training. Step 0 may be the first epoch.
        if self.early_result.is_none() && at * 2.0 <= from && (at > 0.0 || line.is_epoch_counted) {
            self.early_result = Some((unit, at));
        }
        let (first_unit, first) = self.early_result?;
        (self.has_worked && unit == first_unit && first < at && at <= from).then(|| format!(
            "the checkpoint of {unit} {from} was restored, but the program has begun anew with {unit} {first}: let it load the checkpoint, for example with [--resume, \"{{resume}}\"] in command, and continue its {unit}s from there"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_program_that_trains_passed_epochs_begins_anew() {
        // Numbers are epochs, `@` is before a step, and `;` is a pause. The checkpoint has epoch 4
        // and step 400.
        for (script, expected) in [
            ("1 ; 2", true),
            ("2 ; 4", true),
            ("@100 ; @200", true),
            ("5 ; 6", false),
            ("4 ; 5", false),
            ("3 ; 4 ; 5", false),
            ("0 ; 4 ; 5", false),
            ("1 ; 5 ; 6", false),
            ("1 2 3 4 ; 5", false),
            ("@0 ; @400 ; @500", false),
        ] {
            let mut detector = RestartDetector::new(4, 400);
            let mut found = false;
            for word in script.split(' ') {
                let line = MetricsLine {
                    epoch: word.parse().ok(),
                    step: word.strip_prefix('@').and_then(|step| step.parse().ok()),
                    ..MetricsLine::default()
                };
                match word {
                    ";" => detector.pause(),
                    _ => found |= detector.add(&line, true).is_some(),
                }
            }
            assert_eq!(found, expected, "{script}");
        }
    }
}
