//! Training metrics over the current epoch, from the steps whose results are read. Checkpoints
//! contain these totals, so that a resumed trial reports the same values.
//!
//! The loss is a mean. Other metrics are computed from counts, because the mean of a score over
//! batches is not the score of the epoch.

use std::collections::BTreeMap;

/// Names in a checkpoint's manifest: prefixes of sums, of their weights and of counts, the number
/// of rows, and the sum of their marks.
const SUM: &str = "epoch_sum.";
const WEIGHT: &str = "epoch_weight.";
const TALLY: &str = "epoch_tally.";
const ROWS: &str = "epoch_rows";
const MARKS: &str = "epoch_marks";

/// Sums and counts over the steps of this epoch.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct EpochTotals {
    /// By metric: the sum of values, each multiplied by its number of rows, and the number of rows.
    sums: BTreeMap<String, (f64, f64)>,
    /// The counts from which the other metrics are computed.
    tally: Vec<f64>,
    /// Number of rows, and the sum of their marks ([`bonfire_domain::batch::mark`]), which shows
    /// whether each row was used once. `None` if they were not counted from the start of the epoch.
    rows: Option<(u64, u64)>,
}

impl Default for EpochTotals {
    fn default() -> EpochTotals {
        EpochTotals {
            sums: BTreeMap::new(),
            tally: Vec::new(),
            rows: Some((0, 0)),
        }
    }
}

impl EpochTotals {
    pub(super) fn add(&mut self, key: &str, value: f64, samples: u64) {
        let (sum, weight) = self.sums.entry(key.to_owned()).or_default();
        *sum += value * samples as f64;
        *weight += samples as f64;
    }

    /// Adds the rows of a step.
    pub(super) fn add_rows(&mut self, rows: u64, marks: u64) {
        if let Some((total, marks_sum)) = &mut self.rows {
            *total += rows;
            *marks_sum += marks;
        }
    }

    /// Number of rows so far, and the sum of their marks.
    pub(super) fn rows(&self) -> Option<(u64, u64)> {
        self.rows
    }

    /// Adds the counts of a step.
    pub(super) fn add_tally(&mut self, tally: &[f64]) {
        self.tally.resize(tally.len().max(self.tally.len()), 0.0);
        self.tally
            .iter_mut()
            .zip(tally)
            .for_each(|(sum, count)| *sum += count);
    }

    pub(super) fn tally(&self) -> &[f64] {
        &self.tally
    }

    pub(super) fn mean(&self, key: &str) -> Option<f64> {
        self.sums
            .get(key)
            .filter(|(_, weight)| *weight > 0.0)
            .map(|(sum, weight)| sum / weight)
    }

    /// The sums and counts as metrics for the manifest of a checkpoint.
    pub(super) fn to_manifest(&self) -> Vec<(String, f64)> {
        let pairs = self.sums.iter().flat_map(|(key, (sum, weight))| {
            [
                (format!("{SUM}{key}"), *sum),
                (format!("{WEIGHT}{key}"), *weight),
            ]
        });
        let counts = self
            .tally
            .iter()
            .enumerate()
            .map(|(index, count)| (format!("{TALLY}{index}"), *count));
        let rows = self.rows.into_iter().flat_map(|(rows, marks)| {
            [(ROWS, rows), (MARKS, marks)].map(|(key, n)| (key.to_owned(), n as f64))
        });
        pairs.chain(counts).chain(rows).collect()
    }

    /// Reads the result of [`EpochTotals::to_manifest`], and ignores other metrics.
    pub(super) fn from_manifest(metrics: &[(String, f64)]) -> EpochTotals {
        let value = |name: &str| {
            let found = metrics.iter().find(|(key, _)| key == name);
            found.map(|(_, value)| *value as u64)
        };
        let mut totals = EpochTotals {
            rows: value(ROWS).zip(value(MARKS)),
            ..EpochTotals::default()
        };
        for (key, value) in metrics {
            if let Some(key) = key.strip_prefix(SUM) {
                totals.sums.entry(key.to_owned()).or_default().0 = *value;
            } else if let Some(key) = key.strip_prefix(WEIGHT) {
                totals.sums.entry(key.to_owned()).or_default().1 = *value;
            } else if let Some(index) = key.strip_prefix(TALLY).and_then(|i| i.parse().ok()) {
                let index: usize = index;
                let length = totals.tally.len().max(index + 1);
                totals.tally.resize(length, 0.0);
                totals.tally[index] = *value;
            }
        }
        totals
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn means_are_weighted_and_restored_from_a_checkpoint() {
        let mut totals = EpochTotals::default();
        totals.add("train.loss", 1.0, 30);
        totals.add("train.loss", 4.0, 10);
        totals.add("train.accuracy", 0.5, 40);
        assert_eq!(totals.mean("train.loss"), Some(1.75));
        assert_eq!(totals.mean("valid.loss"), None);
        totals.add_rows(40, 1 << 40);
        totals.add_tally(&[1.0, 0.0]);
        totals.add_tally(&[0.5, 2.0]);
        assert_eq!(totals.tally(), [1.5, 2.0]);
        let mut metrics = vec![("valid.loss".to_owned(), 9.0)];
        metrics.extend(totals.to_manifest());
        assert_eq!(EpochTotals::from_manifest(&metrics), totals);
    }
}
