//! What a Learner and a hand-written loop have in common: the workers, the position, checkpoints,
//! and the checks of rows and weights.
//!
//! A stage is one training of a program. The trial's epochs and steps count on through all stages.

mod finished;
mod rows;
mod start;
mod state;
mod weights;

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::{fs, process};

use bonfire_trial::{Error, Group, Position, Result, Trial};

use self::finished::{FinishedStages, OpenCheckpoint, StageStart};
pub use self::rows::{ROWS_DIFFER, tolerance_on};
pub use self::start::RemainingEpoch;
pub use self::state::{FirstPass, MetricHistory, ModuleForm, StateFile, TrainingState};
pub use self::weights::{VariableChecksum, WEIGHTS_DIFFER};
use crate::loader::LoaderHandle;
use crate::records::BoxedError;

const MARK_STAGES: &str = "use launch_stage or OwnLoop::stage for each stage but the last";

/// What the stage before has left. The group is missing if that stage is unfinished, has sent the
/// workers away, or has used all planned epochs.
static HANDOVER: Mutex<Option<(FinishedStages, Option<Group>)>> = Mutex::new(None);

/// Why the training loop has ended.
#[derive(Clone, Copy)]
pub enum TrainingEnd {
    Complete,
    /// The training has saved a checkpoint, and can continue.
    Stopped,
}

/// What the length of a stage counts.
#[derive(Clone, Copy, PartialEq)]
pub enum LengthUnit {
    Epochs,
    /// The loop has no epochs. To the fleet, each step is an epoch.
    Steps,
}

pub struct Stage {
    pub trial: &'static Trial,
    pub group: Group,
    pub state: TrainingState,
    /// The number of epochs of this stage.
    pub epochs: usize,
    pub unit: LengthUnit,
    pub train: Option<Arc<LoaderHandle>>,
    pub valid: Option<Arc<LoaderHandle>>,
    /// Whether no further stage is announced.
    is_last: bool,
    start: StageStart,
    finished: FinishedStages,
    last_checkpoint: Option<OpenCheckpoint>,
    saved_step: Option<u64>,
    /// The last step for which [`Stage::note_weights`] was called.
    noted_step: Option<u64>,
    have_weights_differed: bool,
}

impl Stage {
    /// `epochs`: as the program has set them.
    pub fn begin(epochs: usize, unit: LengthUnit, is_last: bool) -> Result<Stage> {
        let trial = Trial::current()?;
        let (finished, group) = match HANDOVER
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .replace(Default::default())
        {
            Some((finished, Some(group))) => (finished, group),
            Some((_, None)) if !trial.is_by_hand() => {
                return Err(Error::new(format!(
                    "another training begins, but the one before has not handed over to it: {MARK_STAGES}, and leave no loop with break"
                )));
            }
            _ => (FinishedStages::default(), Group::join(trial)?),
        };

        let start = finished.start_of_next(trial.resume());
        let mut stage = Stage {
            trial,
            group,
            state: TrainingState::default(),
            epochs,
            unit,
            train: None,
            valid: None,
            is_last: is_last && !matches!(start, StageStart::Skipped(_)),
            start,
            finished,
            last_checkpoint: None,
            saved_step: None,
            noted_step: None,
            have_weights_differed: false,
        };
        stage.follow_planned_epochs()?;
        Ok(stage)
    }

    fn planned_epochs(&self) -> Option<usize> {
        match self.unit {
            LengthUnit::Epochs => self.trial.epochs(),
            LengthUnit::Steps => self.trial.planned_steps(),
        }
    }

    /// The last stage gets the epochs that the earlier stages leave.
    fn follow_planned_epochs(&mut self) -> Result<()> {
        let Some(planned) = self.planned_epochs() else {
            return Ok(());
        };
        if self.is_skipped() {
            return Ok(());
        }

        let total = self.finished.epochs.saturating_add(self.epochs);
        if self.is_last && total != planned {
            let mut text = format!(
                "the spec plans {planned} epochs, which replace the program's {total}. A schedule of the learning rate keeps its own length: make both numbers equal"
            );
            if self.unit == LengthUnit::Steps {
                text += ". In OwnLoop::steps, each step counts as an epoch";
            } else if self.earlier_stages() == 0 {
                text += &format!(". If another training follows, {MARK_STAGES}");
            }
            self.trial.warn("epochs", &text)?;
            self.epochs = planned.saturating_sub(self.finished.epochs);
        } else if !self.is_last && total >= planned && !self.trial.is_by_hand() {
            return Err(Error::new(format!(
                "the stages before the last one have {total} epochs, but the spec plans only {planned} for all stages together: raise train.epochs"
            )));
        }
        Ok(())
    }

