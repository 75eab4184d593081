//! An attempt that trains a built-in model. If several workers train together, one of them is the
//! reporter: only the reporter sends results and writes checkpoints.

mod advice;
mod distributed;
mod failure;
mod metrics;
mod objective;
mod save;
mod timing;

use std::thread::JoinHandle;
use std::time::Instant;

use bonfire_domain::Digest;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::model::metric::TEST_PREFIX;
use bonfire_domain::numerics::{self, is_repeatable, is_same};
use bonfire_domain::spec::{DeviceSpec, MODEL_PARAMETERS};
use bonfire_engine::{StepReport, TrainError};
use bonfire_runtime::executor::trial::{Position, Trial};
use bonfire_runtime::protocol::ends::before_uploads;

use super::bin_cache::BinCache;
use super::epoch_totals::{EpochTotals, RowCount};
use super::hold::wait_while_held;
use super::model_data::EvalSplit;
use super::models::Models;
use super::stopwatch::Activity;
use super::threads::ThreadControl;
use super::training_group::TrainingGroup;
use crate::executor::checkpoint_files::{self, LoadError};
pub(in crate::executor) use failure::from_train_error;
use objective::explain_missing;
use timing::TimeReports;

/// Trains from the checkpoint or the start to `order.target_epoch` epochs.
pub fn run(trial: Trial<'_>, numerics: &str, bins: &mut BinCache) -> AttemptEnd {
    let mut training = match Training::start(trial, numerics.to_owned()) {
        Ok(training) => training,
        Err(end) => {
            eprintln!("before the first step: {}", before_uploads(&end));
            return end;
        }
    };

    training.log_start();
    let result = training.run(bins);

    // A checkpoint that is being written belongs to this attempt, so it is reported before the end.
    let write_result = training.finish_writing();
    training.report_last_time();

    let end = match (result, write_result) {
        (Ok(AttemptEnd::Reached | AttemptEnd::Yielded), Err(end)) | (Err(end), _) => end,
        (Ok(end), _) => end,
    };
    eprintln!("at step {}: {}", training.step, before_uploads(&end));
    end
}

struct Training<'a> {
    trial: Trial<'a>,
    models: Models,
    /// The row count and checksum that an epoch has if it uses each row once.
    rows_per_epoch: RowCount,
    /// Set if several workers train the model.
    training_group: Option<TrainingGroup>,
    /// Whether this worker has just caught up by one step. The other workers have then already
    /// evaluated and saved after this step.
    caught_up: bool,
    steps_per_epoch: u64,
    /// Number of completed steps.
    step: u64,
    /// Step of the last checkpoint, or 0.
    saved_step: u64,
    /// Best value of the objective.
    best: Option<f64>,
    /// The best value since this attempt began, which excludes the values of a fork's parent.
    best_of_attempt: Option<f64>,
    /// Whether the state is bit-identical to that of a trial that was never interrupted.
    exact: bool,
    numerics: String,
    /// The digest of the trial's spec.
    spec: Digest,
    totals: EpochTotals,
    /// Writes a checkpoint while training continues.
    writer: Option<JoinHandle<std::io::Result<()>>>,
    /// When metrics were last reported.
    last_report: Instant,
    /// Number of samples since `last_report`.
    samples: u64,
    /// The number of threads of the attempt's own slots. Borrowed threads are left out, because
    /// they would make the manifests of equal checkpoints differ.
    own_threads: u32,
    time_reports: TimeReports,
}

/// The results of an evaluation.
#[derive(Default)]
struct Evaluation {
    metrics: Vec<(String, f64)>,
    /// The value of the objective.
    value: Option<f64>,
    /// Whether `value` may be the trial's best value.
    may_be_best: bool,
}

