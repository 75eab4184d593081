//! Adds each step to the training metrics of its epoch, and reports the logged steps.

use std::time::Instant;

use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::model::metric::{Point, ROWS_COMPLETE, ROWS_COUNTED};
use bonfire_engine::{StepReport, TrainError};
use bonfire_runtime::executor::trial::Position;
use bonfire_runtime::machine::clock;

use super::{Training, from_train_error};

/// The name of the training loss.
pub(super) const TRAIN_LOSS: &str = "train.loss";

impl Training<'_> {
    /// Adds the loss and the counts of a report to the totals of the epoch.
    ///
    /// # Errors
    /// Ends the attempt if the loss is not finite. Trainers check only the loss of logged steps.
    pub(super) fn add_to_epoch(&mut self, report: &StepReport) -> Result<(), AttemptEnd> {
        if report.loss.is_some_and(|loss| !loss.is_finite()) {
            return Err(from_train_error(TrainError::NonFinite {
                step: self.step,
                what: "loss",
            }));
        }
        self.totals.add_metrics(report);
        Ok(())
    }

    /// Adds the steps whose loss and counts are still on the GPU to the totals of the epoch.
    pub(super) fn add_unread_steps(&mut self) -> Result<(), AttemptEnd> {
        for report in self.models.read_steps().map_err(from_train_error)? {
            self.add_to_epoch(&report)?;
        }
        Ok(())
    }

    /// At the end of an epoch, the metrics cover the whole epoch. Within an epoch, they cover the
    /// last batch.
    pub(super) fn report_step(&mut self, position: Position, step_report: &StepReport) {
        let seconds = self.last_report.elapsed().as_secs_f64().max(1e-9);
        let mut values = vec![
            ("lr".to_owned(), step_report.lr),
            ("grad_norm".to_owned(), step_report.grad_norm),
            (
                "samples_per_second".to_owned(),
                self.samples as f64 / seconds,
            ),
        ];

        let (loss, metrics) = if position.epoch_ends {
            let metrics = self.models.metrics_of(self.totals.tally());
            (self.totals.loss(), metrics)
        } else {
            (step_report.loss, step_report.metrics.clone())
        };
        values.extend(loss.map(|loss| (TRAIN_LOSS.to_owned(), loss)));

        if position.epoch_ends
            && let Some(count) = self.totals.row_count()
        {
            values.push((ROWS_COUNTED.to_owned(), count.rows as f64));
            let is_complete = f64::from(count == self.rows_per_epoch);
            values.push((ROWS_COMPLETE.to_owned(), is_complete));

            let measured = self.totals.measured_rows();
            if measured < count.rows && self.trial.is_reporter() {
                eprintln!(
                    "the training metrics of epoch {} cover only {measured} of its {} rows, because an earlier release of bonfire began it",
                    position.epoch, count.rows
                );
            }
        }

        for (name, value) in metrics {
            values.push((format!("train.{name}"), value));
        }

        self.last_report = Instant::now();
        self.samples = 0;
        self.report_metrics(position, values);
        self.trial.outbox.flush();
    }

    pub(super) fn report_metrics(&self, position: Position, values: Vec<(String, f64)>) {
        let time = clock::wall();
        let epoch = position.step as f64 / self.steps_per_epoch as f64;
        let point = |(key, value)| Point {
            key,
            step: position.step,
            epoch,
            value,
            time,
        };
        self.trial
            .report_points(values.into_iter().map(point).collect());
    }
}
