//! Finds the step and the epoch of metrics that a program logs with MLflow's client, which only
//! knows steps.
//!
//! Lightning and transformers count batches in the step, and log the epoch as another metric.
//! Without such a metric, steps are epochs.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use bonfire_domain::model::checkpoint::Checkpoint;
use serde_json::{Map, Value, json};

/// The metric that contains the epoch.
const EPOCH: &str = "epoch";

/// Numbers steps and epochs from 1. Many programs start at 0, or give no step, which MLflow's
/// client sends as 0 each time.
#[derive(Default)]
pub(super) struct StepNumbers {
    /// The step and the epoch of the checkpoint from which the program continues, or 0.
    from_step: u64,
    from_epoch: u64,
    /// For each metric, how often it was logged with step 0. If a program that counts from 0
    /// resumes from a checkpoint, the count starts at `from_step`.
    zero_steps: BTreeMap<String, u64>,
    /// Whether the program calls its first epoch 0, as Lightning does. `None` before it has logged
    /// an epoch.
    has_epoch_zero: Option<bool>,
    last_epoch: Option<LoggedEpoch>,
}

/// A metric in a call.
struct Metric<'a> {
    key: &'a str,
    value: &'a Value,
    timestamp: &'a Value,
    /// The step as the program has logged it.
    step: u64,
    /// The same step, counted from 1.
    number: u64,
}

#[derive(Clone, Copy)]
struct LoggedEpoch {
    /// Counted from 1.
    epoch: f64,
    /// As in [`Metric`].
    step: u64,
    number: u64,
}

impl StepNumbers {
    /// - `from`: the checkpoint from which the program continues.
    pub fn after(from: Option<&Checkpoint>) -> StepNumbers {
        StepNumbers {
            from_step: from.map_or(0, |from| from.step),
            from_epoch: from.map_or(0, |from| from.epoch),
            ..StepNumbers::default()
        }
    }

    /// The lines for the metrics file, for a call that logs one or several metrics. The metrics may
    /// belong to different steps.
    pub fn metrics_lines(&mut self, call: &Map<String, Value>) -> String {
        let single = [Value::Object(call.clone())];
        let metrics = call
            .get("metrics")
            .and_then(Value::as_array)
            .map_or(&single[..], Vec::as_slice)
            .iter()
            .filter_map(|metric| self.number(metric));
        let (epochs, metrics): (Vec<Metric<'_>>, Vec<_>) =
            metrics.partition(|metric| metric.key == EPOCH);

        // These metrics identify the Trainer of transformers. It logs how many epochs are done, so
        // its epoch 0 is an evaluation before the training, and not the first epoch.
        if metrics
            .iter()
            .any(|metric| metric.key.ends_with("_samples_per_second"))
        {
            self.has_epoch_zero = Some(false);
        }

        let epochs: Vec<(LoggedEpoch, &Value)> = epochs
            .iter()
            .filter_map(|epoch| Some((self.count_epoch(epoch)?, epoch.timestamp)))
            .collect();
        let mut lines = String::new();

        for metric in &metrics {
            let same_step = epochs
                .iter()
                .filter(|(logged, _)| logged.step == metric.step);
            let same_call = same_step.min_by_key(|(logged, time)| {
                (*time != metric.timestamp, logged.number != metric.number)
            });
            let epoch = match same_call {
                Some((logged, _)) => logged.epoch,
                None => self.epoch_from_earlier_calls(metric),
            };
            let line = json!({ "epoch": epoch, "step": metric.number, metric.key: metric.value });
            // Writing to a string cannot fail.
            let _ = writeln!(lines, "{line}");
        }

        self.last_epoch = epochs.last().map(|(logged, _)| *logged).or(self.last_epoch);
        lines
    }

    /// Reads a metric, and counts its step from 1.
    fn number<'a>(&mut self, metric: &'a Value) -> Option<Metric<'a>> {
        let key = metric["key"].as_str()?;
        let step = match &metric["step"] {
            Value::String(text) => text.parse().unwrap_or(0),
            step => step.as_i64().unwrap_or(0),
        };
        let step = u64::try_from(step).unwrap_or(0);

        // After a checkpoint, a program that counts from 0 continues with `from_step`, and a
        // program that counts from 1 continues with the next step.
        let starts_at_zero = step == 0 || step == self.from_step;
        let earlier = if starts_at_zero { self.from_step } else { 0 };
        let zero_count = self.zero_steps.entry(key.to_owned()).or_insert(earlier);
        let number = match step {
            0 => {
                *zero_count += 1;
                *zero_count
            }
            step => step + u64::from(*zero_count > 0),
        };

