//! Aligns the epochs in a program's own lines, as from `bonfire.save`, with the epochs in the
//! output or in event files. No I/O.
//!
//! A script that prints `epoch` from 0 usually passes the same number to `save`, but may also pass
//! `epoch + 1`.

use bonfire_domain::messages::order::FirstEpoch;

use super::metrics::{MetricsLine, ProgramNote};

/// A line of the metrics file, or the reason why the line is invalid.
type LineResult = Result<MetricsLine, String>;

/// Shifts the epochs in a program's own lines, so that checkpoints have the same epochs as printed
/// values and scalars.
pub struct OwnEpochAligner {
    /// Whether the epochs in the output or in event files count from 0. `None` before the first
    /// such epoch.
    from_zero: Option<bool>,
    /// Whether the program's own lines count from 0. `None` before the first such line.
    is_shifted: Option<bool>,
    /// The completed epochs at the start.
    from_epoch: f64,
    /// The completed epochs at the last line from the output or an event file.
    epoch: f64,
    /// Checkpoints of epoch 0 that came while `from_zero` was unknown.
    held: Vec<MetricsLine>,
}

impl OwnEpochAligner {
    pub fn new(first: FirstEpoch, from_epoch: u64) -> OwnEpochAligner {
        OwnEpochAligner {
            from_zero: (first != FirstEpoch::Unknown).then_some(first == FirstEpoch::Zero),
            is_shifted: None,
            from_epoch: from_epoch as f64,
            epoch: from_epoch as f64,
            held: Vec::new(),
        }
    }

    /// Returns the lines with corrected epochs. Own lines have no time.
    pub fn count(&mut self, lines: Vec<LineResult>, has_ended: bool) -> Vec<LineResult> {
        let mut counted = Vec::with_capacity(lines.len());
        for line in lines {
            let Ok(line) = line else {
                counted.push(line);
                continue;
            };
            let is_first_save = line.checkpoint.is_some() && line.epoch == Some(0.0);
            if let Some(ProgramNote::FromZero(from_zero)) = line.note {
                self.from_zero = Some(from_zero);
            } else if is_first_save && self.from_zero.is_none() {
                self.held.push(line);
                continue;
            }
            // A program may never show how it counts.
            if self.from_zero.is_some() || (line.epoch.is_some() && !line.is_beside) {
                self.release(&mut counted);
            }
            counted.push(Ok(self.shift(line)));
        }
        if has_ended {
            self.release(&mut counted);
        }
        counted
    }

    fn release(&mut self, counted: &mut Vec<LineResult>) {
        for line in std::mem::take(&mut self.held) {
            counted.push(Ok(self.shift(line)));
        }
    }

    fn shift(&mut self, mut line: MetricsLine) -> MetricsLine {
        let Some(epoch) = line.epoch else {
            return line;
        };
        if line.time.is_some() {
            self.epoch = epoch;
            return line;
        }
        // Metrics with a step may be from MLflow's client, whose epochs are counted already.
        if self.from_zero == Some(true) && (line.checkpoint.is_some() || line.step.is_none()) {
            // Counted from 0, this number would belong to the second epoch of this start, which the
            // program has not reported.
            let is_completed = epoch == self.from_epoch + 1.0 && self.epoch <= epoch;
            if *self.is_shifted.get_or_insert(!is_completed) {
                line.epoch = Some(epoch + 1.0);
            }
        }
        line
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn checkpoints_have_the_epochs_of_the_printed_values() {
        use FirstEpoch::{Unknown, Zero};
        // `p` is a printed epoch, counted from 1, and `s` a save. `zero` and `one` say how the
        // program prints.
        for (first, from, script, expected) in [
            (Unknown, 0, "zero p1 s0 p2 s1", [1.0, 2.0]),
            (Unknown, 0, "s0 zero p1 s1 p2", [1.0, 2.0]),
            (Unknown, 0, "zero p1 s1 p2 s2", [1.0, 2.0]),
            (Unknown, 0, "zero p1 p2 s1 p3 p4 s3", [2.0, 4.0]),
            (Unknown, 0, "s0 one p1 s1", [0.0, 1.0]),
            (Unknown, 0, "s0 s1", [0.0, 1.0]),
            (Zero, 3, "s3 p4 s4 p5", [4.0, 5.0]),
            (Zero, 3, "p4 s4 p5 s5", [4.0, 5.0]),
        ] {
            let line = |word: &str| {
                Ok(match word {
                    "zero" | "one" => ProgramNote::FromZero(word == "zero").into(),
                    _ => MetricsLine {
                        epoch: word[1..].parse().ok(),
                        time: word.starts_with('p').then_some(Duration::ZERO),
                        checkpoint: word.starts_with('s').then(String::new),
                        ..MetricsLine::default()
                    },
                })
            };
            let lines: Vec<LineResult> = script.split(' ').map(line).collect();
            let lines = OwnEpochAligner::new(first, from).count(lines, true);
            let saves = lines.iter().flatten().filter(|l| l.checkpoint.is_some());
            let epochs: Vec<f64> = saves.filter_map(|line| line.epoch).collect();
            assert_eq!(epochs, expected, "{script}");
        }
    }
}
