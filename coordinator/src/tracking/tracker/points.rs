//! Reads the metrics of a trial, ordered by name and step, in chunks of limited size, so that
//! memory use does not depend on the number of points.
//!
//! The reports of a trial consist of parts: one part for each journal or segment. A first pass
//! finds the metrics in each part and their first steps. Then the points are read metric by metric,
//! and within a metric part by part.
//!
//! `system.` metrics are only returned if they are selected.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bonfire_domain::model::metric::{Point, Usage, is_system, is_valid_point};
use bonfire_domain::{Attempt, TrialId, WallMs};
use bonfire_store::{SegmentReader, StoreError, TrialReports};

use super::Series;

/// Maximum number of points in a chunk.
const PIECE_POINTS: usize = 10_000;

/// If a metric has several points at one step, the point with the lowest rank is valid. A rank
/// consists of the position of the ancestor (0 for the trial itself), the attempt, and the position
/// of the part.
type Rank = (usize, Attempt, usize);

/// The trial itself, or a trial from which it was forked.
struct Ancestor {
    /// The first step of each attempt.
    starts: Vec<(Attempt, u64)>,
    /// The last valid step, at which the next trial was forked. `None` for the trial itself.
    last_step: Option<u64>,
}

enum Storage {
    Sealed(SegmentReader, TrialId),
    Unsealed(Arc<TrialReports>),
}

struct Part {
    /// Position in `Points::ancestors`.
    ancestor: usize,
    source: Storage,
    /// First step of each metric.
    first_steps: BTreeMap<String, u64>,
}

/// A point without its metric.
struct Sample {
    epoch: f64,
    value: f64,
    time: WallMs,
}

/// Returns the points of a trial in chunks.
#[derive(Default)]
pub(crate) struct Points {
    ancestors: Vec<Ancestor>,
    parts: Vec<Part>,
    /// The last point of each metric: its step, rank and value.
    last: BTreeMap<String, (u64, Rank, f64)>,
    /// A summary of each `system.` metric.
    usage: BTreeMap<String, Usage>,
    /// Metrics that are still to be read.
    keys: VecDeque<String>,
    /// The metric that is being read.
    key: String,
    /// Parts with `key` that are still to be read, in ascending order of their first step.
    next: VecDeque<(u64, usize)>,
    /// Points of `key` that were read but not returned yet, by step.
    pending: BTreeMap<u64, (Rank, Sample)>,
    /// The part that was read last, so that a trial with a single part is only read once.
    read: Option<(usize, Arc<TrialReports>)>,
}

impl Points {
    /// Finds the metrics of a trial. Blocks on the disk.
    ///
    /// - `chain`: the reports of the trial, then the reports of the ancestors from which it was
    ///   forked, each with its last valid step.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] with the file name.
    pub(crate) fn open(
        chain: impl IntoIterator<Item = (Series, Option<u64>)>,
    ) -> Result<Points, StoreError> {
        let mut points = Points::default();
        for (series, last_step) in chain {
            let ancestor = points.ancestors.len();
            // If several workers run an attempt, only the first member reports points.
            let starts = series.starts.iter().filter(|w| w.attempt.member() == 0);
            let starts = starts.map(|w| (w.attempt, w.from_step));
            points.ancestors.push(Ancestor {
                starts: starts.collect(),
                last_step,
            });

            let Some(trial) = series.trial else { continue };
            let sealed = series
                .segments
                .into_iter()
                .map(|segment| Storage::Sealed(segment, trial));
            let unsealed = series.unsealed.into_iter().map(Storage::Unsealed);
            for source in sealed.chain(unsealed) {
                points.parts.push(Part {
                    ancestor,
                    source,
                    first_steps: BTreeMap::new(),
                });
                points.find_metrics(points.parts.len() - 1)?;
            }
        }

        let keys = points.last.keys().filter(|key| !is_system(key));
        points.keys = keys.cloned().collect();
        Ok(points)
    }