        Some(Metric {
            key,
            value: &metric["value"],
            timestamp: &metric["timestamp"],
            step,
            number,
        })
    }

    /// Counts a logged epoch from 1. `None` if the value cannot be an epoch.
    fn count_epoch(&mut self, metric: &Metric<'_>) -> Option<LoggedEpoch> {
        let epoch = metric.value.as_f64().filter(|epoch| *epoch >= 0.0)?;
        // A fractional epoch measures the training's progress, so the first epoch ends at 1.
        if epoch.fract() != 0.0 {
            self.has_epoch_zero = Some(false);
        }
        let starts_at_zero = epoch == 0.0 || epoch as u64 == self.from_epoch;
        let has_epoch_zero = *self.has_epoch_zero.get_or_insert(starts_at_zero);
        Some(LoggedEpoch {
            epoch: epoch + f64::from(u8::from(has_epoch_zero)),
            step: metric.step,
            number: metric.number,
        })
    }

    /// The epoch for a metric that is logged without an epoch. Usually this is the last logged
    /// epoch. If the program's steps seem to count epochs, the metric's step is used instead,
    /// because such a program may log the epoch only after its other metrics.
    fn epoch_from_earlier_calls(&self, metric: &Metric<'_>) -> f64 {
        let steps_are_epochs = |last: &LoggedEpoch| {
            // At step 0, counting batches and counting epochs give the same number.
            let is_conclusive = last.step > 0 || metric.number <= last.number + 1;
            metric.step == 0 || (last.epoch as u64 == last.number && is_conclusive)
        };
        let last = self.last_epoch.filter(|last| !steps_are_epochs(last));
        last.map_or(metric.number as f64, |last| last.epoch)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Compares `STEP:EPOCH` of each value of `loss`.
    ///
    /// - `from`: step and epoch of the checkpoint.
    /// - `calls`: divided by `;`. Each has metrics `KEY=VALUE@STEP` or `KEY@STEP`.
    #[track_caller]
    fn check(from: (u64, u64), calls: &str, expected: &str) {
        let mut numbers = StepNumbers {
            from_step: from.0,
            from_epoch: from.1,
            ..StepNumbers::default()
        };
        let metric = |text: &str| {
            let (metric, step) = text.split_once('@').unwrap();
            let (key, value) = metric.split_once('=').unwrap_or((metric, "0.5"));
            json!({ "key": key, "value": value.parse::<f64>().unwrap(), "step": step.parse::<i64>().unwrap() })
        };
        let mut found = Vec::new();
        for call in calls.split(';') {
            let call =
                json!({ "metrics": call.split_whitespace().map(metric).collect::<Vec<_>>() });
            for line in numbers.metrics_lines(call.as_object().unwrap()).lines() {
                let line: Value = serde_json::from_str(line).unwrap();
                if line["loss"] == 0.5 {
                    found.push(format!(
                        "{}:{}",
                        line["step"],
                        line["epoch"].as_f64().unwrap()
                    ));
                }
            }
        }
        assert_eq!(found.join(" "), expected, "{calls}");
    }

    const START: (u64, u64) = (0, 0);

    #[test]
    fn steps_are_numbered_from_one() {
        check(START, "loss@1; loss@2; loss@3", "1:1 2:2 3:3");
        check(START, "loss@0; loss@1; loss@2", "1:1 2:2 3:3");
        check(START, "loss@0; loss@0; loss@0", "1:1 2:2 3:3");
        check(START, "loss@100; loss@200", "100:100 200:200");
    }

    #[test]
    fn steps_are_numbered_alike_after_a_checkpoint() {
        check((3, 3), "loss@4; loss@5", "4:4 5:5");
        check((3, 3), "loss@3; loss@4", "4:4 5:5");
        check((3, 3), "loss@0; loss@0", "4:4 5:5");
    }

    #[test]
    fn epochs_of_transformers_are_used_as_they_are() {
        check(START, "loss@16 epoch=1@16; loss@32 epoch=2@32", "16:1 32:2");
        check(
            START,
            "a@1 epoch=0@1; loss@8 epoch=0.5@8; loss@16 epoch=1@16",
            "8:0.5 16:1",
        );
        // The client joins calls that it sends in the background.
        check(START, "loss@16 epoch=1@16 loss@32 epoch=2@32", "16:1 32:2");
        let on_start = "loss@0 eval_samples_per_second@0 epoch=0@0; loss@16 epoch=1@16";
        check(START, on_start, "1:0 17:1");
        check((32, 2), "loss@48 epoch=3@48", "48:3");
    }

    #[test]
    fn epochs_of_lightning_are_counted_from_one() {
        check(START, "loss@15 epoch=0@15; loss@31 epoch=1@31", "15:1 31:2");
        check(
            START,
            "a@0 epoch=0@0; loss@15 epoch=0@15; loss@31 epoch=1@31",
            "15:1 31:2",
        );
        check((31, 2), "loss@47 epoch=2@47", "47:3");
    }

    #[test]
    fn the_epoch_may_have_a_call_of_its_own() {
        check(
            START,
            "epoch=1@16; loss@16; epoch=2@32; loss@32",
            "16:1 32:2",
        );
        check(
            START,
            "epoch=0@0; loss@15; epoch=1@16; loss@31",
            "15:1 31:2",
        );
        check(
            START,
            "loss@0; epoch=0@0; loss@1; epoch=1@1; loss@2",
            "1:1 2:2 3:3",
        );
        check(
            START,
            "loss@5; epoch=5@5; loss@10; epoch=10@10",
            "5:5 10:10",
        );
        check(START, "loss@0; epoch=1@0; loss@0; epoch=2@0", "1:1 2:2");
    }

    #[test]
    fn a_batch_has_a_line_for_each_metric() {
        let call = json!({ "run_id": "a", "metrics": [
            { "key": "a", "value": 1, "step": "4" }, { "key": "b", "value": "NaN", "step": 4 },
        ] });
        let lines = StepNumbers::default().metrics_lines(call.as_object().unwrap());
        assert_eq!(lines.lines().count(), 2);
        assert!(lines.contains("\"b\":\"NaN\""), "{lines}");
    }
}
