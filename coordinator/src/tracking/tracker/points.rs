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

use bonfire_domain::model::metric::{Point, Usage, ValidPoints, is_system};
use bonfire_domain::{Attempt, TrialId, WallMs};
use bonfire_store::{SegmentReader, StoreError, TrialReports};

use super::Series;

/// Maximum number of points in a chunk.
const CHUNK_POINTS_MAX: usize = 10_000;

/// Decides between several points of a metric at one step: the point with the lowest rank wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Position in `Points::ancestors`: 0 for the trial itself.
    ancestor: usize,
    attempt: Attempt,
    /// Position in `Points::parts`.
    part: usize,
}

/// The trial itself, or a trial from which it was forked.
struct Ancestor {
    valid: ValidPoints,
    /// The step at which the descendant was forked. Later points are not inherited. `None` for the
    /// trial itself.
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

/// A point without its metric and its step.
struct Sample {
    rank: Rank,
    epoch: f64,
    value: f64,
    time: WallMs,
}

/// The last point of a metric.
struct LastPoint {
    step: u64,
    rank: Rank,
    value: f64,
}

/// A part that has points of the current metric. Parts are read in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct UnreadPart {
    first_step: u64,
    part: usize,
}

/// Returns the points of a trial in chunks.
#[derive(Default)]
pub(crate) struct Points {
    ancestors: Vec<Ancestor>,
    parts: Vec<Part>,
    /// The last point of each metric.
    last: BTreeMap<String, LastPoint>,
    /// A summary of each `system.` metric.
    usage: BTreeMap<String, Usage>,
    /// Metrics that are still to be read.
    keys: VecDeque<String>,
    /// The metric that is being read.
    key: String,
    /// Parts with `key` that are still to be read, in ascending order of their first step.
    unread_parts: VecDeque<UnreadPart>,
    /// Points of `key` that were read but not returned yet, by step.
    pending: BTreeMap<u64, Sample>,
    /// The part that was read last, so that a trial with a single part is only read once.
    cached_part: Option<(usize, Arc<TrialReports>)>,
}

impl Points {
    /// Finds the metrics of a trial. Blocks on the disk.
    ///
    /// - `chain`: the reports of the trial, then those of the ancestors from which it was forked.
    ///   Each ancestor comes with the step of the fork.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] with the file name.
    pub(crate) fn open(
        chain: impl IntoIterator<Item = (Series, Option<u64>)>,
    ) -> Result<Points, StoreError> {
        let mut points = Points::default();
        for (series, last_step) in chain {
            let ancestor = points.ancestors.len();
            let valid = series.valid_points();
            points.ancestors.push(Ancestor { valid, last_step });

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

        points.keys = points
            .last
            .keys()
            .filter(|key| !is_system(key))
            .cloned()
            .collect();
        Ok(points)
    }

    /// All metrics of the trial.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &str> {
        self.last.keys().map(String::as_str)
    }

    /// Restricts the following chunks to these metrics.
    pub(crate) fn select(&mut self, keys: &[String]) {
        self.keys = self
            .last
            .keys()
            .filter(|key| keys.contains(key))
            .cloned()
            .collect();
    }

    /// Mean and peak of each `system.` metric.
    pub(crate) fn usage(&self) -> &BTreeMap<String, Usage> {
        &self.usage
    }

    /// The value of each metric at its last step.
    pub(crate) fn last_values(&self) -> BTreeMap<&str, f64> {
        self.last
            .iter()
            .filter(|(key, _)| !is_system(key))
            .map(|(key, last)| (key.as_str(), last.value))
            .collect()
    }

    /// The last step of each metric, except the `system.` metrics.
    pub(crate) fn last_steps(&self) -> impl Iterator<Item = (&str, u64)> {
        self.last
            .iter()
            .filter(|(key, _)| !is_system(key))
            .map(|(key, last)| (key.as_str(), last.step))
    }

