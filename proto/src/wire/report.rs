//! Batches of metrics and log lines, and their acknowledgements.

use bonfire_domain::model::metric::{
    LOG_LINE_BYTES_MAX, LogLine, METRIC_NAME_BYTES_MAX, Point, REPORT_POINTS_MAX, ReportBatch,
};
use bonfire_domain::{Attempt, AttemptId, TrialId, WallMs};

use super::{WireError, attempt_id, check_max, text, truncate};
use crate::pb;

/// Maximum size of an encoded batch.
pub const REPORT_BYTES_MAX: usize = 4 << 20;
/// Maximum number of log lines in a batch.
const REPORT_LINES_MAX: usize = 10_000;

/// Acknowledges that all batches of an attempt up to a sequence number are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    pub trial: TrialId,
    pub attempt: Attempt,
    pub sequence: u64,
}

impl From<ReportBatch> for pb::ReportBatch {
    fn from(batch: ReportBatch) -> pb::ReportBatch {
        let points = batch.points.into_iter().map(|point| pb::Point {
            key: point.key,
            step: point.step,
            epoch: point.epoch,
            value: point.value,
            time_ms: point.time.0,
        });
        let logs = batch.logs.into_iter().map(|line| pb::LogLine {
            time_ms: line.time.0,
            // The line may have grown too long through an added prefix or a replaced character.
            text: truncate(line.text, LOG_LINE_BYTES_MAX),
        });

        let trial = batch.trial;
        let attempt = batch.attempt;
        pb::ReportBatch {
            attempt: Some(AttemptId { trial, attempt }.into()),
            from_step: batch.from_step,
            sequence: batch.sequence,
            points: points.collect(),
            logs: logs.collect(),
            sent_ms: 0,
        }
    }
}

impl TryFrom<pb::ReportBatch> for ReportBatch {
    type Error = WireError;
    fn try_from(m: pb::ReportBatch) -> Result<ReportBatch, WireError> {
        let AttemptId { trial, attempt } = attempt_id("report.attempt", m.attempt)?;
        if m.sequence == 0 {
            return Err(WireError::new("report.sequence", "starts at 1"));
        }
        check_max("report.points", m.points.len(), REPORT_POINTS_MAX)?;
        check_max("report.logs", m.logs.len(), REPORT_LINES_MAX)?;

        let points = m.points.into_iter().map(|point| {
            Ok(Point {
                key: text("report.points.key", point.key, METRIC_NAME_BYTES_MAX)?,
                step: point.step,
                epoch: point.epoch,
                value: point.value,
                time: WallMs(point.time_ms),
            })
        });
        let logs = m.logs.into_iter().map(|line| {
            Ok(LogLine {
                time: WallMs(line.time_ms),
                text: text("report.logs.text", line.text, LOG_LINE_BYTES_MAX)?,
            })
        });

        Ok(ReportBatch {
            trial,
            attempt,
            from_step: m.from_step,
            sequence: m.sequence,
            points: points.collect::<Result<_, WireError>>()?,
            logs: logs.collect::<Result<_, WireError>>()?,
        })
    }
}

impl From<Ack> for pb::ReportAck {
    fn from(ack: Ack) -> pb::ReportAck {
        let trial = ack.trial;
        let attempt = ack.attempt;
        pb::ReportAck {
            attempt: Some(AttemptId { trial, attempt }.into()),
            sequence: ack.sequence,
        }
    }
}

impl TryFrom<pb::ReportAck> for Ack {
    type Error = WireError;
    fn try_from(m: pb::ReportAck) -> Result<Ack, WireError> {
        let AttemptId { trial, attempt } = attempt_id("ack.attempt", m.attempt)?;
        Ok(Ack {
            trial,
            attempt,
            sequence: m.sequence,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use bonfire_domain::SweepId;

    fn batch() -> ReportBatch {
        ReportBatch {
            trial: TrialId {
                sweep: SweepId(1),
                number: 2,
            },
            attempt: Attempt(1),
            from_step: 10,
            sequence: 1,
            points: vec![Point {
                key: "train.loss".into(),
                step: 11,
                epoch: 0.5,
                value: 1.5,
                time: WallMs(3),
            }],
            logs: vec![LogLine {
                time: WallMs(4),
                text: "hello".into(),
            }],
        }
    }

    #[test]
    fn batches_round_trip() {
        assert_eq!(
            ReportBatch::try_from(pb::ReportBatch::from(batch())).unwrap(),
            batch()
        );
    }

    #[test]
    fn log_lines_are_cut() {
        let mut long = batch();
        long.logs[0].text = format!("{}\u{fffd}", "x".repeat(LOG_LINE_BYTES_MAX - 1));
        let received = ReportBatch::try_from(pb::ReportBatch::from(long)).unwrap();
        assert_eq!(received.logs[0].text, "x".repeat(LOG_LINE_BYTES_MAX - 1));
    }

    #[track_caller]
    fn check_rejected(change: impl FnOnce(&mut pb::ReportBatch), field: &str) {
        let mut message = pb::ReportBatch::from(batch());
        change(&mut message);
        assert_eq!(ReportBatch::try_from(message).unwrap_err().field, field);
    }

    // I14: the size of a message is checked before any part of it is stored.
    #[test]
    fn invalid_batches_are_rejected() {
        check_rejected(|m| m.sequence = 0, "report.sequence");
        check_rejected(|m| m.attempt = None, "report.attempt");
        check_rejected(
            |m| m.points = vec![pb::Point::default(); REPORT_POINTS_MAX + 1],
            "report.points",
        );
        check_rejected(
            |m| m.points[0].key = "k".repeat(METRIC_NAME_BYTES_MAX + 1),
            "report.points.key",
        );
        check_rejected(
            |m| m.logs[0].text = "k".repeat(LOG_LINE_BYTES_MAX + 1),
            "report.logs.text",
        );
    }
}
