//! Metrics and log lines for the coordinator, in numbered batches. Each batch is kept until the
//! coordinator has stored it.

use std::collections::{BTreeMap, VecDeque};

use bonfire_domain::AttemptId;
use bonfire_domain::model::metric::{LogLine, Point, REPORT_POINTS_MAX, ReportBatch};
use serde::{Deserialize, Serialize};

/// Nothing is added to a batch of this size or more.
const BATCH_BYTES_MAX: u64 = 1 << 20;
/// Memory that a point or line needs in addition to its text.
const ENTRY_BYTES: u64 = 64;

/// The batches that the coordinator has not stored yet. Each attempt has at most one *open* batch,
/// to which entries are added. Only *closed* batches are sent.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Reports {
    attempts: BTreeMap<AttemptId, AttemptBatches>,
    open: BTreeMap<AttemptId, OpenBatch>,
    /// Oldest first.
    closed: VecDeque<ClosedBatch>,
    /// Number of batches that were removed from `closed`.
    removed: u64,
    bytes: u64,
    bytes_max: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct AttemptBatches {
    from_step: u64,
    /// Number of the last batch, or 0.
    last: u64,
    /// Number of the last batch that is stored, or 0.
    stored: u64,
    ended: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct OpenBatch {
    points: Vec<Point>,
    logs: Vec<LogLine>,
    bytes: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ClosedBatch {
    batch: ReportBatch,
    bytes: u64,
    is_stored: bool,
}

impl Reports {
    pub fn new(bytes_max: u64) -> Reports {
        Reports {
            bytes_max,
            ..Reports::default()
        }
    }

    /// Registers an attempt; must be called before its points or log lines are added. `from_step`
    /// is the step from which the attempt continues. A second call changes only `from_step`.
    pub fn begin(&mut self, id: AttemptId, from_step: u64) {
        self.attempts.entry(id).or_default().from_step = from_step;
    }

    /// Adds points. Ignored if the attempt has not begun.
    pub fn add_points(&mut self, id: AttemptId, points: Vec<Point>) {
        for point in points {
            let bytes = ENTRY_BYTES + point.key.len() as u64;
            if let Some(open) = self.open_batch(id, bytes) {
                open.points.push(point);
            }
        }
    }

    pub fn add_log(&mut self, id: AttemptId, line: LogLine) {
        let bytes = ENTRY_BYTES + line.text.len() as u64;
        if let Some(open) = self.open_batch(id, bytes) {
            open.logs.push(line);
        }
    }

    /// The batch to which the next `bytes` bytes of an attempt belong. `None` if the attempt has
    /// not begun.
    fn open_batch(&mut self, id: AttemptId, bytes: u64) -> Option<&mut OpenBatch> {
        let is_full = |open: &OpenBatch| {
            open.bytes >= BATCH_BYTES_MAX
                || open.points.len().max(open.logs.len()) >= REPORT_POINTS_MAX
        };
        if self.open.get(&id).is_some_and(is_full) {
            self.close_batch(id);
        }

        let attempt = self.attempts.get_mut(&id)?;
        let open = self.open.entry(id).or_insert_with(|| {
            attempt.last += 1;
            OpenBatch::default()
        });
        open.bytes += bytes;
        self.bytes += bytes;
        Some(open)
    }

    /// Closes all open batches, so that they can be sent.
    pub fn close_batches(&mut self) {
        while let Some(id) = self.open.keys().next().copied() {
            self.close_batch(id);
        }
    }

    fn close_batch(&mut self, id: AttemptId) {
        let (Some(open), Some(attempt)) = (self.open.remove(&id), self.attempts.get(&id)) else {
            return;
        };
        let batch = ReportBatch {
            trial: id.trial,
            attempt: id.attempt,
            from_step: attempt.from_step,
            sequence: attempt.last,
            points: open.points,
            logs: open.logs,
        };
        self.closed.push_back(ClosedBatch {
            batch,
            bytes: open.bytes,
            is_stored: false,
        });
    }

    /// The first unstored batch at or after `position`, and the position after that batch.
    /// A position counts all batches that were ever closed, including those removed since.
    pub fn next_from(&self, position: u64) -> Option<(u64, ReportBatch)> {
        let skip = usize::try_from(position.saturating_sub(self.removed)).ok()?;
        let (index, closed) = self
            .closed
            .iter()
            .enumerate()
            .skip(skip)
            .find(|(_, closed)| !closed.is_stored)?;
        Some((self.removed + index as u64 + 1, closed.batch.clone()))
    }

    /// Records that the coordinator has stored all batches of an attempt up to `sequence`.
    pub fn acknowledge(&mut self, id: AttemptId, sequence: u64) {
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return;
        };
        attempt.stored = attempt.stored.max(sequence.min(attempt.last));

        // The batches of an attempt are in ascending order, so the search can end early.
        for closed in &mut self.closed {
            let is_same = (closed.batch.trial, closed.batch.attempt) == (id.trial, id.attempt);
            closed.is_stored |= is_same && closed.batch.sequence <= sequence;
            if is_same && closed.batch.sequence >= sequence {
                break;
            }
        }

        while self.closed.front().is_some_and(|closed| closed.is_stored) {
            self.removed += 1;
            let freed = self.closed.pop_front().map_or(0, |closed| closed.bytes);
            self.bytes = self.bytes.saturating_sub(freed);
        }
        self.remove_if_done(id);
    }

    /// Records that the attempt will report nothing more.
    pub fn end(&mut self, id: AttemptId) {
        if let Some(attempt) = self.attempts.get_mut(&id) {
            attempt.ended = true;
        }
        self.remove_if_done(id);
    }

    fn remove_if_done(&mut self, id: AttemptId) {
        let is_done = |attempt: &AttemptBatches| attempt.ended && attempt.stored == attempt.last;
        if self.attempts.get(&id).is_some_and(is_done) {
            self.attempts.remove(&id);
        }
    }

    /// Number of the attempt's last batch; `None` if everything is stored.
    pub fn last_sequence(&self, id: AttemptId) -> Option<u64> {
        let attempt = self.attempts.get(&id)?;
        (attempt.last > attempt.stored).then_some(attempt.last)
    }

    pub fn is_stored(&self, id: AttemptId, sequence: u64) -> bool {
        self.attempts
            .get(&id)
            .is_none_or(|attempt| attempt.stored >= sequence)
    }

    /// Whether no more reports can be added until some are stored.
    pub fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max
    }
}

