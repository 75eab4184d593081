//! The reports of a trial. Reads its log lines from them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bonfire_domain::metric::LogLine;
use bonfire_domain::{Attempt, TrialId};
use bonfire_store::segment::Watermark;
use bonfire_store::{SegmentReader, StoreError, TrialReports};

/// The reports of a trial: the newest ones in memory, and segments with older ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Series {
    /// `None` if there are no reports.
    pub(crate) trial: Option<TrialId>,
    /// The first step of each attempt, in ascending order of attempts.
    pub(crate) starts: Vec<Watermark>,
    pub(crate) segments: Vec<SegmentReader>,
    /// Reports in memory, which are not in a segment yet.
    pub(crate) unsealed: Vec<Arc<TrialReports>>,
}

/// A log line and the attempt that wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogEntry {
    pub(crate) attempt: Attempt,
    pub(crate) line: LogLine,
}

impl Series {
    /// The log lines of all attempts, in order. Blocks on the disk.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] with the file name.
    pub(crate) fn logs(self) -> Result<Vec<LogEntry>, StoreError> {
        let mut by_attempt: BTreeMap<Attempt, Vec<LogLine>> = BTreeMap::new();
        let mut add = |reports: &TrialReports| {
            for (attempt, reports) in reports {
                let lines = by_attempt.entry(*attempt).or_default();
                lines.extend_from_slice(&reports.logs);
            }
        };
        if let Some(trial) = self.trial {
            for segment in &self.segments {
                segment.trial(trial)?.iter().for_each(&mut add);
            }
        }
        self.unsealed.iter().for_each(|reports| add(reports));
        let lines = by_attempt.into_iter().flat_map(|(attempt, lines)| {
            let entry = move |line| LogEntry { attempt, line };
            lines.into_iter().map(entry)
        });
        Ok(lines.collect())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_domain::WallMs;
    use bonfire_store::segment::AttemptReports;

    use super::*;

    #[test]
    fn logs_of_all_attempts_are_returned() {
        let reports = |attempt| {
            let line = LogLine {
                time: WallMs(0),
                text: format!("attempt {attempt}"),
            };
            let reports = AttemptReports {
                logs: vec![line],
                ..Default::default()
            };
            Arc::new(TrialReports::from([(Attempt(attempt), reports)]))
        };
        let series = Series {
            unsealed: vec![reports(2), reports(1)],
            ..Series::default()
        };
        let attempts: Vec<u32> = series.logs().unwrap().iter().map(|l| l.attempt.0).collect();
        assert_eq!(attempts, [1, 2]);
    }
}
