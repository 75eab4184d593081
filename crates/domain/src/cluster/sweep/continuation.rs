//! Continues training on purpose: longer, as a fork, or from an imported checkpoint. These commands
//! record the stages of the trials (see `trial/stages.rs`), and pin the checkpoints that continuing
//! must not cost.

use bonfire_search::Assignment;

use crate::cluster::trial::stages::{TrainingRecord, continue_with};
use crate::cluster::{AttemptRecord, Cluster, Outcome, StopRequest, Sweep, Trial, TrialState};
use crate::id::{Attempt, Digest, LogIndex, SweepId, TrialId, WallMs};
use crate::messages::command::Command;
use crate::messages::effect::Refusal;
use crate::model::checkpoint::Checkpoint;
use crate::model::fault::{AttemptEnd, Failure};
use crate::numerics;
use crate::spec::{Limits, Period, TrainingStage};

/// So many trials are searched for one that shows the usual length.
const PEERS_MAX: u32 = 16;
/// The topics of the warnings about a continuation that has not trained.
const DAMAGED_START: &str = "damaged-checkpoint";
const NO_STEP: &str = "no-step";
/// Workers use this topic too, if they know the epoch of the checkpoint.
const BEGINS_ANEW: &str = "begins-anew";

/// What must be recorded of a trial before its plan changes.
struct PastTraining {
    number: u32,
    stages: Vec<TrainingStage>,
    /// The step of the checkpoint with which the trial has completed.
    completed_step: Option<u64>,
}

impl Cluster {
    /// See [`Command::WithoutStages`].
    pub(in crate::cluster) fn apply_without_stages(&mut self, command: Command) -> Outcome {
        let index = self.applied;
        match command {
            Command::ControlSweep { sweep, action, at } => self.control_sweep(sweep, action, at),
            Command::ControlTrial { trial, action, at } => self.control_trial(trial, action, at),
            Command::Fork {
                request,
                parent,
                step,
                parameters,
                at,
                ..
            } => {
                let to_the_end = |_: &mut Sweep, _, epochs| Some(epochs);
                self.fork(
                    request,
                    parent.sweep,
                    parameters,
                    at,
                    |sweep, parameters| {
                        sweep.create_fork(index, (parent.number, step), parameters, to_the_end)
                    },
                )
            }
            _ => Err(Refusal::wrong_state("unchanged", "leave out the stages")),
        }
    }

    pub(in crate::cluster) fn train_longer(
        &mut self,
        id: TrialId,
        epochs: u32,
        at: WallMs,
    ) -> Outcome {
        // The stages of a fork without a record follow from those of its ancestors.
        let is_affected = |trial: &Trial| trial.number == id.number || trial.parent.is_some();
        let past = self.sweep_mut(id.sweep)?.past_training(is_affected);
        let effects = self.train_to(id, epochs, at)?;
        self.sweep_mut(id.sweep)?.record_past(past);
        Ok(effects)
    }

    pub(in crate::cluster) fn lengthen_sweep(
        &mut self,
        id: SweepId,
        limits: Limits,
        at: WallMs,
    ) -> Outcome {
        let has_trained = |trial: &Trial| !trial.history.is_empty() || trial.parent.is_some();
        let past = self.sweep_mut(id)?.past_training(has_trained);
        let effects = self.extend(id, limits, at)?;
        self.sweep_mut(id)?.record_past(past);
        Ok(effects)
    }

    /// Records a changed plan when the attempt that follows the plan begins. In a sweep with an
    /// imported checkpoint, a trial without checkpoints gets that checkpoint.
    pub(in crate::cluster) fn prepare_start(
        &mut self,
        id: TrialId,
        class: &str,
        at: WallMs,
    ) -> Result<(), Refusal> {
        let sweep = self.sweep_mut(id.sweep)?;
        let added = sweep.add_imported_checkpoint(id.number, class, at)?;

        if !sweep.stored_stages(id.number).is_empty() {
            let trial = sweep.live_trial(id.number).ok_or(Refusal::NoSuchTrial)?;
            let stages = sweep.planned_stages(trial);
            sweep.training_record_mut(id.number).stages = stages;
        }

        self.library.blobs.add_references(&added);
        Ok(())
    }
}

impl Sweep {
    fn past_training(&self, is_affected: impl Fn(&Trial) -> bool) -> Vec<PastTraining> {
        // The clients of external trials decide how they train.
        if self.spec.is_external() {
            return Vec::new();
        }
        let past = |trial: &Trial| PastTraining {
            number: trial.number,
            stages: self.past_stages(trial),
            completed_step: completed_step(trial),
        };
        let trials = self.trials();
        let affected = trials.iter().filter(|trial| is_affected(trial));
        affected.map(|trial| past(trial)).collect()
    }

    fn record_past(&mut self, past: Vec<PastTraining>) {
        for trial in past {
            let live = self.live_trial(trial.number);
            let continues = live.is_some_and(|live| !live.state.is_terminal());
            let record = self.training_record_mut(trial.number);
            record.stages = trial.stages;
            if continues {
                record.pinned_steps.extend(trial.completed_step);
            }
        }
    }

