//! Tracks the output files that workers have stored for trials. A worker hands in the outputs of
//! one member as a *delivery*. Outputs change no result, so any attempt may deliver at any time.
//!
//! *Large files* are the outputs beyond the usual limit. A trial of a search loses its large files
//! when it is *beaten*: another trial with large files is better for good.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster::{
    ARTIFACTS_MAX, Cluster, NOT_KEPT_NOTES_MAX, ONLY_FOR_THE_BEST, Outcome, StopRequest, Sweep,
    Trial, TrialState, not_kept_note,
};
use crate::id::{Attempt, Digest, SweepId, WallMs};
use crate::messages::effect::Refusal;
use crate::model::fault::AttemptEnd;
use crate::model::outputs::{AttemptFacts, Delivery, FileSet, RankPart, Writer, WriterStatus};

const UNSHARDED: &str = "the ranks have passed different files to bonfire.save, but a checkpoint has only those of rank 0. If each rank \
has a part of the model, call bonfire.save(..., shard=True). What the other ranks have saved last is among the trial's artifacts";

/// The topic of a warning.
pub(in crate::cluster) const FINISHED_WHILE_LOST: &str = "finished-while-lost";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Outputs {
    /// Keyed by trial number. Copies of the state share the values.
    trials: BTreeMap<u32, Arc<TrialOutputs>>,
    /// The trials that have large files.
    holders: BTreeSet<u32>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct TrialOutputs {
    /// The stored sets of files, oldest first.
    #[serde(with = "crate::model::encoding::compact")]
    sets: Vec<StoredSet>,
    /// Notes on the files that were deleted instead of stored.
    deleted: Vec<String>,
    /// Notes on the files that are still on a worker. Has an entry for each member that has made a
    /// delivery.
    left: BTreeMap<Attempt, Vec<String>>,
    /// Describes the files that one rank (a process of the program) has passed to `bonfire.save`.
    /// This is the first such part that the attempt has delivered. The parts of the other ranks are
    /// compared with it.
    first_part: Option<(Attempt, RankPart)>,
}

/// A stored set of output files.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredSet {
    pub attempt: Attempt,
    pub added: WallMs,
    /// Whether the files arrived after the attempt was lost or replaced. The file names then begin
    /// with `attempt-N/`.
    pub is_late: bool,
    is_large: bool,
    pub files: FileSet,
}

impl Outputs {
    pub(crate) fn sets(&self) -> impl Iterator<Item = &StoredSet> {
        self.trials.values().flat_map(|trial| &trial.sets)
    }

    pub(in crate::cluster) fn digests(&self) -> Vec<Digest> {
        self.sets().flat_map(|set| digests_of(&set.files)).collect()
    }

    /// Gives the plain names to the files of a reinstated attempt. A worker that returns may
    /// deliver files before the leader has given the attempt back.
    pub(in crate::cluster) fn change_winner(
        &mut self,
        number: u32,
        winner: Attempt,
        losers: &BTreeSet<Attempt>,
    ) {
        let Some(outputs) = self.trials.get_mut(&number) else {
            return;
        };
        for set in &mut Arc::make_mut(outputs).sets {
            let attempt = set.attempt.without_member();
            set.is_late = attempt != winner && (set.is_late || losers.contains(&attempt));
        }
    }
}

impl TrialOutputs {
    fn note_deleted(&mut self, note: String) {
        if self.deleted.len() < NOT_KEPT_NOTES_MAX && !self.deleted.contains(&note) {
            self.deleted.push(note);
        }
    }

    /// Returns whether two ranks of the attempt have saved different parts.
    fn add_parts(&mut self, attempt: Attempt, parts: Vec<RankPart>) -> bool {
        let mut differs = false;
        for part in parts {
            match &self.first_part {
                Some((first_attempt, first)) if *first_attempt == attempt => {
                    differs |= first.place != part.place && first.content != part.content
                }
                _ => self.first_part = Some((attempt, part)),
            }
        }
        differs
    }
}

impl Sweep {
    /// The stored sets of files of a trial, oldest first.
    pub fn outputs(&self, number: u32) -> &[StoredSet] {
        self.outputs
            .trials
            .get(&number)
            .map_or(&[], |trial| &trial.sets)
    }

    pub fn all_outputs(&self) -> impl Iterator<Item = &StoredSet> {
        self.outputs.sets()
    }

