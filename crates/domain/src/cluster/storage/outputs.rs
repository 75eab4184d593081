//! Tracks the stored outputs of trials, and which trials of a search are beaten. Outputs change no
//! result, so any attempt may deliver its outputs at any time.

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
    #[serde(with = "crate::cluster::snapshot::named_fields::compact")]
    sets: Vec<StoredSet>,
    deleted: Vec<String>,
    /// Notes on the files that are still on a worker. Has an entry for each member that has made a
    /// delivery.
    left: BTreeMap<Attempt, Vec<String>>,
    /// The first part that a rank of an attempt has delivered. The parts of the attempt's other
    /// ranks are compared with this part.
    first_part: Option<(Attempt, RankPart)>,
}

/// A stored set of output files. Snapshots store this type with postcard, so the type must never
/// change.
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
                Some((of, first)) if *of == attempt => {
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
        self.named
            .outputs
            .trials
            .get(&number)
            .map_or(&[], |trial| &trial.sets)
    }

    pub fn all_outputs(&self) -> impl Iterator<Item = &StoredSet> {
        self.named.outputs.sets()
    }

    /// Notes on the files of a trial that the fleet has not stored. Notes on files that are still
    /// on a worker come first.
    pub fn not_kept(&self, number: u32) -> Vec<String> {
        let outputs = self.named.outputs.trials.get(&number);
        let left = outputs
            .into_iter()
            .flat_map(|trial| trial.left.values().rev().flatten());
        let deleted = outputs.into_iter().flat_map(|trial| &trial.deleted);
        let of_events = self.kept.notes.get(&number).into_iter().flatten();
        left.chain(of_events).chain(deleted).cloned().collect()
    }

    /// A note on outputs that are still on a worker, and that were written by attempt `first` or a
    /// later attempt.
    pub(in crate::cluster) fn left_on_worker(
        &self,
        number: u32,
        first: Attempt,
    ) -> Option<&String> {
        let left = self.named.outputs.trials.get(&number)?.left.iter();
        left.filter(|(attempt, _)| attempt.without_member() >= first)
            .find_map(|(_, notes)| notes.first())
    }

    /// A note on outputs that were deleted instead of stored.
    pub(in crate::cluster) fn deleted_outputs(&self, number: u32) -> Option<&String> {
        self.named.outputs.trials.get(&number)?.deleted.first()
    }

    /// Whether every member of a trial's last attempt has delivered its outputs.
    pub(crate) fn has_delivered(&self, trial: &Trial) -> bool {
        let members = trial.history.last().map_or(0, |last| last.attempt.member());
        let delivered = self
            .named
            .outputs
            .trials
            .get(&trial.number)
            .into_iter()
            .flat_map(|of| of.left.keys());
        delivered
            .filter(|one| one.without_member() == trial.attempt)
            .count()
            > usize::from(members)
    }

    /// Whether another trial is permanently the better choice, and has large files of its own.
    /// Without the second condition, a trial that was stopped before it wrote its model would
    /// displace the only model. `trial` must have reported its last value.
    fn is_beaten(&self, trial: &Trial) -> bool {
        let holders = &self.named.outputs.holders;
        if !self.spec.other_objectives().is_empty() {
            return self.is_dominated(trial);
        }

        // When the sweep has ended, `search.confirm` may have chosen a winner other than the trial
        // with the best value.
        match self
            .state
            .is_terminal()
            .then(|| self.best_trial())
            .flatten()
        {
            Some((_, winner)) if winner == trial.number => return false,
            Some((_, winner)) if holders.contains(&winner) && trial.state != TrialState::Failed => {
                return true;
            }
            _ => {}
        }

        // The first repeat stands in for a candidate that has already lost its files.
        if let Some(repeat) = self.repeat(trial.number) {
            return holders.contains(&repeat.of) || repeat.seed != self.seed_of(0);
        }

        // A trial that has failed after its training cannot win, but its files may be the best
        // model. So the value that the trial has reported counts.
        let own = match trial.state {
            TrialState::Failed => trial.value.filter(|value| value.is_finite()),
            _ => self.competing_value(trial),
        };

        let goal = self.spec.objective.goal;
        let mut rivals = self
            .ended_holders()
            .filter_map(|rival| Some((self.competing_value(&rival)?, rival.number)));
        // If values are equal, the trial with the lower number wins.
        rivals.any(|(value, number)| {
            own.is_none_or(|own| {
                goal.order(value, own)
                    .then(number.cmp(&trial.number))
                    .is_lt()
            })
        })
    }

    /// With several objectives: whether another trial with large files is at least as good as
    /// `trial` in all objectives, and better in one.
    fn is_dominated(&self, trial: &Trial) -> bool {
        let values = |trial: &Trial| {
            self.objective_values(trial)
                .filter(|_| self.may_be_on_front(trial))
        };
        let own = values(trial);
        let goals = self.spec.goals();
        let mut rivals = self.ended_holders().filter_map(|rival| values(&rival));
        rivals.any(|rival| {
            own.as_ref().is_none_or(|own| {
                !bonfire_search::front(&goals, &[&own[..], &rival[..]]).contains(&0)
            })
        })
    }

    fn ended_holders(&self) -> impl Iterator<Item = std::borrow::Cow<'_, Trial>> {
        let holders = self
            .named
            .outputs
            .holders
            .iter()
            .filter_map(|number| self.trial(*number));
        holders.filter(|trial| trial.state.is_terminal())
    }

    fn facts_of(&self, trial: &Trial, writer: &Writer) -> AttemptFacts {
        let attempt = writer.id.attempt.without_member();
        let record = |number: u32| {
            trial
                .history
                .iter()
                .find(|one| one.attempt.without_member().0 == number)
        };

        let is_running = trial.is_current(attempt);
        // Only the first member reports values, so the other members cannot know that the last
        // value has come.
        let has_last_value = writer.id.attempt.member() == 0
            && match trial.stop_request {
                None => writer.has_finished && trial.target_epoch >= self.last_target(),
                Some(StopRequest::Yield) => false,
                Some(_) => true,
            };

        // A trial whose value is a mean over instances can be ranked only when the trial is
        // completed.
        let is_final = trial.state.is_terminal()
            || (is_running && has_last_value && !self.spec.is_mean_over_instances());

        let checkpoints = trial
            .checkpoints
            .iter()
            .filter(|one| one.attempt == attempt);
        let stored_steps: Vec<u64> = checkpoints.map(|one| one.step).collect();
        let continued = record(attempt.0 + 1)
            .map(|next| next.from_step)
            .filter(|step| *step > 0);

        let sets = self.outputs(trial.number);
        let own = || {
            sets.iter()
                .filter(|set| set.attempt == writer.id.attempt)
                .map(|set| &set.files)
        };

        AttemptFacts {
            is_running,
            is_broken: record(attempt.0).is_none_or(|own| own.failed_or_lost()),
            is_cancelled: trial.stop_request == Some(StopRequest::Cancel)
                || trial.state == TrialState::Cancelled,
            competes: self.spec.has_objective(),
            is_beaten: is_final && self.is_beaten(trial),
            newest_step: stored_steps.iter().copied().chain(continued).max(),
            stored_steps,
            stored_files: own().map(FileSet::files).sum(),
            stored_bytes: own()
                .flat_map(FileSet::blobs)
                .map(|blob| blob.bytes)
                .fold(0, u64::saturating_add),
            entries_left: ARTIFACTS_MAX
                .saturating_sub(sets.iter().map(|set| set.files.entries.len()).sum()),
        }
    }
}

