//! Finds the values of a trial that the server lacks.
//!
//! The values of each attempt are stored in the order of their arrival, and that order never
//! changes. So one number for each attempt says how far the server has come.

use std::collections::BTreeMap;

use bonfire_domain::model::metric::{Point, ValidPoints, is_system};
use bonfire_domain::{Attempt, TrialId};
use bonfire_mlflow::names::MetricNames;
use bonfire_records::Metric;
use bonfire_store::TrialReports;
use itertools::Itertools;

use super::description::milliseconds;
use crate::tracking::tracker::Series;

/// The tag that has the [`Cursor`] of a run.
pub(super) const CURSOR_TAG: &str = "bonfire.sent";
/// Maximum number of attempts in that tag. The values of older attempts are sent again after a
/// restart, which MLflow ignores.
const CURSOR_ATTEMPTS_MAX: usize = 150;

/// An attempt of the run's own trial, or of an ancestor from which the trial was forked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    trial: u32,
    attempt: Attempt,
}

/// A number of stored values for each attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Cursor(BTreeMap<Source, u64>);

impl Cursor {
    /// Reads the text of [`Cursor::text`]. Entries that somebody has garbled count as unsent.
    pub(super) fn parse(text: &str) -> Cursor {
        let parse_entry = |entry: &str| {
            let (source, count) = entry.split_once('=')?;
            let (trial, attempt) = source.split_once('.')?;
            let source = Source {
                trial: trial.parse().ok()?,
                attempt: Attempt(attempt.parse().ok()?),
            };
            Some((source, count.parse().ok()?))
        };
        Cursor(text.split(' ').filter_map(parse_entry).collect())
    }

    /// Entries such as `17.2=4000`: trial, attempt and count.
    pub(super) fn text(&self) -> String {
        self.0
            .iter()
            .skip(self.0.len().saturating_sub(CURSOR_ATTEMPTS_MAX))
            .map(|(source, count)| format!("{}.{}={count}", source.trial, source.attempt.0))
            .join(" ")
    }

    fn count(&self, source: Source) -> u64 {
        self.0.get(&source).copied().unwrap_or(0)
    }

    pub(super) fn advance_past(&mut self, values: &[UnsentValue]) {
        self.0
            .extend(values.iter().map(|value| (value.source, value.count)));
    }
}

/// What the earlier journals and segments of a trial had.
#[derive(Clone, Default)]
pub(super) struct ReadValues {
    counts: Cursor,
    /// The sorted steps of each metric, by attempt.
    steps: BTreeMap<String, BTreeMap<Attempt, Vec<u64>>>,
}

/// The values of a list that lie beyond `sent`.
pub(super) fn unsent_of_list(metrics: Vec<Metric>, sent: &Cursor) -> Vec<UnsentValue> {
    let source = Source {
        trial: 0,
        attempt: Attempt(0),
    };
    let values = (1..).zip(metrics).map(|(count, metric)| UnsentValue {
        source,
        count,
        metric,
    });
    values
        .filter(|value| value.count > sent.count(source))
        .collect()
}

pub(super) struct UnsentValue {
    source: Source,
    /// The number of the source's values up to and including this value.
    count: u64,
    pub(super) metric: Metric,
}

/// Decides which stored values of one trial belong to a run.
#[derive(Clone)]
pub(super) struct Selection {
    trial: u32,
    valid: ValidPoints,
    /// For an ancestor: the step of the fork.
    last_step: Option<u64>,
}

impl Selection {
    pub(super) fn new(trial: TrialId, series: &Series, last_step: Option<u64>) -> Selection {
        Selection {
            trial: trial.number,
            valid: series.valid_points(),
            last_step,
        }
    }

    /// A value that a restart has already replaced is left out, because nothing can be deleted on
    /// the server. If that restart is overruled later, the value counts again, but the cursor has
    /// passed it. So the whole run is then replaced (see `turn/replacement.rs`).
    fn includes(&self, attempt: Attempt, point: &Point) -> bool {
        if is_system(&point.key) {
            return self.last_step.is_none();
        }
        self.last_step
            .is_none_or(|last_step| point.step <= last_step)
            && self.valid.includes(attempt, point.step)
    }

    /// Whether a point is the first of its metric and step that counts. Curves show no other.
    fn is_first(&self, attempt: Attempt, point: &Point, read: &mut ReadValues) -> bool {
        let attempts = read.steps.entry(point.key.clone()).or_default();
        let is_in_earlier_attempt = attempts.range(..attempt).any(|(earlier, steps)| {
            steps.binary_search(&point.step).is_ok() && self.includes(*earlier, point)
        });

        let steps = attempts.entry(attempt).or_default();
        let Err(place) = steps.binary_search(&point.step) else {
            return false;
        };
        steps.insert(place, point.step);
        !is_in_earlier_attempt
    }