    /// Like [`Sweep::create_fork`], for a user's fork with a length of its own.
    pub(in crate::cluster) fn create_fork_with_stages(
        &mut self,
        index: LogIndex,
        parent: (u32, u64),
        parameters: Assignment,
        epochs: Option<u32>,
    ) -> Result<Vec<Digest>, Refusal> {
        let (source, checkpoint) = self.fork_origin(parent)?;
        let length = epochs.unwrap_or_else(|| self.planned_epochs(&source));
        if checkpoint.epoch >= u64::from(length) {
            let problem = format!(
                "its checkpoint is at epoch {} of {length}, so there is nothing left to train: give it more with bonfire trial fork --epochs N, \
                 or fork an earlier checkpoint (TRIAL@STEP, see bonfire checkpoint list)",
                checkpoint.epoch
            );
            return Err(Refusal::NoFork { problem });
        }

        // An unchanged fork goes through the later stages of its parent, too.
        let mut stages = self.planned_stages(&source);
        let is_unchanged = epochs.is_none() && parameters == source.parameters;
        if !is_unchanged || !self.spec.has_own_loop() {
            let own_stage = TrainingStage {
                from_step: checkpoint.step,
                epochs: length,
                parameters: parameters.clone(),
            };
            continue_with(&mut stages, own_stage);
        }

        let has_own_length = length != self.spec.train.epochs;
        let record = TrainingRecord {
            stages,
            own_epochs: has_own_length.then_some(length),
            seed: self.own_seed(source.number),
            ..TrainingRecord::default()
        };
        *self.training_record_mut(self.next) = record;

        // With `checkpoint.keep.trials`, a better fork would cost its parent all checkpoints.
        if let Some(step) = completed_step(&source) {
            self.training_record_mut(source.number)
                .pinned_steps
                .insert(step);
        }
        Ok(self.add_fork(index, &source, checkpoint, parameters, length.into()))
    }

    /// Gives the first trial the stages in the spec, if there are any. Returns its parameters.
    pub(in crate::cluster) fn take_stages_of_spec(
        &mut self,
        number: u32,
        sampled: Assignment,
    ) -> Assignment {
        let stages = &self.spec.continuation.stages;
        let (0, Some(last)) = (number, stages.last()) else {
            return sampled;
        };
        let parameters = last.parameters.clone();
        let stages = stages.clone();
        self.training_record_mut(number).stages = stages;
        parameters
    }

    /// Returns the blobs that the trial now refers to.
    ///
    /// - `class`: the numerics class of the attempt that begins.
    fn add_imported_checkpoint(
        &mut self,
        number: u32,
        class: &str,
        at: WallMs,
    ) -> Result<Vec<Digest>, Refusal> {
        let Some(imported) = self.spec.continuation.checkpoint.clone() else {
            return Ok(Vec::new());
        };
        let is_same_class = !self.spec.has_own_loop()
            || (numerics::is_repeatable(&self.spec)
                && numerics::is_same(&imported.numerics, class));
        self.training_record_mut(number)
            .pinned_steps
            .insert(imported.step);

        let trial = self.live_mut(number)?;
        let mut added = Vec::new();
        if trial.checkpoints.is_empty() {
            let checkpoint = Checkpoint {
                step: imported.step,
                epoch: imported.epoch,
                attempt: Attempt::NONE,
                manifest: Some(imported.manifest),
                chunks: imported.chunks,
                value: None,
                written: at,
            };
            added.extend(checkpoint.blobs().map(|blob| blob.digest));
            trial.checkpoints.push(checkpoint);
        }
        if trial
            .last_checkpoint()
            .is_some_and(|last| last.step == imported.step)
        {
            trial.exact &= imported.exact && is_same_class;
        }
        Ok(added)
    }

    pub(in crate::cluster) fn is_pinned(&self, number: u32, step: u64) -> bool {
        self.training_record(number)
            .is_some_and(|record| record.pinned_steps.contains(&step))
    }

    /// The steps of the checkpoints that a trial keeps besides its newest and its best.
    pub(in crate::cluster) fn retained_steps(&self, number: u32) -> Vec<u64> {
        let Some(record) = self.training_record(number) else {
            return Vec::new();
        };
        let mut steps: Vec<u64> = record.pinned_steps.iter().copied().collect();
        if self.spec.checkpoint.keep_every.is_some() {
            steps.extend(&record.periodic_steps);
        }
        steps
    }

    /// The best checkpoint of a restarted program within the usual epochs. A later one may turn
    /// out not to count.
    pub(in crate::cluster) fn best_planned_checkpoint(&self, number: u32) -> Option<u64> {
        let trial = self.live_trial(number)?;
        self.training_count(trial)?.restored?;
        let epochs = if self.spec.has_planned_length() {
            u64::from(self.planned_epochs(trial))
        } else {
            let mut peers = (0..self.next.min(PEERS_MAX)).filter_map(|other| self.trial(other));
            peers
                .find(|peer| peer.state == TrialState::Completed && peer.history.len() == 1)?
                .epochs()
        };
        let last = trial.checkpoints.iter().rfind(|one| one.epoch <= epochs)?;
        self.best_checkpoint_up_to(trial, last.step)
    }

