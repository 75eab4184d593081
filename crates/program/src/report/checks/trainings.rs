//! Notices that a program begins a further training, such as the next fold of a cross-validation.
//! No I/O.

use std::collections::BTreeMap;

use crate::report::metrics::MetricsLine;

const METRICS_MAX: usize = 1_000;

/// Follows the epoch of each metric, or else its step. The metrics of one program may count in
/// different ways.
#[derive(Default)]
pub struct TrainingDetector {
    /// The epoch of the restored checkpoint.
    from_epoch: u64,
    counts: BTreeMap<(String, bool), Count>,
}

struct Count {
    first: f64,
    last: f64,
    has_returned: bool,
    /// A summary may also name the first epoch, but no further epoch follows a summary.
    has_advanced_again: bool,
}

impl TrainingDetector {
    pub fn new(from_epoch: u64) -> TrainingDetector {
        TrainingDetector {
            from_epoch,
            counts: BTreeMap::new(),
        }
    }

    /// Returns whether the line is back at the position with which the program began.
    pub fn add(&mut self, line: &MetricsLine) -> bool {
        let epoch = line.epoch.filter(|_| !line.is_epoch_counted);
        let Some(at) = epoch.or(line.step.map(|step| step as f64)) else {
            return false;
        };

        // A restart may come between two trainings.
        let mut is_new = self.counts.is_empty()
            && self.from_epoch > 1
            && epoch.is_some_and(|epoch| epoch <= 1.0);
        let names = line
            .metrics
            .iter()
            .map(|(name, _)| name.as_str())
            .chain(line.metrics.is_empty().then_some(""));
        for key in names.map(|name| (name.to_owned(), epoch.is_some())) {
            if let Some(count) = self.counts.get_mut(&key) {
                let returns = at < count.last && at <= count.first.max(1.0);
                count.has_advanced_again |= count.has_returned && at > count.last;
                count.has_returned |= returns;
                count.last = at;
                is_new |= returns;
            } else if self.counts.len() < METRICS_MAX {
                self.counts.insert(
                    key,
                    Count {
                        first: at,
                        last: at,
                        has_returned: false,
                        has_advanced_again: false,
                    },
                );
            }
        }

        is_new
    }

    pub fn has_several(&self) -> bool {
        self.counts.values().any(|count| count.has_advanced_again)
    }

    /// Whether the epochs of a metric have certainly begun again.
    pub fn spans_trainings(&self, metric: &str) -> bool {
        self.counts
            .get(&(metric.to_owned(), true))
            .is_some_and(|count| count.has_advanced_again)
    }
}
