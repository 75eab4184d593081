//! Training steps on several workers, and what happens when workers are added or lost.

use bonfire_collective::GroupError;
use bonfire_domain::fault::{AttemptEnd, Failure, failed};
use bonfire_engine::{Saved, StepReport};
use serde::{Deserialize, Serialize};

use super::{Training, from_train_error};
use crate::executor::epoch_totals::EpochTotals;
use crate::executor::models::SavedModel;
use crate::executor::trial::Position;

/// The state that a new worker gets from another one.
#[derive(Serialize, Deserialize)]
struct SharedState {
    step: u64,
    totals: Vec<(String, f64)>,
    models: Vec<SavedModel>,
}

impl Training<'_> {
    /// Trains the current step together with the other workers. `None` if the attempt must end, or if this worker continues at another
    /// step.
    pub(super) fn step_together(
        &mut self,
        report: bool,
        until: u64,
    ) -> Result<Option<StepReport>, AttemptEnd> {
        let Some(training_group) = &mut self.training_group else {
            return Ok(None);
        };
        match self
            .models
            .step_with(&self.trial, training_group, self.step, report)?
        {
            Ok(step_report) => Ok(Some(step_report)),
            Err(error) => {
                let was_reporter = self.trial.is_reporter();
                let step_report = self.connect(Some(error), report, until)?;
                if !was_reporter && step_report.is_none() && self.trial.is_reporter() {
                    self.repeat_evaluation(until)?;
                }
                Ok(step_report)
            }
        }
    }

    /// The position after the last completed step.
    pub(super) fn position(&self, until: u64) -> Position {
        Position {
            step: self.step,
            epoch: self.step / self.steps_per_epoch,
            epoch_ends: self.step.is_multiple_of(self.steps_per_epoch),
            last: self.step == until,
        }
    }

    /// Repeats the last evaluation, because the previous attempt or reporter may have ended before it sent the result. The coordinator
    /// ignores a result that it already has.
    pub(super) fn repeat_evaluation(&mut self, until: u64) -> Result<(), AttemptEnd> {
        let at = self.position(until);
        if at.step > 0 && self.trial.is_reporter() && self.trial.evaluates_at(at) {
            self.caught_up = true; // the other workers do not help
            self.evaluate(at)?;
        }
        if at.epoch_ends {
            self.totals = EpochTotals::default();
        }
        Ok(())
    }

    /// Connects to the current workers, and gets what this worker is missing: the last gradient sum, or the whole state.
    ///
    /// `error`: why the workers have to connect again. Returns the report of a step that this worker had missed.
    pub(super) fn connect(
        &mut self,
        mut error: Option<GroupError>,
        report: bool,
        until: u64,
    ) -> Result<Option<StepReport>, AttemptEnd> {
        loop {
            if let Some(error) = &error {
                eprintln!("{error}");
            }
            let Some(training_group) = &mut self.training_group else {
                return Ok(None);
            };
            let Some(connected) = training_group.connect(&self.trial, error.as_ref())? else {
                return Ok(None);
            };
            let missed_step = match connected {
                Ok(()) => self.catch_up(report)?,
                Err(error) => Err(error),
            };
            match missed_step {
                Ok(step_report) => {
                    self.caught_up = step_report.is_some();
                    // The caller counts the missed step, but the batches must already begin after it.
                    self.step += u64::from(step_report.is_some());
                    let loaded = self.load(until);
                    self.step -= u64::from(step_report.is_some());
                    return loaded.map(|()| step_report);
                }
                Err(new_error) => error = Some(new_error),
            }
        }
    }

    /// Catches up with the most advanced worker. If that worker was one step ahead, returns the report of this step.
    fn catch_up(
        &mut self,
        report: bool,
    ) -> Result<Result<Option<StepReport>, GroupError>, AttemptEnd> {
        let sizes = self.models.sizes(self.step);
        let Some(training_group) = &mut self.training_group else {
            return Ok(Ok(None));
        };
        let steps = match training_group.gather_steps(self.step) {
            Ok(steps) if steps.lowest == steps.highest => return Ok(Ok(None)),
            Ok(steps) => steps,
            Err(error) => return Ok(Err(error)),
        };
        let is_behind = self.step < steps.highest;
        if steps.highest - steps.lowest == 1 {
            let sum = match training_group.share_sum(&steps, sizes) {
                Ok(sum) if is_behind => sum,
                Ok(_) => return Ok(Ok(None)),
                Err(error) => return Ok(Err(error)),
            };
            let step_report = self.models.apply_sum(self.step, &sum, report);
            training_group.keep_sum(sum);
            let step_report = step_report.map_err(from_train_error)?;
            return Ok(Ok(Some(step_report)));
        }
        let (models, totals, step) = (&mut self.models, &self.totals, self.step);
        let received = training_group.share_state(&steps, || {
            let state = SharedState {
                step,
                totals: totals.to_manifest(),
                models: models.saved()?,
            };
            postcard::to_stdvec(&state).map_err(|e| failed(Failure::Io, e))
        });
        let bytes = match received? {
            Ok(bytes) if is_behind => bytes,
            Ok(_) => return Ok(Ok(None)),
            Err(error) => return Ok(Err(error)),
        };
        let state: SharedState =
            postcard::from_bytes(&bytes).map_err(|e| failed(Failure::Io, e))?;
        let read = |model: usize| {
            let saved = state.models.get(model).cloned();
            let (weights, optimizer) = saved.unwrap_or_default();
            Ok(Saved { weights, optimizer })
        };
        self.models.restore(read, from_train_error)?;
        self.step = state.step;
        self.saved_step = state.step;
        self.totals = EpochTotals::from_manifest(&state.totals);
        eprintln!("continues from step {}", self.step);
        Ok(Ok(None))
    }
}