    /// All metrics of the trial.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &str> {
        self.last.keys().map(String::as_str)
    }

    /// Restricts the following chunks to these metrics.
    pub(crate) fn select(&mut self, keys: &[String]) {
        let selected = self.last.keys().filter(|key| keys.contains(key));
        self.keys = selected.cloned().collect();
    }

    /// Mean and peak of each `system.` metric.
    pub(crate) fn usage(&self) -> &BTreeMap<String, Usage> {
        &self.usage
    }

    /// The value of each metric at its last step.
    pub(crate) fn last_values(&self) -> BTreeMap<&str, f64> {
        let last = self.last.iter().filter(|(key, _)| !is_system(key));
        last.map(|(key, (_, _, value))| (key.as_str(), *value))
            .collect()
    }

    /// The next points, ordered by metric and step; empty at the end. Blocks on the disk.
    ///
    /// # Errors
    /// As [`Points::open`].
    pub(crate) fn next_piece(&mut self) -> Result<Vec<Point>, StoreError> {
        let mut piece = Vec::new();
        while piece.len() < PIECE_POINTS {
            // The first step of the next part. The unread parts have no points before this step.
            let complete_until = self.next.front().map_or(u64::MAX, |(step, _)| *step);
            let first = self.pending.first_entry();
            if let Some(first) = first.filter(|e| *e.key() < complete_until || self.next.is_empty())
            {
                let (step, (_, sample)) = first.remove_entry();
                piece.push(Point {
                    key: self.key.clone(),
                    step,
                    epoch: sample.epoch,
                    value: sample.value,
                    time: sample.time,
                });
            } else if let Some((_, part)) = self.next.pop_front() {
                self.read_points(part)?;
            } else if let Some(key) = self.keys.pop_front() {
                let parts = self.parts.iter().enumerate();
                let with_key =
                    parts.filter_map(|(at, part)| Some((*part.first_steps.get(&key)?, at)));
                let mut next: Vec<(u64, usize)> = with_key.collect();
                next.sort_unstable();
                self.key = key;
                self.next = next.into();
            } else {
                break;
            }
        }

        Ok(piece)
    }

    /// Finds the metrics of a part.
    fn find_metrics(&mut self, part: usize) -> Result<(), StoreError> {
        let reports = self.read(part)?;
        let Part {
            ancestor,
            first_steps,
            ..
        } = &mut self.parts[part];
        for (attempt, point) in valid_points(&self.ancestors[*ancestor], &reports) {
            if is_system(&point.key) && point.value.is_finite() {
                let usage = self.usage.entry(point.key.clone()).or_default();
                usage.add(Usage::of(point.value));
            }

            match first_steps.get_mut(&point.key) {
                Some(first) => *first = point.step.min(*first),
                None => _ = first_steps.insert(point.key.clone(), point.step),
            }

            let rank = (*ancestor, attempt, part);
            match self.last.get_mut(&point.key) {
                Some((step, other, _))
                    if point.step < *step || (point.step == *step && rank >= *other) => {}
                Some(last) => *last = (point.step, rank, point.value),
                None => {
                    let last = (point.step, rank, point.value);
                    self.last.insert(point.key.clone(), last);
                }
            }
        }
        Ok(())
    }

    /// Reads the points of the current metric in a part.
    fn read_points(&mut self, part: usize) -> Result<(), StoreError> {
        let reports = self.read(part)?;
        let ancestor = self.parts[part].ancestor;
        let points = valid_points(&self.ancestors[ancestor], &reports);
        for (attempt, point) in points.filter(|(_, point)| point.key == self.key) {
            let rank = (ancestor, attempt, part);
            let sample = Sample {
                epoch: point.epoch,
                value: point.value,
                time: point.time,
            };
            match self.pending.entry(point.step) {
                Entry::Vacant(entry) => _ = entry.insert((rank, sample)),
                Entry::Occupied(mut entry) if rank < entry.get().0 => {
                    entry.insert((rank, sample));
                }
                Entry::Occupied(_) => {}
            }
        }
        Ok(())
    }

    fn read(&mut self, part: usize) -> Result<Arc<TrialReports>, StoreError> {
        if let Some((_, reports)) = self.read.as_ref().filter(|(at, _)| *at == part) {
            return Ok(reports.clone());
        }
        self.read = None; // frees the memory before the next part is read
        let reports = match &self.parts[part].source {
            Storage::Sealed(segment, trial) => Arc::new(segment.trial(*trial)?.unwrap_or_default()),
            Storage::Unsealed(reports) => reports.clone(),
        };
        self.read = Some((part, reports.clone()));
        Ok(reports)
    }
}