impl Cluster {
    pub fn standing_of(&self, writer: &Writer) -> WriterStatus {
        let id = writer.id.trial;
        let Some(sweep) = self.sweep(id.sweep) else {
            return if id.sweep.0 < self.sweeps.next {
                WriterStatus::SweepDeleted
            } else {
                WriterStatus::Unknown
            };
        };

        let is_ours = writer
            .trial
            .as_ref()
            .is_none_or(|name| *name == sweep.label_of(id.number));
        let trial = sweep
            .trial(id.number)
            .filter(|trial| is_ours && writer.id.attempt.without_member() <= trial.attempt);
        trial.map_or(WriterStatus::Unknown, |trial| {
            WriterStatus::Known(sweep.facts_of(&trial, writer))
        })
    }

    /// Stores all files of a delivery, or none. Repeating a delivery changes nothing.
    pub(in crate::cluster) fn deliver(&mut self, delivery: Delivery, at: WallMs) -> Outcome {
        let id = delivery.writer.id.trial;
        let attempt = delivery.writer.id.attempt;
        let is_known = matches!(self.standing_of(&delivery.writer), WriterStatus::Known(_));
        let (sweep, trial) = self
            .sweep(id.sweep)
            .zip(self.trial(id))
            .filter(|_| is_known)
            .ok_or(Refusal::NoSuchTrial)?;

        let is_lost = trial
            .history
            .last()
            .is_some_and(|last| matches!(last.ended, Some((_, AttemptEnd::Lost(_)))));
        let is_late = is_lost || trial.attempt != attempt.without_member();

        let is_new = |files: &FileSet| {
            let mut known = sweep.outputs(id.number).iter();
            files.files() > 0 && !known.any(|set| set.attempt == attempt && set.files == *files)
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
        if is_late && delivery.writer.has_finished && !sets.is_empty() {
            let name = sweep.label_of(id.number);
            let number = attempt.without_member().0;
            let text = format!(
                "attempt {number} of {name} had finished on a worker that counted as lost. Its files are stored now, but change no result; \
                 get them with: bonfire trial artifact get {name} attempt-{number}"
            );
            sweep
                .findings
                .add_warning(id.number, "finished-while-lost".to_owned(), text);
        }

        let Outputs { trials, holders } = &mut sweep.named.outputs;
        holders.extend(sets.iter().any(|set| set.is_large).then_some(id.number));
        let outputs = Arc::make_mut(trials.entry(id.number).or_default());
        outputs.sets.extend(sets);
        outputs.left.insert(attempt, delivery.left);
        delivery
            .deleted
            .into_iter()
            .for_each(|note| outputs.note_deleted(note));

        if outputs.add_parts(attempt.without_member(), delivery.parts) {
            sweep.findings.add_warning(
                id.number,
                "unsharded-save".to_owned(),
                UNSHARDED.to_owned(),
            );
        }

        self.free_beaten(id.sweep);
        Ok(vec![])
    }

    /// Removes the large files of the trials that have ended and are beaten.
    pub(in crate::cluster) fn free_beaten(&mut self, id: SweepId) {
        let Some(sweep) = self
            .sweeps
            .all
            .get_mut(&id)
            .filter(|sweep| sweep.named.outputs.holders.len() > 1)
        else {
            return;
        };

        let beaten = sweep.ended_holders().filter(|trial| sweep.is_beaten(trial));
        for number in beaten.map(|trial| trial.number).collect::<Vec<u32>>() {
            sweep.named.outputs.holders.remove(&number);
            let outputs = Arc::make_mut(sweep.named.outputs.trials.entry(number).or_default());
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
