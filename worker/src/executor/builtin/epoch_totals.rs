//! Training metrics over the current epoch. Only the steps whose metrics are reported contribute.
//! Checkpoints contain these totals, so that a resumed trial reports the same values.
//!
//! The loss is a mean. Other metrics are computed from counts, because the mean of a score over
//! batches is not the score of the epoch.
//!
//! Each row also has a mark, a number that is derived from the row's index. The sum of the marks is
//! a checksum of which rows the epoch has used.

use std::collections::BTreeMap;

// The names under which the totals are stored in a checkpoint's manifest. The first three are
// prefixes.
const SUM: &str = "epoch_sum.";
const WEIGHT: &str = "epoch_weight.";
const TALLY: &str = "epoch_tally.";
const ROWS: &str = "epoch_rows";
const MARKS: &str = "epoch_marks";

/// Sums and counts over the steps of this epoch.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct EpochTotals {
    /// By the name of the metric.
    sums: BTreeMap<String, WeightedSum>,
    /// The counts from which the other metrics are computed.
    tally: Vec<f64>,
    /// `None` if the rows were not counted from the start of the epoch.
    row_count: Option<RowCount>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct WeightedSum {
    /// The sum of the values, each multiplied by its number of rows.
    sum: f64,
    /// The number of rows.
    weight: f64,
}

/// A number of rows, with a checksum that shows whether each row was used once.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct RowCount {
    pub rows: u64,
    /// The sum of the rows' marks ([`bonfire_domain::batch::mark`]).
    pub marks: u64,
}

impl Default for EpochTotals {
    fn default() -> EpochTotals {
        EpochTotals {
            sums: BTreeMap::new(),
            tally: Vec::new(),
            row_count: Some(RowCount::default()),
        }
    }
}

impl EpochTotals {
    pub(super) fn add(&mut self, key: &str, value: f64, samples: u64) {
        let total = self.sums.entry(key.to_owned()).or_default();
        total.sum += value * samples as f64;
        total.weight += samples as f64;
    }

    /// Adds the rows of a step.
    pub(super) fn add_rows(&mut self, rows: u64, marks: u64) {
        if let Some(count) = &mut self.row_count {
            count.rows += rows;
            count.marks += marks;
        }
    }

    /// The rows of this epoch so far.
    pub(super) fn row_count(&self) -> Option<RowCount> {
        self.row_count
    }

    /// Adds the counts of a step.
    pub(super) fn add_tally(&mut self, tally: &[f64]) {
        self.tally.resize(tally.len().max(self.tally.len()), 0.0);
        for (sum, count) in self.tally.iter_mut().zip(tally) {
            *sum += count;
        }
    }

    pub(super) fn tally(&self) -> &[f64] {
        &self.tally
    }

    pub(super) fn mean(&self, key: &str) -> Option<f64> {
        self.sums
            .get(key)
            .filter(|total| total.weight > 0.0)
            .map(|total| total.sum / total.weight)
    }

    /// The sums and counts as metrics for the manifest of a checkpoint.
    pub(super) fn to_manifest(&self) -> Vec<(String, f64)> {
        let mut metrics = Vec::new();
        for (key, total) in &self.sums {
            metrics.push((format!("{SUM}{key}"), total.sum));
            metrics.push((format!("{WEIGHT}{key}"), total.weight));
        }
        for (index, count) in self.tally.iter().enumerate() {
            metrics.push((format!("{TALLY}{index}"), *count));
        }
        if let Some(count) = self.row_count {
            metrics.push((ROWS.to_owned(), count.rows as f64));
            metrics.push((MARKS.to_owned(), count.marks as f64));
        }
        metrics
    }

    /// Reads the result of [`EpochTotals::to_manifest`], and ignores other metrics.
    pub(super) fn from_manifest(metrics: &[(String, f64)]) -> EpochTotals {
        let integer = |name: &str| {
            metrics
                .iter()
                .find(|(key, _)| key == name)
                .map(|(_, value)| *value as u64)
        };
        let mut totals = EpochTotals {
            row_count: integer(ROWS)
                .zip(integer(MARKS))
                .map(|(rows, marks)| RowCount { rows, marks }),
            ..EpochTotals::default()
        };

        for (key, value) in metrics {
            if let Some(key) = key.strip_prefix(SUM) {
                totals.sums.entry(key.to_owned()).or_default().sum = *value;
            } else if let Some(key) = key.strip_prefix(WEIGHT) {
                totals.sums.entry(key.to_owned()).or_default().weight = *value;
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