    /// Notes on the files of a trial that the fleet has not stored. Notes on files that are still
    /// on a worker come first.
    pub fn not_kept(&self, number: u32) -> Vec<String> {
        let outputs = self.outputs.trials.get(&number);
        let on_workers = outputs
            .into_iter()
            .flat_map(|trial| trial.left.values().rev().flatten());
        let deleted = outputs.into_iter().flat_map(|trial| &trial.deleted);
        let from_events = self.large_outputs.notes.get(&number).into_iter().flatten();
        on_workers
            .chain(from_events)
            .chain(deleted)
            .cloned()
            .collect()
    }

    /// The first trial with outputs that only a worker has, and the note on them.
    pub fn first_left_on_worker(&self) -> Option<(u32, &String)> {
        let mut trials = self.outputs.trials.iter();
        trials.find_map(|(number, trial)| Some((*number, trial.left.values().flatten().next()?)))
    }

    /// A note on outputs that are still on a worker, and that were written by attempt `first` or a
    /// later attempt.
    pub(in crate::cluster) fn left_on_worker(
        &self,
        number: u32,
        first: Attempt,
    ) -> Option<&String> {
        let outputs = self.outputs.trials.get(&number)?;
        outputs
            .left
            .iter()
            .filter(|(attempt, _)| attempt.without_member() >= first)
            .filter(|(attempt, _)| !self.is_overruled(number, **attempt))
            .find_map(|(_, notes)| notes.first())
    }

    /// The notes on outputs that were deleted instead of stored.
    pub(in crate::cluster) fn deleted_outputs(&self, number: u32) -> &[String] {
        let outputs = self.outputs.trials.get(&number);
        outputs.map_or(&[], |outputs| &outputs.deleted)
    }

    /// Whether this member of an attempt has made a delivery.
    pub(in crate::cluster) fn has_delivery_of(&self, number: u32, member: Attempt) -> bool {
        let outputs = self.outputs.trials.get(&number);
        outputs.is_some_and(|outputs| outputs.left.contains_key(&member))
    }

    /// Whether every member of a trial's last attempt has delivered its outputs.
    pub(crate) fn has_delivered(&self, trial: &Trial) -> bool {
        let last_member = trial.history.last().map_or(0, |last| last.attempt.member());
        let deliveries = self
            .outputs
            .trials
            .get(&trial.number)
            .into_iter()
            .flat_map(|outputs| outputs.left.keys())
            .filter(|member| member.without_member() == trial.attempt)
            .count();
        deliveries > usize::from(last_member)
    }

    /// Whether another trial is permanently the better choice, and has large files of its own.
    /// Without the second condition, a trial that was stopped before it wrote its model would
    /// displace the only model. `trial` must have reported its last value.
    fn is_beaten(&self, trial: &Trial) -> bool {
        let holders = &self.outputs.holders;
        if !self.spec.other_objectives().is_empty() {
            return self.is_dominated(trial);
        }

        // When the sweep has ended, `search.confirm` may have chosen a winner other than the trial
        // with the best value.
        match self.lasting_winner() {
            Some((_, winner)) if winner == trial.number => return false,
            Some((_, winner)) if holders.contains(&winner) && trial.state != TrialState::Failed => {
                return true;
            }
            _ => {}
        }

        // A candidate of `search.confirm` may already have lost its files. Its first repeat (a
        // rerun with another seed) then stands in for it. All other repeats are beaten.
        if let Some(repeat) = self.repeat(trial.number) {
            return holders.contains(&repeat.of) || repeat.seed != self.seed_of(0);
        }

        // A trial that has failed after its training cannot win, but its files may be the best
        // model. So the value that the trial has reported counts.
        let own_value = match trial.state {
            TrialState::Failed => trial.value.filter(|value| value.is_finite()),
            _ => self.competing_value(trial),
        };

        let goal = self.spec.objective.goal;
        let mut rivals = self
            .ended_trials_with_large_files()
            .filter(|rival| self.has_lasting_value(rival))
            .filter_map(|rival| Some((self.competing_value(&rival)?, rival.number)));
        // If values are equal, the trial with the lower number wins.
        rivals.any(|(value, number)| {
            own_value.is_none_or(|own_value| {
                goal.order(value, own_value)
                    .then(number.cmp(&trial.number))
                    .is_lt()
            })
        })
    }

