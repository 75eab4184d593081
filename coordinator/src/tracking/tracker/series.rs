//! The reports of a trial, and how the trial's log lines are read from these reports.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bonfire_domain::model::metric::LogLine;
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
    /// Counted from 1 for each attempt.
    pub(crate) number: usize,
    pub(crate) line: LogLine,
}

/// Which lines of a log are wanted. Each member of an attempt counts as a separate attempt.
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
        let mut before = 0;
        let mut taken = 0;
        let select = |(attempt, total): (Attempt, usize)| {
            let range = match self {
                LogRange::From(from) => from.saturating_sub(before)..total,
                LogRange::Tail(count) => total.saturating_sub(*count)..total,
                LogRange::After(read) => {
                    let first = read.get(&attempt).map_or(0, |read| total.min(*read));
                    first..total.min(first + LOG_PAGE_LINES - taken)
                }
            };
            before += total;
            taken += range.len();
            (attempt, range)
        };
        totals.into_iter().map(select).collect()
    }
}

impl Series {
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
        let mut places = Vec::new();
        for counts in sealed.chain(unsealed) {
            let place = |(attempt, count): (Attempt, usize)| {
                let total: &mut usize = totals.entry(attempt).or_default();
                *total += count;
                (attempt, *total - count..*total)
            };
            places.push(counts?.into_iter().map(place).collect::<Vec<_>>());
        }

        let wanted = range.select(totals);
        let mut entries = Vec::new();
        let shared = |attempt: &Attempt, own: &Range<usize>| {
            own.start.max(wanted[attempt].start)..own.end.min(wanted[attempt].end)
        };

        for (at, places) in places.iter().enumerate() {
            let reports = match segments.get(at) {
                _ if places
                    .iter()
                    .all(|(attempt, own)| shared(attempt, own).is_empty()) =>
                {
                    continue;
                }
                Some((segment, trial)) => Arc::new(segment.trial(*trial)?.unwrap_or_default()),
                None => Arc::clone(&self.unsealed[at - segments.len()]),
            };
            for (attempt, own) in places {
                let entry = |place: usize| LogEntry {
                    attempt: *attempt,
                    number: place + 1,
                    line: reports[attempt].logs[place - own.start].clone(),
                };
                entries.extend(shared(attempt, own).map(entry));
            }
        }

        entries.sort_by_key(|entry| entry.attempt);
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