/// The points of a part that are valid: not replaced by a later attempt, and not after the step at
/// which the trial was forked.
fn valid_points<'a>(
    ancestor: &'a Ancestor,
    reports: &'a TrialReports,
) -> impl Iterator<Item = (Attempt, &'a Point)> {
    let of_attempt =
        |(attempt, reports): (&Attempt, &'a bonfire_store::segment::AttemptReports)| {
            let attempt = *attempt;
            reports.points.iter().map(move |point| (attempt, point))
        };
    let points = reports.iter().flat_map(of_attempt);
    points.filter(|(attempt, point)| {
        // `system.` metrics are never repeated by a later attempt, and a fork does not inherit
        // them.
        if is_system(&point.key) {
            return ancestor.last_step.is_none();
        }
        ancestor
            .last_step
            .is_none_or(|last_step| point.step <= last_step)
            && is_valid_point(*attempt, point.step, &ancestor.starts)
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_domain::SweepId;
    use bonfire_store::segment::{AttemptReports, Watermark};

    use super::*;

    fn reports(attempt: u32, steps: impl IntoIterator<Item = u64>) -> TrialReports {
        let points = steps.into_iter().flat_map(|step| {
            ["a", "b"].map(|key| Point {
                key: key.into(),
                step,
                epoch: 0.0,
                value: f64::from(attempt),
                time: WallMs(0),
            })
        });
        let reports = AttemptReports {
            points: points.collect(),
            ..Default::default()
        };
        [(Attempt(attempt), reports)].into()
    }

    fn series(starts: &[(u32, u64)], parts: Vec<TrialReports>) -> Series {
        let starts = starts.iter().map(|(attempt, from_step)| Watermark {
            attempt: Attempt(*attempt),
            from_step: *from_step,
            sequence: 1,
        });
        Series {
            trial: Some(TrialId {
                sweep: SweepId(0),
                number: 0,
            }),
            starts: starts.collect(),
            segments: vec![],
            unsealed: parts.into_iter().map(Arc::new).collect(),
        }
    }

    /// Steps and values of the metric `a`, and the lengths of the pieces. The metric `b` must have
    /// the same points.
    #[track_caller]
    fn read(chain: Vec<(Series, Option<u64>)>) -> (Vec<(u64, f64)>, Vec<usize>) {
        let mut points = Points::open(chain).unwrap();
        let last: Vec<f64> = points.last_values().into_values().collect();
        let mut found = Vec::new();
        let mut lengths = Vec::new();
        loop {
            let piece = points.next_piece().unwrap();
            if piece.is_empty() {
                break;
            }
            lengths.push(piece.len());
            found.extend(piece);
        }
        let of = |key: &str| -> Vec<(u64, f64)> {
            let points = found.iter().filter(|p| p.key == key);
            points.map(|p| (p.step, p.value)).collect()
        };
        assert_eq!(of("a"), of("b"));
        assert!(found.is_sorted_by_key(|p| (p.key.clone(), p.step)));
        assert_eq!(last.first(), of("a").last().map(|(_, value)| value));
        (of("a"), lengths)
    }

    #[track_caller]
    fn check(starts: &[(u32, u64)], parts: Vec<TrialReports>, expected: &[(u64, f64)]) {
        assert_eq!(read(vec![(series(starts, parts), None)]).0, expected);
    }

    #[test]
    fn later_attempts_replace_points_after_their_start() {
        let two = || vec![reports(1, [10, 20, 30]), reports(2, [30, 40])];
        check(
            &[(1, 0), (2, 20)],
            two(),
            &[(10, 1.0), (20, 1.0), (30, 2.0), (40, 2.0)],
        );
        check(&[(1, 0), (2, 0)], two(), &[(30, 2.0), (40, 2.0)]);
        check(
            &[(1, 0)],
            vec![reports(1, [10]), reports(1, [10, 20])],
            &[(10, 1.0), (20, 1.0)],
        );
        check(&[], vec![], &[]);
    }

    #[test]
    fn parts_may_be_unordered_and_overlap() {
        let parts = vec![
            reports(2, [30, 50]),
            reports(1, [20, 30]),
            reports(2, [40]),
            reports(1, [10, 30]),
        ];
        check(
            &[(1, 0), (2, 30)],
            parts,
            &[(10, 1.0), (20, 1.0), (30, 1.0), (40, 2.0), (50, 2.0)],
        );
    }

    #[test]
    fn forks_begin_with_the_points_of_their_parent() {
        let child = series(&[(3, 20)], vec![reports(3, [20, 30])]);
        let parent = series(&[(1, 0)], vec![reports(1, [10, 20, 25, 30])]);
        let (found, _) = read(vec![(child, None), (parent, Some(20))]);
        assert_eq!(found, [(10, 1.0), (20, 3.0), (30, 3.0)]);
    }

    #[test]
    fn many_points_are_returned_in_pieces() {
        let steps = 3 * PIECE_POINTS as u64 + 5;
        let parts = [0..10_001, 10_001..10_002, 10_002..steps]
            .into_iter()
            .map(|steps| reports(1, steps))
            .collect();
        let (found, lengths) = read(vec![(series(&[(1, 0)], parts), None)]);
        assert!(found.iter().map(|(step, _)| *step).eq(0..steps));
        assert!(lengths.iter().all(|length| *length <= PIECE_POINTS));
        assert_eq!(lengths.len(), 7);
    }

    #[test]
    fn system_metrics_of_all_attempts_are_summarized_and_only_returned_on_request() {
        let part = |attempt: u32, second: u64| {
            let mut part = reports(attempt, [second]);
            part.get_mut(&Attempt(attempt)).unwrap().points[1].key = "system.x".into();
            part
        };
        let own = series(&[(1, 0), (3, 0)], vec![part(1, 1_000), part(3, 1_015)]);
        let parent = series(&[(9, 0)], vec![part(9, 900)]);
        let open = || Points::open([(own.clone(), None), (parent.clone(), Some(950))]).unwrap();
        let expected = Usage {
            mean: 2.0,
            peak: 3.0,
            samples: 2,
        };
        assert_eq!(open().usage()["system.x"], expected);
        assert_eq!(open().last_values().into_keys().collect::<Vec<_>>(), ["a"]);
        assert!(open().next_piece().unwrap().iter().all(|p| p.key == "a"));
        let mut points = open();
        points.select(&["system.x".to_owned()]);
        let steps = points.next_piece().unwrap().into_iter().map(|p| p.step);
        assert_eq!(steps.collect::<Vec<_>>(), [1_000, 1_015]);
    }

    #[test]
    fn only_selected_metrics_are_returned() {
        let parts = vec![reports(1, [1, 2])];
        let mut points = Points::open([(series(&[(1, 0)], parts), None)]).unwrap();
        assert_eq!(points.keys().collect::<Vec<_>>(), ["a", "b"]);
        points.select(&["b".to_owned()]);
        let piece = points.next_piece().unwrap();
        assert!(piece.len() == 2 && piece.iter().all(|p| p.key == "b"));
        assert!(points.next_piece().unwrap().is_empty());
    }
}