    /// With several objectives: whether another trial with large files is at least as good as
    /// `trial` in all objectives, and better in one.
    fn is_dominated(&self, trial: &Trial) -> bool {
        let values = |trial: &Trial| {
            let values = self.objective_values(trial)?;
            self.may_be_on_front(trial).then_some(values)
        };
        let own_values = values(trial);
        let goals = self.spec.goals();
        let mut rivals = self
            .ended_trials_with_large_files()
            .filter(|rival| self.has_lasting_value(rival))
            .filter_map(|rival| values(&rival));
        rivals.any(|rival| {
            own_values.as_ref().is_none_or(|own| {
                !bonfire_search::front(&goals, &[&own[..], &rival[..]]).contains(&0)
            })
        })
    }

    fn ended_trials_with_large_files(&self) -> impl Iterator<Item = std::borrow::Cow<'_, Trial>> {
        self.outputs
            .holders
            .iter()
            .filter_map(|number| self.trial(*number))
            .filter(|trial| trial.state.is_terminal())
    }

    fn facts_of(
        &self,
        trial: &Trial,
        writer: &Writer,
        named_by_steps: Vec<String>,
    ) -> AttemptFacts {
        let attempt = writer.id.attempt.without_member();
        let is_running = trial.is_current(attempt);
        // Only the first member reports values, so only that member can know that the trial has its
        // last value.
        let has_last_value = writer.id.attempt.member() == 0
            && match trial.stop_request {
                None => writer.has_finished && trial.target_epoch >= self.last_target(),
                Some(StopRequest::Yield) => false,
                Some(_) => true,
            };

        // A trial whose value is a mean over instances (folds or seeds) can be ranked only when the
        // trial is completed.
        let is_final = trial.state.is_terminal()
            || (is_running && has_last_value && !self.spec.is_mean_over_instances());

        let stored_steps: Vec<u64> = trial
            .checkpoints
            .iter()
            .filter(|checkpoint| checkpoint.attempt == attempt)
            .map(|checkpoint| checkpoint.step)
            .collect();
        // The next attempt has not continued from a checkpoint of an overruled attempt.
        let resumed_step = if self.is_overruled(trial.number, attempt) {
            None
        } else {
            trial
                .record_of(Attempt(attempt.0 + 1))
                .map(|next| next.from_step)
                .filter(|step| *step > 0)
        };

        let sets = self.outputs(trial.number);
        let writer_files = || {
            sets.iter()
                .filter(|set| set.attempt == writer.id.attempt)
                .map(|set| &set.files)
        };
        let stored_entries: usize = sets.iter().map(|set| set.files.entries.len()).sum();

        let is_broken = trial
            .record_of(attempt)
            .is_none_or(|record| record.failed_or_lost());
        let is_cancelled =
            trial.stop_request == Some(StopRequest::Cancel) || trial.state == TrialState::Cancelled;

        AttemptFacts {
            is_running,
            is_broken,
            is_cancelled,
            is_only_attempt: trial.attempt.0 == 1 && is_final && !is_broken && !is_cancelled,
            best_step: self.best_checkpoint(trial.number),
            competes: self.spec.has_objective(),
            is_beaten: is_final && self.is_beaten(trial),
            newest_step: stored_steps.iter().copied().chain(resumed_step).max(),
            stored_steps,
            stored_files: writer_files().map(FileSet::files).sum(),
            stored_bytes: writer_files()
                .flat_map(FileSet::blobs)
                .map(|blob| blob.bytes)
                .fold(0, u64::saturating_add),
            entries_left: ARTIFACTS_MAX.saturating_sub(stored_entries),
            named_by_steps,
        }
    }
}

impl Cluster {
    pub fn writer_status(&self, writer: &Writer) -> WriterStatus {
        let id = writer.id.trial;
        let Some(sweep) = self.sweep(id.sweep) else {
            return if id.sweep.0 < self.sweeps.next {
                WriterStatus::SweepDeleted
            } else {
                WriterStatus::Unknown
            };
        };

        let has_same_name = writer
            .trial
            .as_ref()
            .is_none_or(|name| *name == sweep.label_of(id.number));
        let trial = sweep.trial(id.number).filter(|trial| {
            has_same_name && writer.id.attempt.without_member() <= trial.highest_attempt()
        });
        trial.map_or(WriterStatus::Unknown, |trial| {
            WriterStatus::Known(sweep.facts_of(
                &trial,
                writer,
                self.paths_named_by_steps(sweep, id.number),
            ))
        })
    }

