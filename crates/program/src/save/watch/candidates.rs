//! Keeps the checkpoints that have the best weights if an assumed value is wrong. No I/O.
//!
//! Saves and values come in the same order. So a value can only be far from its own save if other
//! saves or values have found no partner. The candidates are therefore the neighbours of the best
//! value, and one more for each save or value without a partner.

use std::ops::Range;
use std::time::Duration;

use bonfire_domain::search::Goal;

use super::pairing::{CheckpointPairing, PairedPosition};
use super::timeline::ReportedEvaluation;

/// Number of checkpoints before a value whose line may have been delayed that are its neighbours.
const BEFORE_LATE_VALUE: usize = 2;

/// The checkpoints around the best value, which are kept in case a value was paired with the wrong
/// save. `T` is a copy of a checkpoint.
pub(super) struct CheckpointCandidates<T> {
    goal: Goal,
    /// The best evaluation, and the latest evaluation, which a running mean may still replace.
    best: Option<ReportedEvaluation>,
    latest: Option<ReportedEvaluation>,
    /// The best value that the hook has seen, and its time. A pipe may hold its line back until the
    /// end.
    best_printed: Option<(f64, Duration)>,
    saves: Vec<CandidateSave<T>>,
    evaluation_count: usize,
    paired_save_count: usize,
    /// How many candidates on each side of a value have room on the disk.
    side_count_max: usize,
    /// Whether a pattern may have read a value that belongs to other weights, or to none.
    pub has_misread: bool,
    /// Whether any checkpoint has an assumed value.
    pub has_assumed: bool,
}

/// A save that may hold the best weights.
struct CandidateSave<T> {
    start: Duration,
    /// The evaluation with which the save is paired.
    evaluation: Option<ReportedEvaluation>,
    is_assumed: bool,
    /// Set while the save may become a candidate.
    copy: Option<T>,
}

impl<T> CandidateSave<T> {
    fn is_paired_with(&self, evaluation: &ReportedEvaluation) -> bool {
        self.evaluation
            .is_some_and(|own| own.time == evaluation.time)
    }
}

/// Where a candidate was saved.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum CandidatePlace {
    /// This many saves before the best value; 0 for the save after that value.
    Neighbour(usize),
    /// The number of the save in its attempt, from 1.
    Further(usize),
}

impl<T> CheckpointCandidates<T> {
    pub fn new(goal: Goal) -> CheckpointCandidates<T> {
        CheckpointCandidates {
            goal,
            best: None,
            latest: None,
            best_printed: None,
            saves: Default::default(),
            evaluation_count: 0,
            paired_save_count: 0,
            side_count_max: 0,
            has_misread: false,
            has_assumed: false,
        }
    }

    pub fn add_printed(&mut self, value: f64, time: Duration) {
        if self
            .best_printed
            .is_none_or(|(best, _)| self.goal.better(value, best))
        {
            self.best_printed = Some((value, time));
        }
    }

    pub fn add_evaluation(&mut self, evaluation: ReportedEvaluation) {
        if !evaluation.is_repeat {
            self.update_best();
            self.evaluation_count += 1;
        }
        self.latest = Some(evaluation);
    }

    /// - `side_count_max`: how many checkpoints like this one may be kept on each side of a value.
    ///   The neighbours are always kept.
    /// - `keep`: makes a copy of the checkpoint.
    pub fn add_save(
        &mut self,
        start: Duration,
        pair: &CheckpointPairing,
        side_count_max: usize,
        keep: impl FnOnce() -> Option<T>,
    ) {
        let evaluation = match pair.position {
            PairedPosition::At(evaluation) => Some(evaluation),
            PairedPosition::After(_) | PairedPosition::Start => None,
        };
        let is_assumed = pair.is_assumed || self.has_misread;
        self.paired_save_count += usize::from(evaluation.is_some());
        self.has_assumed |= evaluation.is_some() && pair.is_assumed;
        self.side_count_max = side_count_max;
        // Only the program's end shows whether a summary displaces the best save.
        let may_be_displaced = evaluation.is_some() && side_count_max > 0;
        self.saves.push(CandidateSave {
            start,
            evaluation,
            is_assumed,
            copy: (is_assumed || may_be_displaced).then(keep).flatten(),
        });

        let times = self
            .best
            .iter()
            .chain(&self.latest)
            .map(|value| value.time)
            .chain(self.best_printed.map(|best| best.1))
            .chain([Duration::MAX]);
        let needed: Vec<_> = times.map(|time| self.saves_around(time)).collect();
        let earlier_best = self.best_before_last_save();
        let last = self.saves.len() - 1;
        for (index, save) in self.saves[..last].iter_mut().enumerate() {
            let is_needed = save.is_assumed && needed.iter().any(|range| range.contains(&index));
            if !is_needed && Some(index) != earlier_best {
                save.copy = None;
            }
        }
    }

