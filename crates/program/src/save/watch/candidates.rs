//! Keeps the checkpoints that have the best weights if an assumed value is wrong: the neighbours of
//! the best value. No I/O.

use std::time::Duration;

use bonfire_domain::search::Goal;

use super::pairing::{CheckpointPairing, PairedPosition};
use super::timeline::ReportedEvaluation;

/// Number of checkpoints that are kept from before a value whose line may have been delayed. That
/// covers delays of fewer saves.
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
    evaluation_count: u64,
    save_count: u64,
    paired_save_count: u64,
    /// Whether any checkpoint has an assumed value.
    pub has_assumed: bool,
}

/// A save that may hold the best weights.
struct CandidateSave<T> {
    start: Duration,
    /// The time of the evaluation with which the save is paired.
    value_time: Option<Duration>,
    /// Set if the save's position is assumed.
    copy: Option<T>,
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
            save_count: 0,
            paired_save_count: 0,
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

    /// `keep` makes a copy of the checkpoint.
    pub fn add_save(
        &mut self,
        start: Duration,
        pair: &CheckpointPairing,
        keep: impl FnOnce() -> Option<T>,
    ) {
        let value_time = match pair.position {
            PairedPosition::At(evaluation) => Some(evaluation.time),
            PairedPosition::After(_) | PairedPosition::Start => None,
        };
        self.save_count += 1;
        if value_time.is_some() {
            self.paired_save_count += 1;
        }
        self.has_assumed |= value_time.is_some() && pair.is_assumed;
        self.saves.push(CandidateSave {
            start,
            value_time,
            copy: pair.is_assumed.then(keep).flatten(),
        });
        let times = self
            .best
            .iter()
            .chain(&self.latest)
            .map(|value| value.time)
            .chain(self.best_printed.map(|best| best.1))
            .chain([Duration::MAX]);
        let needed: Vec<_> = times.flat_map(|time| self.saves_around(time)).collect();
        let mut indexes = 0..;
        self.saves
            .retain(|_| indexes.next().is_some_and(|index| needed.contains(&index)));
    }

    /// The candidates, each with its distance in saves before the best value: 0 for the save after
    /// that value. `None` if there is no doubt.
    ///
    /// - `is_done`: whether the program has ended by itself.
    pub fn finish(&mut self, is_done: bool) -> Option<Vec<(usize, T)>> {
        self.update_best();
        let are_all_paired = self.evaluation_count == self.paired_save_count
            && self.save_count == self.paired_save_count;
        // With one save for each value, or one save in all, no other reading gives other weights.
        // A save that only polling has seen may be the last of several.
        let is_only_save = self.save_count == 1 && self.best.is_none_or(|best| !best.may_be_late);
        if is_done && (is_only_save || are_all_paired) {
            return None;
        }
        let best = self.best?;
        let is_known = self
            .saves
            .iter()
            .any(|save| save.value_time == Some(best.time) && save.copy.is_none());
        let saves_around = self.saves_around(best.time);
        let after = saves_around.end - 1;
        let candidates: Vec<_> = saves_around
            .filter(|_| !is_known)
            .filter_map(|index| {
                let save = self
                    .saves
                    .get_mut(index)
                    .filter(|save| save.value_time != Some(best.time))?;
                Some((after - index, save.copy.take()?))
            })
            .collect();
        (self.has_assumed || !candidates.is_empty()).then_some(candidates)
    }

    /// The indexes of the saves to which a value of this time may belong.
    fn saves_around(&self, time: Duration) -> std::ops::Range<usize> {
        let may_be_late = self
            .latest
            .or(self.best)
            .is_none_or(|value| value.may_be_late);
        let after = self.saves.partition_point(|save| save.start < time);
        after.saturating_sub(if may_be_late { BEFORE_LATE_VALUE } else { 1 })..after + 1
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
