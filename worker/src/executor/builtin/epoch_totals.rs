//! Training metrics over the current epoch. Every step contributes, whether it is logged or not.
//! Checkpoints contain these totals, so that a resumed trial reports the same values.
//!
//! The loss is a mean. Other metrics are computed from counts, because the mean of a score over
//! batches is not the score of the epoch.
//!
//! Each row also has a mark, a number that is derived from the row's index. The sum of the marks is
//! a checksum of which rows the epoch has used.

use bonfire_engine::StepReport;

// The names under which the totals are stored in a checkpoint's manifest.
const LOSS_SUM: &str = "epoch_sum.train.loss";
const LOSS_WEIGHT: &str = "epoch_weight.train.loss";
const MEASURED_ROWS: &str = "epoch_measured_rows";
/// A prefix, which the index of a count follows.
const TALLY: &str = "epoch_tally.";
/// Takes the place of [`TALLY`] for a count that JSON cannot store, such as a custom metric's NaN.
const TALLY_NOT_FINITE: &str = "epoch_tally_not_finite.";
const ROWS: &str = "epoch_rows";
const MARKS: &str = "epoch_marks";

/// Sums and counts over the steps of this epoch.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct EpochTotals {
    /// The sum of the steps' losses, each multiplied by its weight.
    loss_sum: f64,
    loss_weight: f64,
    /// The number of rows in the loss and the tally. Earlier releases measure only logged steps.
    measured_rows: u64,
    /// The counts from which the other metrics are computed.
    tally: Vec<f64>,
    /// `None` if the rows were not counted from the start of the epoch.
    row_count: Option<RowCount>,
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
            loss_sum: 0.0,
            loss_weight: 0.0,
            measured_rows: 0,
            tally: Vec::new(),
            row_count: Some(RowCount::default()),
        }
    }
}

impl EpochTotals {
    /// Adds the loss and the counts of a report, if it has them.
    pub(super) fn add_metrics(&mut self, report: &StepReport) {
        let Some(loss) = report.loss else {
            return;
        };
        self.loss_sum += loss * report.loss_weight;
        self.loss_weight += report.loss_weight;
        self.measured_rows += report.samples;

        let length = report.tally.len().max(self.tally.len());
        self.tally.resize(length, 0.0);
        for (sum, count) in self.tally.iter_mut().zip(&report.tally) {
            *sum += count;
        }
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

    pub(super) fn measured_rows(&self) -> u64 {
        self.measured_rows
    }

    pub(super) fn tally(&self) -> &[f64] {
        &self.tally
    }

    /// The mean loss. `None` before the first step.
    pub(super) fn loss(&self) -> Option<f64> {
        (self.loss_weight > 0.0).then(|| self.loss_sum / self.loss_weight)
    }

    /// The sums and counts as metrics for the manifest of a checkpoint.
    pub(super) fn to_manifest(&self) -> Vec<(String, f64)> {
        let mut metrics = Vec::new();
        if self.loss_weight > 0.0 {
            metrics.push((LOSS_SUM.to_owned(), self.loss_sum));
            metrics.push((LOSS_WEIGHT.to_owned(), self.loss_weight));
            metrics.push((MEASURED_ROWS.to_owned(), self.measured_rows as f64));
        }
        for (index, count) in self.tally.iter().enumerate() {
            metrics.push(if count.is_finite() {
                (format!("{TALLY}{index}"), *count)
            } else {
                (format!("{TALLY_NOT_FINITE}{index}"), 0.0)
            });
        }
        if let Some(count) = self.row_count {
            metrics.push((ROWS.to_owned(), count.rows as f64));
            metrics.push((MARKS.to_owned(), count.marks as f64));
        }
        metrics
    }

    /// Reads the result of [`EpochTotals::to_manifest`], and ignores other metrics.
    pub(super) fn from_manifest(metrics: &[(String, f64)]) -> EpochTotals {
        let number = |name: &str| {
            metrics
                .iter()
                .find(|(key, _)| key == name)
                .map(|(_, value)| *value)
        };
        let integer = |name: &str| number(name).map(|value| value as u64);
        let mut totals = EpochTotals {
            loss_sum: number(LOSS_SUM).unwrap_or(0.0),
            loss_weight: number(LOSS_WEIGHT).unwrap_or(0.0),
            // Earlier releases weight the loss by its rows, and store no other number of them.
            measured_rows: integer(MEASURED_ROWS).or(integer(LOSS_WEIGHT)).unwrap_or(0),
            tally: Vec::new(),
            row_count: integer(ROWS)
                .zip(integer(MARKS))
                .map(|(rows, marks)| RowCount { rows, marks }),
        };

        for (key, value) in metrics {
            let index_after = |prefix| key.strip_prefix(prefix)?.parse::<usize>().ok();
            let (index, count) = match (index_after(TALLY), index_after(TALLY_NOT_FINITE)) {
                (Some(index), _) => (index, *value),
                (None, Some(index)) => (index, f64::NAN),
                (None, None) => continue,
            };
            let length = totals.tally.len().max(index + 1);
            totals.tally.resize(length, 0.0);
            totals.tally[index] = count;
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
        totals.add_metrics(&StepReport::default());
        assert_eq!(totals.loss(), None);
        for (loss, loss_weight, tally) in [(1.0, 30.0, [1.0, 0.0]), (4.0, 10.0, [0.5, 2.0])] {
            totals.add_metrics(&StepReport {
                loss: Some(loss),
                loss_weight,
                samples: 8,
                tally: tally.to_vec(),
                ..StepReport::default()
            });
        }
        totals.add_rows(16, 1 << 40);
        assert_eq!((totals.loss(), totals.measured_rows()), (Some(1.75), 16));
        assert_eq!(totals.tally(), [1.5, 2.0]);
        let mut metrics = vec![("valid.loss".to_owned(), 9.0)];
        metrics.extend(totals.to_manifest());
        assert_eq!(EpochTotals::from_manifest(&metrics), totals);
    }

    #[test]
    fn a_count_that_is_not_finite_does_not_damage_the_manifest() {
        let totals = EpochTotals {
            tally: vec![1.0, f64::NAN],
            ..EpochTotals::default()
        };
        let metrics = totals.to_manifest();
        assert!(metrics.iter().all(|(_, value)| value.is_finite()));
        let restored = EpochTotals::from_manifest(&metrics);
        assert!(matches!(restored.tally(), [1.0, last] if last.is_nan()));
    }

    #[test]
    fn a_checkpoint_of_an_earlier_release_has_only_the_rows_of_logged_steps() {
        let metrics = [
            ("epoch_sum.train.loss", 12.0),
            ("epoch_weight.train.loss", 8.0),
            ("epoch_rows", 80.0),
            ("epoch_marks", 5.0),
        ];
        let totals = EpochTotals::from_manifest(&metrics.map(|(key, x)| (key.to_owned(), x)));
        assert_eq!((totals.loss(), totals.measured_rows()), (Some(1.5), 8));
    }
}