    /// The next points, ordered by metric and step; empty at the end. Blocks on the disk.
    ///
    /// # Errors
    /// As [`Points::open`].
    pub(crate) fn next_chunk(&mut self) -> Result<Vec<Point>, StoreError> {
        let mut chunk = Vec::new();
        while chunk.len() < CHUNK_POINTS_MAX {
            // The unread parts have no points before this step.
            let first_unread_step = self.unread_parts.front().map(|unread| unread.first_step);
            if let Some(first) = self.pending.first_entry()
                && first_unread_step.is_none_or(|step| *first.key() < step)
            {
                let (step, sample) = first.remove_entry();
                chunk.push(Point {
                    key: self.key.clone(),
                    step,
                    epoch: sample.epoch,
                    value: sample.value,
                    time: sample.time,
                });
            } else if let Some(unread) = self.unread_parts.pop_front() {
                self.read_points(unread.part)?;
            } else if let Some(key) = self.keys.pop_front() {
                self.begin_metric(key);
            } else {
                break;
            }
        }

        Ok(chunk)
    }

    /// Makes `key` the current metric, and queues the parts that have this metric.
    fn begin_metric(&mut self, key: String) {
        let mut unread_parts = Vec::new();
        for (part, Part { first_steps, .. }) in self.parts.iter().enumerate() {
            if let Some(&first_step) = first_steps.get(&key) {
                unread_parts.push(UnreadPart { first_step, part });
            }
        }
        unread_parts.sort_unstable();
        self.key = key;
        self.unread_parts = unread_parts.into();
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

            let rank = Rank {
                ancestor: *ancestor,
                attempt,
                part,
            };
            let candidate = LastPoint {
                step: point.step,
                rank,
                value: point.value,
            };
            match self.last.get_mut(&point.key) {
                Some(last) => {
                    if point.step > last.step || (point.step == last.step && rank < last.rank) {
                        *last = candidate;
                    }
                }
                None => {
                    self.last.insert(point.key.clone(), candidate);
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
            let rank = Rank {
                ancestor,
                attempt,
                part,
            };
            let sample = Sample {
                rank,
                epoch: point.epoch,
                value: point.value,
                time: point.time,
            };
            match self.pending.entry(point.step) {
                Entry::Vacant(entry) => _ = entry.insert(sample),
                Entry::Occupied(mut entry) if rank < entry.get().rank => {
                    entry.insert(sample);
                }
                Entry::Occupied(_) => {}
            }
        }
        Ok(())
    }

    fn read(&mut self, part: usize) -> Result<Arc<TrialReports>, StoreError> {
        if let Some((cached, reports)) = &self.cached_part
            && *cached == part
        {
            return Ok(reports.clone());
        }

        self.cached_part = None; // frees the memory before the next part is read
        let reports = match &self.parts[part].source {
            Storage::Sealed(segment, trial) => Arc::new(segment.trial(*trial)?.unwrap_or_default()),
            Storage::Unsealed(reports) => reports.clone(),
        };
        self.cached_part = Some((part, reports.clone()));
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
            && ancestor.valid.includes(*attempt, point.step)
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
            unsealed: parts.into_iter().map(Arc::new).collect(),
            ..Series::default()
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
            let piece = points.next_chunk().unwrap();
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
        let steps = 3 * CHUNK_POINTS_MAX as u64 + 5;
        let parts = [0..10_001, 10_001..10_002, 10_002..steps]
            .into_iter()
            .map(|steps| reports(1, steps))
            .collect();
        let (found, lengths) = read(vec![(series(&[(1, 0)], parts), None)]);
        assert!(found.iter().map(|(step, _)| *step).eq(0..steps));
        assert!(lengths.iter().all(|length| *length <= CHUNK_POINTS_MAX));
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
        assert!(open().next_chunk().unwrap().iter().all(|p| p.key == "a"));
        let mut points = open();
        points.select(&["system.x".to_owned()]);
        let steps = points.next_chunk().unwrap().into_iter().map(|p| p.step);
        assert_eq!(steps.collect::<Vec<_>>(), [1_000, 1_015]);
    }

    #[test]
    fn only_selected_metrics_are_returned() {
        let parts = vec![reports(1, [1, 2])];
        let mut points = Points::open([(series(&[(1, 0)], parts), None)]).unwrap();
        assert_eq!(points.keys().collect::<Vec<_>>(), ["a", "b"]);
        points.select(&["b".to_owned()]);
        let piece = points.next_chunk().unwrap();
        assert!(piece.len() == 2 && piece.iter().all(|p| p.key == "b"));
        assert!(points.next_chunk().unwrap().is_empty());
    }
}
