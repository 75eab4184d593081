//! Points of metrics, and which of them stay valid when a trial restarts from a checkpoint.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::id::{Attempt, TrialId, WallMs};

/// Prefix of metrics on the test rows. No decision of a search may depend on these metrics.
pub const TEST_PREFIX: &str = "test.";
/// Prefix of metrics about processors, memory and GPUs. These metrics are sampled by time, so their
/// step is the time in seconds since 1970.
pub const SYSTEM_PREFIX: &str = "system.";

/// Number of training rows that were used in an epoch.
pub const ROWS_COUNTED: &str = "rows.counted";
/// 1 if each training row was used exactly once in an epoch, else 0.
pub const ROWS_COMPLETE: &str = "rows.complete";

/// One value of a metric. (trial, key, step) identifies the point, so that repeated points change
/// nothing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Point {
    /// For example `train.loss` or `valid.accuracy`.
    pub key: String,
    pub step: u64,
    /// Completed epochs, including the fraction of the current epoch.
    pub epoch: f64,
    pub value: f64,
    pub time: WallMs,
}

/// A summary of the values of a `system.` metric.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Usage {
    pub mean: f64,
    pub peak: f64,
    pub samples: u64,
}

impl Usage {
    pub fn of(value: f64) -> Usage {
        Usage {
            mean: value,
            peak: value,
            samples: 1,
        }
    }

    /// Merges another summary into this one. Assumes that no sample is negative.
    pub fn add(&mut self, other: Usage) {
        self.samples += other.samples;
        self.mean += (other.mean - self.mean) * other.samples as f64 / self.samples.max(1) as f64;
        self.peak = self.peak.max(other.peak);
    }
}

/// A log line of an executor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    pub time: WallMs,
    pub text: String,
}

/// Metrics and log lines of an attempt. Batches are ordered by `sequence`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReportBatch {
    pub trial: TrialId,
    pub attempt: Attempt,
    /// The step at which this attempt started. Points of earlier attempts after this step are not
    /// valid any more.
    pub from_step: u64,
    /// Counts the batches of an attempt, from 1.
    pub sequence: u64,
    pub points: Vec<Point>,
    pub logs: Vec<LogLine>,
}

/// A smaller skew between the clocks of a worker and the coordinator cannot be distinguished from
/// the transit time of a batch.
const CLOCK_DIFFERENCE_MS_MAX: u64 = 2_000;

impl ReportBatch {
    /// Converts the times of points and log lines to the coordinator's clock.
    ///
    /// - `sent`: what the worker's clock showed when it sent the batch.
    /// - `received`: what the coordinator's clock showed when the batch arrived.
    pub fn correct_times(&mut self, sent: WallMs, received: WallMs) {
        if sent.0.abs_diff(received.0) <= CLOCK_DIFFERENCE_MS_MAX {
            return;
        }
        let points = self.points.iter_mut().map(|point| &mut point.time);
        for time in points.chain(self.logs.iter_mut().map(|line| &mut line.time)) {
            time.0 = received.0.saturating_sub(sent.0.saturating_sub(time.0));
        }
    }
}

/// Longest metric name, in bytes.
pub const METRIC_NAME_BYTES_MAX: usize = 128;
/// Maximum number of points in a report batch.
pub const REPORT_POINTS_MAX: usize = 10_000;
/// Longest log line, in bytes. The rest is cut off.
pub const LOG_LINE_BYTES_MAX: usize = 4_096;

/// Whether a worker records this metric by itself, see [`SYSTEM_PREFIX`].
pub fn is_system(key: &str) -> bool {
    key.starts_with(SYSTEM_PREFIX)
}

/// Whether a metric measures time or memory. Only these may differ between an interrupted and an
/// uninterrupted run.
pub fn measures_time_or_memory(key: &str) -> bool {
    is_system(key)
        || matches!(
            key.rsplit('.').next(),
            Some("samples_per_second" | "seconds" | "memory_bytes")
        )
}

/// Decides which points of a trial still count.
#[derive(Clone, Debug, Default)]
pub struct ValidPoints {
    /// The first step of each attempt.
    pub starts: Vec<(Attempt, u64)>,
    /// The attempts that have lost against an earlier attempt, which came back with its worker.
    pub overruled: BTreeSet<Attempt>,
}

impl ValidPoints {
    /// A point does not count if a later attempt started from an earlier step, and so trains the
    /// point's step again. An overruled attempt has no points that count, and replaces none.
    pub fn includes(&self, attempt: Attempt, step: u64) -> bool {
        let is_overruled = |attempt: Attempt| self.overruled.contains(&attempt.without_member());
        // If several workers run an attempt, the attempt's id also contains the number of the
        // member that has reported the point.
        let order = |attempt: Attempt| (attempt.without_member(), attempt.member());
        let replaces_point = |&(later, from): &(Attempt, u64)| {
            order(later) > order(attempt) && step > from && !is_overruled(later)
        };
        !is_overruled(attempt) && !self.starts.iter().any(replaces_point)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_converted_to_the_clock_of_the_coordinator() {
        let check = |time, sent, expected| {
            let key = "loss".to_owned();
            let text = String::new();
            let time = WallMs(time);
            let sweep = crate::id::SweepId(0);
            let number = 0;
            let point = Point {
                key,
                step: 1,
                epoch: 1.0,
                value: 0.5,
                time,
            };
            let mut batch = ReportBatch {
                trial: TrialId { sweep, number },
                attempt: Attempt(1),
                from_step: 0,
                sequence: 1,
                points: vec![point],
                logs: vec![LogLine { time, text }],
            };
            batch.correct_times(WallMs(sent), WallMs(500_000));
            let found = (batch.points[0].time.0, batch.logs[0].time.0);
            assert_eq!(found, (expected, expected));
        };
        check(899_700, 900_000, 499_700); // the worker's clock is ahead
        check(99_700, 100_000, 499_700); // it is behind
        check(100_000, 499_900, 100_000); // it is right, and the coordinator was away
        check(u64::MAX, 900_000, 500_000); // it was set back before the batch was sent
    }

    #[test]
    fn a_later_attempt_replaces_the_points_after_its_start() {
        let mut valid = ValidPoints {
            starts: vec![(Attempt(1), 0), (Attempt(2), 50), (Attempt(3), 40)],
            overruled: BTreeSet::new(),
        };
        assert!(valid.includes(Attempt(1), 40));
        assert!(!valid.includes(Attempt(1), 41));
        assert!(!valid.includes(Attempt(2), 45));
        assert!(valid.includes(Attempt(3), 45));
        let member = Attempt(1).of_member(1);
        assert!(valid.includes(member, 40));
        assert!(!valid.includes(member, 41));

        valid.overruled.insert(Attempt(3));
        assert!(valid.includes(Attempt(1), 50) && valid.includes(Attempt(2), 51));
        assert!(!valid.includes(Attempt(1), 51) && !valid.includes(Attempt(3), 45));
    }
}