impl<'a> Training<'a> {
    fn start(trial: Trial<'a>, numerics: String) -> Result<Training<'a>, AttemptEnd> {
        let (device, numerics) = match &trial.begin.gpu {
            Some(gpu) => (
                gpu.device.clone(),
                numerics::on_gpu(&numerics, &gpu.numerics),
            ),
            None => (DeviceSpec::Cpu, numerics),
        };

        let threads = ThreadControl::start(&trial);
        let models = Models::open(&trial.spec, &device, &trial.begin.data, threads)?;
        let mut training = Training {
            steps_per_epoch: models.steps_per_epoch(),
            rows_per_epoch: models.rows_per_epoch(),
            models,
            training_group: None,
            caught_up: false,
            spec: Digest::of(trial.spec.canonical().as_bytes()),
            numerics,
            trial,
            step: 0,
            saved_step: 0,
            best: None,
            best_of_attempt: None,
            exact: true,
            totals: EpochTotals::default(),
            writer: None,
            last_report: Instant::now(),
            samples: 0,
            own_threads: bonfire_engine::threads() as u32,
            time_reports: TimeReports::default(),
        };

        training.models.stopwatch.begin(Activity::Checkpoint);
        training.resume()?;
        training.models.stopwatch.begin(Activity::Data);
        Ok(training)
    }

    /// Logs a description of the trial.
    fn log_start(&self) {
        let manifest = self.models.manifest();
        let from_step = match self.step {
            0 => String::new(),
            step => format!("; from step {step}"),
        };

        let gpu = self.trial.begin.gpu.as_ref();
        let on_gpu = gpu.map_or(String::new(), |gpu| format!(" on {}", gpu.numerics));
        eprintln!(
            "{} with {} weights{on_gpu}; {} rows of train and {} of valid, {} steps an epoch{from_step}",
            self.trial.spec.model.kind(),
            self.models.parameters(),
            manifest.train.rows,
            manifest.valid.rows,
            self.steps_per_epoch,
        );

        if let Some(note) = numerics::precision_note(&self.trial.spec, &[&self.numerics]) {
            eprintln!("{note}");
        }

        let begin = &self.trial.begin;
        let is_sharded = self.models.has_lanes();
        if begin.data.iter().any(|data| data.remote.is_some()) {
            if begin.member.is_some() && is_sharded {
                eprintln!("this worker's share of the rows is read in pieces")
            } else {
                eprintln!("the rows do not fit into this worker's cache, and are read in pieces")
            }
        }
    }

    /// Continues from the checkpoint in the order. Without a checkpoint, loads the weights of
    /// `model.from`, if the spec has that setting.
    fn resume(&mut self) -> Result<(), AttemptEnd> {
        let Some(from) = &self.trial.begin.order.from else {
            return match &self.trial.spec.continuation.source {
                Some(source) => self.models.start_from(source, &self.trial.begin.data),
                None => Ok(()),
            };
        };

        let damaged =
            |detail: String| failed(Failure::DamagedCheckpoint { step: from.step }, detail);
        let Some(checkpoint) = &self.trial.begin.resume else {
            return Err(damaged("it has no manifest".into()));
        };

        let manifest = &checkpoint.manifest;
        if manifest
            .prepared
            .is_some_and(|prepared| prepared != self.models.data_digest())
        {
            let detail = format!(
                "the checkpoint at step {} was trained on other data",
                from.step
            );
            return Err(failed(Failure::Unusable, detail));
        }

        let is_same_spec = manifest.spec == self.spec;
        for (model, trainer) in self.models.trainers().enumerate() {
            let loaded = checkpoint_files::read(checkpoint, model, |weights, state| {
                trainer.load_from(weights, state)
            })
            .map_err(|error| match error {
                // The disk of this machine has failed. The checkpoint may be intact.
                LoadError::Read { .. } => failed(Failure::Io, error),
                error => damaged(error.to_string()),
            })?;
            loaded.map_err(|error| match error {
                TrainError::Saved(error) if is_same_spec => damaged(error.to_string()),
                error => failed(Failure::Unusable, error),
            })?;
        }

        // The spec differs if the trial is a fork or trains longer than planned. The data and the
        // batch size are always the same.
        self.step = manifest.step;
        self.saved_step = self.step;
        self.totals = EpochTotals::from_manifest(&manifest.metrics);

        // A fork does not inherit its parent's best value.
        self.best = if is_same_spec { manifest.best } else { None };
        self.exact = manifest.exact
            && is_repeatable(&self.trial.spec)
            && is_same(&manifest.numerics, &self.numerics);
        Ok(())
    }

    /// Trains up to the target epoch. Both `Ok` and `Err` say how the attempt ends; `Err` lets `?`
    /// end it early.
    fn run(&mut self, bins: &mut BinCache) -> Result<AttemptEnd, AttemptEnd> {
        self.trial.report_started(self.step);
        self.trial.outbox.flush();

        let order = &self.trial.begin.order;
        let end_of_target = order.target_epoch.saturating_mul(self.steps_per_epoch);
        let target_step = end_of_target.min(order.until_step.unwrap_or(u64::MAX));
        self.models.bin_rows(&self.trial, bins)?;

        match &self.trial.begin.member {
            Some(member) => {
                self.training_group = Some(TrainingGroup::new(&self.trial, member)?);
                let is_reported = self.is_reported();
                if let Some(step_report) = self.connect(None, target_step)?
                    && self
                        .complete_step(step_report, is_reported, target_step)?
                        .epoch_ends
                {
                    self.totals = EpochTotals::default();
                }
            }
            None => self.load(target_step)?,
        }

        // The previous attempt may have had no time to evaluate after its last step.
        let from = self.trial.begin.order.from.as_ref();
        if from.is_some_and(|from| from.step == self.step && from.value.is_none()) {
            self.repeat_evaluation(target_step)?;
        }

        if self.trial.begin.order.from.is_none() && self.step == 0 {
            self.evaluate_source()?;
        }

        self.last_report = Instant::now();
        while self.step < target_step {
            wait_while_held(self.step, || {
                self.trial.inbox.has_interrupt() || self.trial.requested_end().is_some()
            });
            if let Some(save) = self.trial.requested_end() {
                if save && self.step > self.saved_step {
                    self.write_checkpoint(Evaluation::default())?;
                }
                return Ok(AttemptEnd::on_order(save));
            }

            let Some(position) = self.step_once(target_step)? else {
                continue;
            };

            let evaluation = self.evaluate_if_scheduled(position);
            if let Err(AttemptEnd::Yielded) = evaluation {
                self.write_checkpoint(Evaluation::default())?;
            }

            let evaluation = evaluation?;
            if position.epoch_ends {
                self.totals = EpochTotals::default();
            }

            let checkpoint = self.trial.spec.checkpoint;
            let keeps_as_best = evaluation.may_be_best && checkpoint.keep_best > 0;
            if position.last || position.completes(checkpoint.every) || keeps_as_best {
                self.write_checkpoint(evaluation)?;
            }

            self.report_time();
            self.trial.report_progress();
        }

        Ok(AttemptEnd::Reached)
    }

    /// Evaluates and saves the weights of `model.from`, which may be better than all that follow.
    fn evaluate_source(&mut self) -> Result<(), AttemptEnd> {
        let spec = &self.trial.spec;
        let is_judged =
            spec.objective.metric.starts_with("valid.") && spec.checkpoint.keep_best > 0;
        if !spec.is_warm_start() || !is_judged || !self.trial.is_reporter() {
            return Ok(());
        }

        self.caught_up = true; // makes this worker evaluate all rows without the others
        let evaluation = self.evaluate(Position {
            step: 0,
            epoch: 0,
            epoch_ends: false,
            last: false,
        })?;
        self.write_checkpoint(evaluation)
    }

    /// Takes this worker's part in the evaluation, if the spec asks for one at this position.
    fn evaluate_if_scheduled(&mut self, position: Position) -> Result<Evaluation, AttemptEnd> {
        if !self.trial.evaluates_at(position) {
            Ok(Evaluation::default())
        } else if self.trial.is_reporter() {
            self.evaluate(position)
        } else if !self.caught_up {
            self.help_evaluate(position)
        } else {
            Ok(Evaluation::default())
        }
    }

    /// Trains one step, and returns the position after it. `None` if there was no step: either the
    /// workers had to connect again, or the attempt must end.
    fn step_once(&mut self, target_step: u64) -> Result<Option<Position>, AttemptEnd> {
        self.balance(target_step)?;

        let wait_start = Instant::now();
        if !self.models.wait_for_rows(&self.trial, self.step)? {
            return Ok(None);
        }
        if let Some(training_group) = &mut self.training_group {
            let waited = wait_start.elapsed();
            training_group.record_work(waited, waited);
        }

        self.caught_up = false;
        let is_reported = self.is_reported();
        let step_report = match self.training_group {
            Some(_) => match self.step_together(is_reported, target_step)? {
                Some(step_report) => step_report,
                None => return Ok(None),
            },
            None => self.models.step(&self.trial, self.step, is_reported)?,
        };
        self.complete_step(step_report, is_reported, target_step)
            .map(Some)
    }

    /// Whether the metrics of the current step are read and reported.
    fn is_reported(&self) -> bool {
        let every = u64::from(self.trial.spec.train.log_every.max(1));
        self.models.ends_epoch(self.step) || (self.step + 1).is_multiple_of(every)
    }

    /// Counts the current step as completed, adds it to the epoch, and reports it if it is logged.
    fn complete_step(
        &mut self,
        mut step_report: StepReport,
        is_reported: bool,
        target_step: u64,
    ) -> Result<Position, AttemptEnd> {
        self.models.rescale_tally(self.step, &mut step_report.tally);
        if is_reported || self.models.must_read_steps() {
            self.add_unread_steps()?;
        }
        self.add_to_epoch(&step_report)?;

        self.step += 1;
        let position = self.position(target_step);
        self.samples += step_report.samples;
        self.totals.add_rows(step_report.samples, step_report.marks);
        if is_reported {
            self.report_step(position, &step_report);
        }
        Ok(position)
    }

    /// Starts to create batches from the current step on.
    fn load(&mut self, target_step: u64) -> Result<(), AttemptEnd> {
        self.models
            .load(self.step, target_step, self.training_group.as_ref())
    }

    /// Evaluates a share of the rows for the worker that reports the results.
    fn help_evaluate(&mut self, position: Position) -> Result<Evaluation, AttemptEnd> {
        if let Some(training_group) = &mut self.training_group {
            self.models.help_evaluate(
                &self.trial,
                EvalSplit::Valid,
                position.step,
                training_group,
            )?;
        }
        Ok(Evaluation::default())
    }

    fn evaluate(&mut self, position: Position) -> Result<Evaluation, AttemptEnd> {
        // After this worker has caught up, the other workers are already past this evaluation.
        let training_group = if self.caught_up {
            None
        } else {
            self.training_group.as_mut()
        };
        let split = EvalSplit::Valid;
        let metrics: Vec<(String, f64)> = self
            .models
            .evaluate(&self.trial, split, position.step, training_group)?
            .into_iter()
            .map(|(name, value)| (format!("valid.{name}"), value))
            .collect();
        self.report_metrics(position, metrics.clone());

        if self.trial.spec.objective.metric.starts_with("train.") {
            self.add_unread_steps()?;
        }

        let objective = &self.trial.spec.objective;
        let mut judged_metrics = metrics.clone();
        judged_metrics.push((MODEL_PARAMETERS.to_owned(), self.models.parameters() as f64));

        let value = judged_metrics
            .iter()
            .find(|(key, _)| *key == objective.metric)
            .map(|(_, value)| *value)
            .or_else(|| self.train_metric(&objective.metric));

        // Within an epoch, training metrics may not be known yet.
        let must_have_value = objective.metric.starts_with("valid.")
            || (position.epoch_ends && self.totals.loss().is_some());
        if value.is_none() && must_have_value {
            let detail = explain_missing(&objective.metric, &judged_metrics);
            return Err(failed(Failure::Unusable, detail));
        }

        let mut may_be_best = false;
        if let Some(value) = value {
            if !value.is_finite() {
                let detail = format!("{} is {value}", objective.metric);
                return Err(failed(
                    Failure::NonFinite {
                        step: position.step,
                    },
                    detail,
                ));
            }
            may_be_best = self.record_value(value);
            if may_be_best && self.models.has_test() {
                judged_metrics.extend(self.evaluate_test()?);
            }
            self.trial
                .report_evaluation(position, value, judged_metrics);
        }

        self.trial.outbox.flush();
        // The number of samples per second does not include the time for evaluations.
        self.last_report = Instant::now();
        self.samples = 0;
        Ok(Evaluation {
            metrics,
            value,
            may_be_best,
        })
    }

    /// Computes the metrics on the test rows. These metrics are stored only with the trial's best
    /// value, so that nobody optimizes for them.
    fn evaluate_test(&mut self) -> Result<Vec<(String, f64)>, AttemptEnd> {
        let metrics = self
            .models
            .evaluate(&self.trial, EvalSplit::Test, self.step, None)?;
        Ok(metrics
            .into_iter()
            .map(|(name, value)| (format!("{TEST_PREFIX}{name}"), value))
            .collect())
    }
}