#[cfg(test)]
mod tests {
    use bonfire_domain::{Attempt, SweepId, TrialId, WallMs};

    use super::*;

    fn id(number: u32) -> AttemptId {
        let sweep = SweepId(0);
        AttemptId {
            trial: TrialId { sweep, number },
            attempt: Attempt(1),
        }
    }

    fn points(count: usize) -> Vec<Point> {
        let point = Point {
            key: "train.loss".into(),
            step: 1,
            epoch: 1.0,
            value: 0.5,
            time: WallMs(1),
        };
        vec![point; count]
    }

    /// Trial and number of each batch that is not stored.
    fn pending(reports: &Reports) -> Vec<(u32, u64)> {
        let mut position = 0;
        let mut found = Vec::new();
        while let Some((next, batch)) = reports.next_from(position) {
            found.push((batch.trial.number, batch.sequence));
            position = next;
        }
        found
    }

    #[test]
    fn batches_are_kept_until_they_are_acknowledged_in_any_order() {
        let mut reports = Reports::new(1 << 20);
        for number in [1, 2] {
            reports.begin(id(number), 0);
        }
        for _ in 0..2 {
            reports.add_points(id(1), points(1));
            reports.add_points(id(2), points(1));
            reports.close_batches();
        }
        assert_eq!(pending(&reports), [(1, 1), (2, 1), (1, 2), (2, 2)]);
        reports.acknowledge(id(2), 2);
        assert_eq!(pending(&reports), [(1, 1), (1, 2)]);
        reports.acknowledge(id(1), 1);
        assert_eq!(pending(&reports), [(1, 2)]);
        assert!(reports.is_stored(id(1), 1));
        assert!(!reports.is_stored(id(1), 2));
        reports.end(id(1));
        reports.acknowledge(id(1), 2);
        assert_eq!(pending(&reports), []);
        assert_eq!(reports.last_sequence(id(1)), None);
        assert_eq!(reports.bytes, 0);
    }

    #[test]
    fn large_batches_are_split_and_memory_is_limited() {
        let mut reports = Reports::new(1 << 20);
        reports.begin(id(1), 0);
        reports.add_points(id(1), points(REPORT_POINTS_MAX + 1));
        reports.close_batches();
        assert_eq!(pending(&reports), [(1, 1), (1, 2)]);
        assert!(!reports.is_full());
        reports.add_points(id(1), points(REPORT_POINTS_MAX));
        assert!(reports.is_full());
    }

    #[test]
    fn reports_of_an_attempt_that_has_not_begun_are_ignored() {
        let mut reports = Reports::new(1 << 20);
        reports.add_points(id(1), points(3));
        reports.close_batches();
        assert_eq!(pending(&reports), []);
    }
}
