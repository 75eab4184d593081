//! Which metrics a program has reported, and what to tell the user if the objective is missing.

use std::collections::BTreeMap;

use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};

use super::advice::similar_metric;
use super::metrics::MetricsLine;

/// Maximum number of names in a message, and of names without a number that are remembered.
const NAMES_MAX: usize = 50;

/// The metrics that a program has reported so far. Explains a missing objective to the user.
#[derive(Debug, Default)]
pub struct ReportedMetrics {
    /// The last value of each metric. Metrics that requirements or further objectives use may be
    /// reported before the objective.
    pub last_values: BTreeMap<String, f64>,
    /// The metrics with a value that was left out, each with the reason.
    left_out: BTreeMap<String, &'static str>,
    has_warned: bool,
}

impl ReportedMetrics {
    /// Adds a line, and returns messages for the log.
    pub fn add(&mut self, line: &MetricsLine) -> Vec<String> {
        self.last_values.extend(line.metrics.iter().cloned());
        let mut messages = Vec::new();
        for name in &line.not_finite {
            messages.push(format!("{name} is not a finite number"));
            self.left_out.insert(name.clone(), "always NaN or infinite");
        }
        for name in &line.not_numbers {
            if self.left_out.len() < NAMES_MAX && !self.left_out.contains_key(name) {
                messages.push(format!("{name} is not a number and is left out"));
                self.left_out.insert(name.clone(), "never a number");
            }
        }
        messages
    }

    /// Warns at most once if the objective's name seems wrong. The objective may still be reported,
    /// so the program keeps running.
    pub fn warning(&mut self, objective: &str, epoch: f64) -> Option<String> {
        let is_known =
            self.last_values.contains_key(objective) || self.left_out.contains_key(objective);
        if self.has_warned || is_known || self.last_values.is_empty() {
            return None;
        }
        self.has_warned = epoch >= 2.0 || self.similar(objective).is_some();
        let text = || {
            format!(
                "no value of the objective so far: {}",
                self.describe(objective)
            )
        };
        self.has_warned.then(text)
    }

    /// The failure of a program that has reported no value of the objective. `advice` is used if
    /// the program has reported nothing.
    pub fn end_without(&self, objective: &str, advice: Option<String>) -> AttemptEnd {
        let is_empty = self.last_values.is_empty() && self.left_out.is_empty();
        let text = match advice.filter(|_| is_empty) {
            Some(advice) => format!("{objective}; it reported no metrics: {advice}"),
            None => self.describe(objective),
        };
        if self.left_out.contains_key(objective) {
            // The name is right, and other parameters may give a value.
            failed(
                Failure::Unusable,
                format!("{}: {text}", Failure::NoObjective),
            )
        } else {
            failed(Failure::NoObjective, text)
        }
    }

    fn similar(&self, objective: &str) -> Option<&str> {
        let names: Vec<&str> = self
            .last_values
            .keys()
            .map(String::as_str)
            .take(NAMES_MAX)
            .collect();
        similar_metric(objective, &names)
    }

    fn describe(&self, objective: &str) -> String {
        let left_out = self
            .left_out
            .iter()
            .filter(|(name, _)| !self.last_values.contains_key(*name))
            .map(|(name, what)| format!("{name} ({what})"));
        let mut names: Vec<String> = self
            .last_values
            .keys()
            .cloned()
            .chain(left_out)
            .take(NAMES_MAX + 1)
            .collect();
        if let Some(more) = names.get_mut(NAMES_MAX) {
            "and more".clone_into(more);
        }
        if names.is_empty() {
            return format!(
                "{objective}; it reported no metrics: call bonfire.log, set metrics in the spec to read them from the output, or append JSON lines to the file that BONFIRE_METRICS names; MLflow's client only reports to bonfire if you set no MLFLOW_TRACKING_URI, and Lightning's MLFlowLogger needs the run_id in MLFLOW_RUN_ID"
            );
        }
        let similar = self
            .similar(objective)
            .filter(|_| !self.left_out.contains_key(objective));
        let hint = similar.map(|name| format!("; did you mean {name}?"));
        format!(
            "{objective}; it reported {}{}",
            names.join(", "),
            hint.unwrap_or_default()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reported(metric: &str) -> ReportedMetrics {
        let mut reported = ReportedMetrics::default();
        let line = MetricsLine {
            metrics: vec![(metric.to_owned(), 0.5)],
            not_numbers: vec!["stage".to_owned()],
            ..MetricsLine::default()
        };
        assert_eq!(
            reported.add(&line),
            ["stage is not a number and is left out"]
        );
        assert!(reported.add(&line).is_empty());
        reported
    }

    #[test]
    fn a_missing_objective_gives_one_warning() {
        let mut similar = reported("val_acc");
        let warning = similar.warning("val_accuracy", 0.0).unwrap();
        let end =
            "val_accuracy; it reported val_acc, stage (never a number); did you mean val_acc?";
        assert!(warning.ends_with(end), "{warning}");
        assert_eq!(similar.warning("val_accuracy", 5.0), None);
        assert_eq!(
            similar.end_without("val_accuracy", None),
            failed(Failure::NoObjective, end)
        );
        let mut other = reported("loss");
        assert_eq!(other.warning("loss", 9.0), None);
        assert_eq!(other.warning("val_accuracy", 1.0), None);
        assert!(other.warning("val_accuracy", 2.0).is_some());
    }
}