    /// The values in one journal or segment that lie beyond `sent`. `read` is advanced.
    pub(super) fn unsent(
        &self,
        reports: &TrialReports,
        read: &mut ReadValues,
        sent: &Cursor,
        names: &mut MetricNames,
    ) -> Vec<UnsentValue> {
        let mut values = Vec::new();
        for (&attempt, reports) in reports {
            let source = Source {
                trial: self.trial,
                attempt,
            };
            let sent_count = sent.count(source);
            let mut count = read.counts.count(source);

            for line in reports
                .points
                .chunk_by(|a, b| (a.step, a.time) == (b.step, b.time))
            {
                names.add(line.iter().map(|point| point.key.as_str()));
            }
            for point in &reports.points {
                count += 1;
                let is_first = self.is_first(attempt, point, read);
                if count > sent_count && is_first && self.includes(attempt, point) {
                    let metric = metric(point, names);
                    values.push(UnsentValue {
                        source,
                        count,
                        metric,
                    });
                }
            }
            read.counts.0.insert(source, count);
        }
        values
    }
}

fn metric(point: &Point, names: &mut MetricNames) -> Metric {
    Metric {
        key: names.of(&point.key).to_owned(),
        value: point.value,
        time: milliseconds(point.time),
        step: i64::try_from(point.step).unwrap_or(i64::MAX),
        ..Metric::default()
    }
}

#[cfg(test)]
mod tests {
    use bonfire_domain::WallMs;
    use bonfire_store::segment::AttemptReports;

    use super::*;

    fn part(attempt: u32, steps: &[u64]) -> TrialReports {
        let point = |step: &u64| Point {
            key: "loss".to_owned(),
            step: *step,
            epoch: 0.0,
            value: f64::from(attempt),
            time: WallMs(0),
        };
        let reports = AttemptReports {
            points: steps.iter().map(point).collect(),
            ..AttemptReports::default()
        };
        [(Attempt(attempt), reports)].into()
    }

    /// Returns the unsent steps, and the cursor after them.
    fn send(selection: &Selection, parts: &[TrialReports], cursor: &str) -> (Vec<i64>, String) {
        let mut sent = Cursor::parse(cursor);
        let mut read = ReadValues::default();
        let mut steps = Vec::new();
        for part in parts {
            let values = selection.unsent(part, &mut read, &sent, &mut MetricNames::default());
            steps.extend(values.iter().map(|value| value.metric.step));
            sent.advance_past(&values);
        }
        (steps, sent.text())
    }

    fn selection(starts: &[(u32, u64)], last_step: Option<u64>) -> Selection {
        Selection {
            trial: 7,
            valid: ValidPoints {
                starts: starts
                    .iter()
                    .map(|(attempt, step)| (Attempt(*attempt), *step))
                    .collect(),
                ..ValidPoints::default()
            },
            last_step,
        }
    }

    #[test]
    fn a_cursor_does_not_depend_on_how_values_are_divided_into_parts() {
        let selection = selection(&[(1, 0)], None);
        let expected = (vec![3, 4], "7.1=4".to_owned());
        assert_eq!(
            send(&selection, &[part(1, &[1, 2, 3, 4])], "7.1=2"),
            expected
        );
        assert_eq!(
            send(
                &selection,
                &[part(1, &[1]), part(1, &[2, 3]), part(1, &[4])],
                "7.1=2"
            ),
            expected
        );
    }

    #[test]
    fn a_step_gets_one_value() {
        let selection = selection(&[(1, 0), (2, 2)], None);
        let parts = [part(1, &[1, 1, 2, 3]), part(1, &[1]), part(2, &[2, 3, 3])];
        assert_eq!(send(&selection, &parts, "").0, [1, 2, 3]);
        assert_eq!(send(&selection, &parts, "7.1=1").0, [2, 3]);
    }

    #[test]
    fn replaced_values_and_those_after_a_fork_are_left_out() {
        let parts = [part(1, &[1, 2, 3]), part(2, &[2, 3, 4])];
        let starts = [(1, 0), (2, 1)];
        assert_eq!(send(&selection(&starts, None), &parts, "").0, [1, 2, 3, 4]);
        assert_eq!(
            send(&selection(&starts, Some(2)), &parts, "garbled").0,
            [1, 2]
        );
    }
}