    /// The candidates other than the save that is listed with the best value. `None` if there is no
    /// doubt.
    ///
    /// - `is_done`: whether the program has ended by itself.
    pub fn finish(&mut self, is_done: bool) -> Option<Vec<(CandidatePlace, T)>> {
        self.update_best();
        let are_all_paired = self.evaluation_count == self.paired_save_count
            && self.saves.len() == self.paired_save_count;
        // With one save for each value, or one save in all, no other reading gives other weights.
        // A save that only polling has seen may be the last of several.
        let is_only_save = self.saves.len() == 1 && self.best.is_none_or(|best| !best.may_be_late);
        if is_done && (is_only_save || (are_all_paired && !self.has_misread)) {
            return None;
        }

        let best = self.best?;
        let mut saves = self.saves.iter();
        let is_known = saves.any(|save| save.is_paired_with(&best) && !save.is_assumed);
        let around = if is_known {
            0..0
        } else {
            self.saves_around(best.time)
        };
        let neighbours = self.neighbours_of(best.time);
        // The last value may be that of a summary, and have displaced the best one.
        let earlier_best = if self.has_misread {
            self.best_before_last_save()
        } else {
            None
        };

        let mut candidates = Vec::new();
        for (index, save) in self.saves.iter_mut().enumerate() {
            let is_candidate =
                (save.is_assumed && around.contains(&index)) || Some(index) == earlier_best;
            if !is_candidate || save.is_paired_with(&best) {
                continue;
            }
            let place = if neighbours.contains(&index) {
                CandidatePlace::Neighbour(neighbours.end - 1 - index)
            } else {
                CandidatePlace::Further(index + 1)
            };
            candidates.extend(save.copy.take().map(|copy| (place, copy)));
        }
        (self.has_assumed || !candidates.is_empty()).then_some(candidates)
    }

    /// The indexes of the saves to which a value of this time may belong.
    fn saves_around(&self, time: Duration) -> Range<usize> {
        // Values that come late leave saves without a partner, and saves that come late values.
        let lone_saves = self.saves.len() - self.paired_save_count;
        let lone_values = self.evaluation_count.saturating_sub(self.paired_save_count);
        let neighbours = self.neighbours_of(time);
        let start = neighbours
            .start
            .saturating_sub(lone_saves.min(self.side_count_max));
        start..neighbours.end + lone_values.min(self.side_count_max)
    }

    /// The indexes of the last saves before this time, and of the first save after it.
    fn neighbours_of(&self, time: Duration) -> Range<usize> {
        let may_be_late = self
            .latest
            .or(self.best)
            .is_none_or(|value| value.may_be_late);
        let after = self.saves.partition_point(|save| save.start < time);
        after.saturating_sub(if may_be_late { BEFORE_LATE_VALUE } else { 1 })..after + 1
    }

    /// The index of the save with the best value, without the last save.
    fn best_before_last_save(&self) -> Option<usize> {
        let (_, earlier) = self.saves.split_last()?;
        let values = earlier
            .iter()
            .enumerate()
            .filter_map(|(index, save)| Some((index, save.evaluation?.value?)));
        let best = values.min_by(|a, b| self.goal.order(a.1, b.1));
        best.map(|(index, _)| index)
    }

    fn update_best(&mut self) {
        let best = self.best.and_then(|best| best.value);
        let is_better = |value| best.is_none_or(|best| self.goal.better(value, best));
        let latest = self
            .latest
            .take()
            .filter(|latest| !latest.is_after_rung && latest.value.is_some_and(is_better));
        self.best = latest.or(self.best);
    }
}
