//! Training steps on several workers, and what happens when workers are added or lost.

use bonfire_collective::GroupError;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::spec::LARGE_MODEL_PARAMETERS;
use bonfire_engine::StepReport;
use bonfire_runtime::executor::trial::Position;
use serde::{Deserialize, Serialize};

use super::{Training, from_train_error};
use crate::executor::builtin::epoch_totals::EpochTotals;
use crate::executor::builtin::stopwatch::Activity;
use crate::executor::checkpoint_files::ChunkReader;

/// The state, besides the models, that a lagging worker receives from an up-to-date worker.
#[derive(Serialize, Deserialize)]
struct SharedState {
    step: u64,
    totals: Vec<(String, f64)>,
    last_report: Option<SharedReport>,
}

/// A [`StepReport`] without its metrics, which the receiver computes from the counts in `tally`.
#[derive(Serialize, Deserialize)]
struct SharedReport {
    loss: Option<f64>,
    loss_weight: f64,
    grad_norm: f64,
    lr: f64,
    samples: u64,
    marks: u64,
    tally: Vec<f64>,
}

impl SharedReport {
    fn new(report: &StepReport) -> SharedReport {
        SharedReport {
            loss: report.loss,
            loss_weight: report.loss_weight,
            grad_norm: report.grad_norm,
            lr: report.lr,
            samples: report.samples,
            marks: report.marks,
            tally: report.tally.clone(),
        }
    }
}

impl Training<'_> {
    /// Trains the current step together with the other workers. `None` if the attempt must end, or
    /// if this worker continues at another step.
    pub(super) fn step_together(
        &mut self,
        is_reported: bool,
        target_step: u64,
    ) -> Result<Option<StepReport>, AttemptEnd> {
        let Some(training_group) = &mut self.training_group else {
            return Ok(None);
        };

        match self
            .models
            .step_in_group(&self.trial, training_group, self.step, is_reported)?
        {
            Ok(step_report) => Ok(Some(step_report)),
            Err(error) => {
                let was_reporter = self.trial.is_reporter();
                let step_report = self.connect(Some(error), target_step)?;
                if !was_reporter && step_report.is_none() && self.trial.is_reporter() {
                    self.repeat_evaluation(target_step)?;
                }
                Ok(step_report)
            }
        }
    }

    /// Periodically compares the speed of the workers, and gives slow workers fewer shards.
    pub(super) fn balance(&mut self, target_step: u64) -> Result<(), AttemptEnd> {
        let must_limit_memory = self.models.parameters() as u64 >= LARGE_MODEL_PARAMETERS;
        if let Some(training_group) = &mut self.training_group
            && training_group.balance(&self.trial, must_limit_memory)
        {
            self.load(target_step)?;
        }
        Ok(())
    }

    /// The position after the last completed step.
    pub(super) fn position(&self, target_step: u64) -> Position {
        Position {
            step: self.step,
            epoch: self.step / self.steps_per_epoch,
            epoch_ends: self.step.is_multiple_of(self.steps_per_epoch),
            last: self.step == target_step,
        }
    }

    /// Repeats the last evaluation, because its result may never have been sent: the previous
    /// attempt, or the worker that reported results, may have ended first. The coordinator ignores
    /// a result that it already has.
    pub(super) fn repeat_evaluation(&mut self, target_step: u64) -> Result<(), AttemptEnd> {
        let position = self.position(target_step);
        if position.step > 0 && self.trial.is_reporter() && self.trial.evaluates_at(position) {
            self.caught_up = true; // makes this worker evaluate all rows without the others
            self.evaluate(position)?;
        }
        if position.epoch_ends {
            self.totals = EpochTotals::default();
        }
        Ok(())
    }

    /// Connects to the current workers, and gets their state if this worker is behind.
    ///
    /// `error`: why the workers have to connect again. Returns the report of a step that this
    /// worker had missed.
    pub(super) fn connect(
        &mut self,
        mut error: Option<GroupError>,
        target_step: u64,
    ) -> Result<Option<StepReport>, AttemptEnd> {
        self.models.stopwatch.begin(Activity::Exchange);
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
                Ok(()) => self.catch_up()?,
                Err(error) => Err(error),
            };
            match missed_step {
                Ok(step_report) => {
                    self.caught_up = step_report.is_some();
                    // The caller will count the missed step as completed. The batches must already
                    // begin after that step, so advance the counter only while they are set up.
                    self.step += u64::from(step_report.is_some());
                    let loaded = self.load(target_step);
                    self.step -= u64::from(step_report.is_some());
                    return loaded.map(|()| step_report);
                }
                Err(new_error) => error = Some(new_error),
            }
        }
    }

    /// Catches up with the worker that is furthest ahead. If that worker was exactly one step
    /// ahead, returns the report of the missed step.
    fn catch_up(&mut self) -> Result<Result<Option<StepReport>, GroupError>, AttemptEnd> {
        let Some(training_group) = &mut self.training_group else {
            return Ok(Ok(None));
        };

        let steps = match training_group.gather_steps(self.step) {
            Ok(steps) if steps.lowest == steps.highest => return Ok(Ok(None)),
            Ok(steps) => steps,
            Err(error) => return Ok(Err(error)),
        };

        if training_group.is_source(&steps) {
            let state = SharedState {
                step: self.step,
                totals: self.totals.to_manifest(),
                last_report: training_group.last_report().map(SharedReport::new),
            };
            let state = postcard::to_vec(&state).map_err(|e| failed(Failure::Io, e))?;
            let snapshots = self.models.snapshots().map_err(from_train_error)?;
            return Ok(training_group.send_state(&state, snapshots)?.map(|()| None));
        }

        // Load nothing until the whole state has arrived: this worker still needs its own state if
        // the sender is lost during the transfer.
        let is_behind = self.step < steps.highest;
        let mut parts = match training_group.receive_state(&steps, is_behind) {
            Ok(parts) if is_behind => parts.into_iter(),
            Ok(_) => return Ok(Ok(None)),
            Err(error) => return Ok(Err(error)),
        };
        let mut next_part = || parts.next().unwrap_or_default();
        let state: SharedState =
            postcard::from_bytes(&next_part().concat()).map_err(|e| failed(Failure::Io, e))?;

        for trainer in self.models.trainers() {
            let weights = next_part().concat();
            let loaded = trainer.load_from(weights, &mut ChunkReader::new(next_part().into_iter()));
            loaded.map_err(from_train_error)?;
        }

        let last_report = state.last_report.map(|report| StepReport {
            loss: report.loss,
            loss_weight: report.loss_weight,
            grad_norm: report.grad_norm,
            lr: report.lr,
            samples: report.samples,
            marks: report.marks,
            metrics: self.models.metrics_of(&report.tally),
            tally: report.tally,
            ..StepReport::default()
        });
        training_group.keep_report(last_report.clone());

        if last_report.is_some() && state.step == self.step + 1 {
            return Ok(Ok(last_report));
        }

        self.step = state.step;
        self.saved_step = state.step;
        self.totals = EpochTotals::from_manifest(&state.totals);
        eprintln!("continues from step {}", self.step);
        Ok(Ok(None))
    }
}