    /// Stores all files of a delivery, or none. Repeating a delivery changes nothing.
    pub(in crate::cluster) fn deliver(&mut self, delivery: Delivery, at: WallMs) -> Outcome {
        let id = delivery.writer.id.trial;
        let attempt = delivery.writer.id.attempt;
        let is_known = matches!(self.writer_status(&delivery.writer), WriterStatus::Known(_));
        let (sweep, trial) = self
            .sweep(id.sweep)
            .zip(self.trial(id))
            .ok_or(Refusal::NoSuchTrial)?;
        if !is_known {
            return Err(Refusal::NoSuchTrial);
        }

        let is_lost = matches!(trial.last_end(), Some(AttemptEnd::Lost(_)));
        let is_late = is_lost || trial.attempt != attempt.without_member();

        let is_new = |files: &FileSet| {
            let is_stored = |set: &StoredSet| set.attempt == attempt && set.files == *files;
            files.files() > 0 && !sweep.outputs(id.number).iter().any(is_stored)
        };
        let sets: Vec<StoredSet> = [(false, delivery.usual), (true, delivery.large)]
            .into_iter()
            .filter(|(_, files)| is_new(files))
            .map(|(is_large, files)| StoredSet {
                attempt,
                added: at,
                is_late,
                is_large,
                files,
            })
            .collect();

        let digests: Vec<Digest> = sets.iter().flat_map(|set| digests_of(&set.files)).collect();
        self.library.blobs.try_add_references(&digests)?;

        let sweep = self.sweep_mut(id.sweep)?;
        let is_overruled = sweep.is_overruled(id.number, attempt);
        if is_late && !is_overruled && delivery.writer.has_finished && !sets.is_empty() {
            let name = sweep.label_of(id.number);
            let number = attempt.without_member().0;
            let text = format!(
                "attempt {number} of {name} had finished on a worker that counted as lost. Its files are stored now, but change no result; \
                 get them with: bonfire trial artifact get {name} attempt-{number}"
            );
            sweep
                .diagnostics
                .add_warning(id.number, FINISHED_WHILE_LOST.to_owned(), text);
        }

        let Outputs { trials, holders } = &mut sweep.outputs;
        if sets.iter().any(|set| set.is_large) {
            holders.insert(id.number);
        }
        let outputs = Arc::make_mut(trials.entry(id.number).or_default());
        outputs.sets.extend(sets);
        outputs.left.insert(attempt, delivery.left);
        for note in delivery.deleted {
            outputs.note_deleted(note);
        }

        if outputs.add_parts(attempt.without_member(), delivery.parts) {
            sweep.diagnostics.add_warning(
                id.number,
                "unsharded-save".to_owned(),
                UNSHARDED.to_owned(),
            );
        }

        self.free_beaten_outputs(id.sweep);
        Ok(vec![])
    }

    /// Removes the large files of the trials that have ended and are beaten.
    pub(in crate::cluster) fn free_beaten_outputs(&mut self, id: SweepId) {
        let Some(sweep) = self.sweeps.get_mut(id) else {
            return;
        };
        if sweep.outputs.holders.len() <= 1 {
            return;
        }

        let beaten: Vec<u32> = sweep
            .ended_trials_with_large_files()
            .filter(|trial| sweep.is_beaten(trial))
            .map(|trial| trial.number)
            .collect();
        for number in beaten {
            sweep.outputs.holders.remove(&number);
            let outputs = Arc::make_mut(sweep.outputs.trials.entry(number).or_default());
            let mut names = Vec::new();
            for StoredSet { files, .. } in outputs.sets.extract_if(.., |set| set.is_large) {
                self.library.blobs.release(&digests_of(&files));
                names.extend(files.packed.map(|packed| format!("{} files", packed.files)));
                names.extend(files.entries.into_iter().map(|(name, _)| name));
            }
            outputs.note_deleted(not_kept_note(ONLY_FOR_THE_BEST, &names));
        }
    }
}

fn digests_of(files: &FileSet) -> Vec<Digest> {
    files.blobs().map(|blob| blob.digest).collect()
}