    pub fn earlier_stages(&self) -> usize {
        self.finished.checkpoints.len()
    }

    /// Whether this process trains no further step on several workers.
    pub fn is_last_of_process(&self, end: TrainingEnd) -> bool {
        self.is_last || matches!(end, TrainingEnd::Stopped)
    }

    pub fn is_skipped(&self) -> bool {
        matches!(self.start, StageStart::Skipped(_))
    }

    /// All workers must end after the same step. Only the first worker knows whether an epoch is
    /// validated.
    pub fn agree_on_end(&mut self, ends_early: bool) -> Result<Option<TrainingEnd>> {
        let has_all_epochs = self.trial.rank() == 0 && self.state.epochs >= self.epochs;
        let is_complete = ends_early || has_all_epochs || self.is_skipped();
        Ok(
            match self.group.any([is_complete, self.trial.should_stop()])? {
                [true, _] => Some(TrainingEnd::Complete),
                [_, true] => Some(TrainingEnd::Stopped),
                _ => None,
            },
        )
    }

    /// The position in the trial.
    pub fn position_of(&self, state: &TrainingState) -> Position {
        let own = state.position();
        Position {
            epoch: self.finished.epochs as f64 + own.epoch,
            step: self.finished.steps + own.step,
        }
    }

    pub fn is_save_due(&self) -> bool {
        self.trial.should_save(self.position_of(&self.state))
    }

    /// Whether a stage without any epoch must save nevertheless, because later checkpoints need a
    /// folder for each stage.
    pub fn lacks_checkpoint(&self) -> bool {
        self.epochs == 0 && self.last_checkpoint.is_none()
    }

    /// `write` adds the files of the loop, and returns the loop's part of `state.json`.
    pub fn save(
        &mut self,
        write: impl FnOnce(&Path) -> std::result::Result<StateFile, BoxedError>,
    ) -> Result<()> {
        let at = self.position_of(&self.state);
        if self.saved_step.replace(at.step) == Some(at.step) {
            return Ok(());
        }
        // Open files keep their space on the disk.
        self.last_checkpoint = None;
        self.trial.save(at, |folder| {
            let saved = StateFile {
                state: self.state.clone(),
                fingerprints: self.row_records(),
                ..write(folder)?
            };
            saved.write(folder)?;
            for (number, settings) in (1..).zip(bonfire_trial::configured_settings()) {
                let suffix = if number == 1 {
                    String::new()
                } else {
                    format!("-{number}")
                };
                fs::write(folder.join(format!("config{suffix}.json")), settings)?;
            }
            self.last_checkpoint = Some(OpenCheckpoint::open(folder)?);
            Ok(self.finished.copy_into(folder)?)
        })
    }

    /// Ends the process if the trial is stopped, and after the last stage on all workers but the
    /// first.
    pub fn finish(mut self, end: TrainingEnd) -> Result<()> {
        let is_stopped = matches!(end, TrainingEnd::Stopped);
        let trial = self.trial;
        let ends_trial = self.is_last && (trial.workers() > 1 || self.planned_epochs().is_some());
        let group = (!is_stopped && !ends_trial).then_some(self.group);
        if is_stopped {
            trial.exit_stopped();
        }
        if self.is_last && trial.rank() > 0 {
            process::exit(0);
        }
        // An interrupter may have ended the stage within an epoch.
        self.finished.epochs += self.state.epochs + usize::from(self.state.rows_done > 0);
        self.finished.steps += self.state.step;
        self.finished
            .checkpoints
            .push(self.last_checkpoint.unwrap_or_default());
        *HANDOVER.lock().unwrap_or_else(PoisonError::into_inner) = Some((self.finished, group));
        Ok(())
    }
}
