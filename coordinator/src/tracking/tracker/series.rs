//! The reports of a trial, and how the trial's log lines are read from these reports.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bonfire_domain::model::metric::{LogLine, ValidPoints};
use bonfire_domain::{Attempt, TrialId};
use bonfire_proto::wire::LOG_PAGE_LINES;
use bonfire_store::segment::Watermark;
use bonfire_store::segment::count_lines;
use bonfire_store::{SegmentReader, StoreError, TrialReports};

/// The reports of a trial: the newest reports in memory, and older reports in segments.
#[derive(Clone, Debug, Default)]
pub(crate) struct Series {
    /// `None` if there are no reports.
    pub(crate) trial: Option<TrialId>,
    /// One watermark for each attempt, in ascending order of attempts. It gives the attempt's first
    /// step.
    pub(crate) starts: Vec<Watermark>,
    /// The attempts that have lost against an earlier attempt, which came back with its worker.
    pub(crate) overruled: BTreeSet<Attempt>,
    pub(crate) segments: Vec<SegmentReader>,
    /// Reports in memory, which are not in a segment yet.
    pub(crate) unsealed: Vec<Arc<TrialReports>>,
}

/// A log line and the attempt that wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogEntry {
    pub(crate) attempt: Attempt,
    /// Counted from 1 for each attempt.
    pub(crate) number: usize,
    pub(crate) line: LogLine,
}

/// Which lines of a log are wanted. If several workers run an attempt together, each of them counts
/// as a separate attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LogRange {
    /// All lines, after skipping this many at the start.
    From(usize),
    /// This many lines at the end of each attempt.
    Tail(usize),
    /// The lines of each attempt after the given number, up to [`LOG_PAGE_LINES`] in all.
    After(BTreeMap<Attempt, usize>),
}

impl LogRange {
    /// The positions of the wanted lines in each attempt. `totals`: the number of lines of each
    /// attempt.
    fn select(&self, totals: BTreeMap<Attempt, usize>) -> BTreeMap<Attempt, Range<usize>> {
        let mut lines_before = 0;
        let mut lines_selected = 0;
        let mut selected = BTreeMap::new();
        for (attempt, total) in totals {
            let range = match self {
                LogRange::From(from) => from.saturating_sub(lines_before)..total,
                LogRange::Tail(count) => total.saturating_sub(*count)..total,
                LogRange::After(read) => {
                    let first = read.get(&attempt).map_or(0, |read| total.min(*read));
                    first..total.min(first + LOG_PAGE_LINES - lines_selected)
                }
            };
            lines_before += total;
            lines_selected += range.len();
            selected.insert(attempt, range);
        }
        selected
    }
}

impl Series {
    pub(crate) fn valid_points(&self) -> ValidPoints {
        // If several workers run an attempt, only the first member reports points.
        let starts = self
            .starts
            .iter()
            .filter(|start| start.attempt.member() == 0)
            .map(|start| (start.attempt, start.from_step));
        ValidPoints {
            starts: starts.collect(),
            overruled: self.overruled.clone(),
        }
    }

    /// The sort key for the log lines of an attempt. An overruled attempt comes before the attempt
    /// that has overruled it, so that a log ends with the lines of the attempt that counts.
    fn position_in_log(&self, attempt: Attempt) -> (Attempt, bool, Attempt) {
        let mut winner = attempt;
        while self.overruled.contains(&winner) {
            winner.0 -= 1;
        }
        (winner, winner == attempt, attempt)
    }

    /// Reads log lines, in the order of their attempts. Blocks on the disk, but only loads segments
    /// with wanted lines, so a client that follows a long log does not cause old lines to be read
    /// again.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] with the file name.
    pub(crate) fn logs(self, range: &LogRange) -> Result<Vec<LogEntry>, StoreError> {
        let segments: Vec<_> = self
            .trial
            .iter()
            .flat_map(|trial| self.segments.iter().map(|segment| (segment, *trial)))
            .collect();
        let sealed = segments
            .iter()
            .map(|(segment, trial)| segment.log_lines(*trial));
        let unsealed = self.unsealed.iter().map(|reports| Ok(count_lines(reports)));

        // For each segment and journal, the positions of its lines within each attempt's log.
        let mut totals = BTreeMap::new();
        let mut line_ranges = Vec::new();
        for counts in sealed.chain(unsealed) {
            let next_range = |(attempt, count): (Attempt, usize)| {
                let total: &mut usize = totals.entry(attempt).or_default();
                *total += count;
                (attempt, *total - count..*total)
            };
            line_ranges.push(counts?.into_iter().map(next_range).collect::<Vec<_>>());
        }

        let selected = range.select(totals);
        let selected_within = |attempt: &Attempt, lines: &Range<usize>| {
            lines.start.max(selected[attempt].start)..lines.end.min(selected[attempt].end)
        };

        let mut entries = Vec::new();
        for (part, ranges) in line_ranges.iter().enumerate() {
            if ranges
                .iter()
                .all(|(attempt, lines)| selected_within(attempt, lines).is_empty())
            {
                continue;
            }
            let reports = match segments.get(part) {
                Some((segment, trial)) => Arc::new(segment.trial(*trial)?.unwrap_or_default()),
                None => Arc::clone(&self.unsealed[part - segments.len()]),
            };
            for (attempt, lines) in ranges {
                let entry = |position: usize| LogEntry {
                    attempt: *attempt,
                    number: position + 1,
                    line: reports[attempt].logs[position - lines.start].clone(),
                };
                entries.extend(selected_within(attempt, lines).map(entry));
            }
        }

        entries.sort_by_key(|entry| self.position_in_log(entry.attempt));
        Ok(entries)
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
            unsealed: vec![reports(2), reports(1), reports(2), reports(1)],
            ..Series::default()
        };
        let lines = |range| {
            series
                .clone()
                .logs(&range)
                .unwrap()
                .iter()
                .map(|l| (l.attempt.0, l.number))
                .collect::<Vec<_>>()
        };
        assert_eq!(lines(LogRange::From(0)), [(1, 1), (1, 2), (2, 1), (2, 2)]);

        assert_eq!(lines(LogRange::From(3)), [(2, 2)]);
        assert_eq!(lines(LogRange::Tail(1)), [(1, 2), (2, 2)]);
        assert_eq!(
            lines(LogRange::After(
                [(Attempt(1), 1), (Attempt(2), usize::MAX)].into()
            )),
            [(1, 2)]
        );
    }
}