    /// Counts a new checkpoint for `checkpoint.keep.every`.
    pub(in crate::cluster) fn count_save(&mut self, number: u32, checkpoint: &Checkpoint) {
        let policy = self.spec.checkpoint;
        let Some(every) = policy.keep_every else {
            return;
        };
        let Checkpoint { step, epoch, .. } = *checkpoint;
        let last = self.live_trial(number).and_then(Trial::last_checkpoint);
        let is_regular = match policy.every {
            Period::Steps(steps) => step > 0 && step.is_multiple_of(steps),
            Period::Epochs(epochs) => {
                epoch > last.map_or(0, |last| last.epoch) && epoch.is_multiple_of(epochs.into())
            }
            Period::Never => true,
        };
        if policy.counts_regular_saves && self.spec.has_own_loop() && !is_regular {
            return;
        }

        let record = self.training_record_mut(number);
        record.saves_since_periodic += 1;
        if record.saves_since_periodic >= every {
            record.saves_since_periodic = 0;
            record.periodic_steps.insert(step);
        }
    }

    /// Warns if the first value of a program that got an imported checkpoint is that of epoch 1.
    pub(in crate::cluster) fn check_first_value(&mut self, number: u32) {
        if self.spec.program.is_none() || self.spec.continuation.checkpoint.is_none() {
            return;
        }
        let has_begun_anew = |trial: &Trial| {
            trial.parent.is_none() && matches!(trial.observations[..], [first] if first.epoch == 1)
        };
        if self.live_trial(number).is_some_and(has_begun_anew) {
            let text = "the program has begun with epoch 1, so it seems to ignore the checkpoint that it was given. It must load \
                        {resume}, BONFIRE_RESUME, or the match of checkpoint.files";
            self.diagnostics
                .add_warning(number, BEGINS_ANEW.to_owned(), text.to_owned());
        }
    }

    /// What the end of an attempt means for a trial with a record. Returns the end that counts.
    pub(in crate::cluster) fn judge_end(
        &mut self,
        number: u32,
        attempt: Attempt,
        end: AttemptEnd,
    ) -> AttemptEnd {
        let current = self
            .live_trial(number)
            .filter(|trial| trial.is_current(attempt));
        let (Some(trial), Some(_)) = (current, self.training_record(number)) else {
            return end;
        };
        let saved_step = trial.last_checkpoint().map_or(0, |last| last.step);
        let stage_end = self.earlier_stage(trial).map(|(_, end)| end);

        match &end {
            AttemptEnd::Reached if stage_end.is_some_and(|end| saved_step >= end) => {
                // In the logs of version 0.5.0, attempts go past the end of a stage.
                if let Ok(trial) = self.live_mut(number) {
                    trial.exact &= Some(saved_step) == stage_end;
                }
                return AttemptEnd::Yielded;
            }
            AttemptEnd::Reached if self.spec.program.is_some() && has_taken_no_step(trial) => {
                let text = "its program has ended without training further. The program must take its last epoch from bonfire, as \
                            {epochs} in the command or from the library, which needs train.epochs in the spec";
                self.diagnostics
                    .add_warning(number, NO_STEP.to_owned(), text.to_owned());
            }
            AttemptEnd::Failed {
                failure: Failure::DamagedCheckpoint { step },
                detail,
            } if self.is_pinned(number, *step) => {
                let text = format!(
                    "cannot continue, because the checkpoint at step {step} is damaged: {detail}. The checkpoint is kept, and its \
                     weights may be intact: export them, or start from them with model.from"
                );
                if let Ok(trial) = self.live_mut(number) {
                    trial.reason = Some(text.as_str().into());
                    trial.request_stop(StopRequest::Cancel);
                }
                self.diagnostics
                    .add_warning(number, DAMAGED_START.to_owned(), text);
            }
            _ => {}
        }
        end
    }
}

fn completed_step(trial: &Trial) -> Option<u64> {
    match trial.state {
        TrialState::Completed => trial.last_checkpoint().map(|last| last.step),
        _ => None,
    }
}

/// Whether the latest attempt has continued a checkpoint, and has neither reported nor saved
/// anything after that checkpoint. An attempt after a loss may rightly have nothing left to do.
fn has_taken_no_step(trial: &Trial) -> bool {
    let Some((latest, earlier)) = trial.history.split_last() else {
        return false;
    };
    let has_ended_well =
        |record: &AttemptRecord| matches!(record.ended, Some((_, AttemptEnd::Reached)));
    let reported = trial
        .observations
        .iter()
        .map(|observation| observation.step);
    let saved = trial.checkpoints.iter().map(|checkpoint| checkpoint.step);
    latest.from_step > 0
        && earlier.last().is_none_or(has_ended_well)
        && trial.epochs() < trial.target_epoch
        && reported.chain(saved).all(|step| step <= latest.from_step)
}
