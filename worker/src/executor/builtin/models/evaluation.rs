//! Evaluates the models of a trial, on one worker or several.

use bonfire_domain::batch::Batch;
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_engine::MetricName;
use bonfire_runtime::executor::trial::Trial;

use super::{Model, Models};
use crate::executor::builtin::model_data::EvalSplit;
use crate::executor::builtin::predictions::Predictions;
use crate::executor::builtin::stopwatch::Activity;
use crate::executor::builtin::train::from_train_error;
use crate::executor::builtin::training_group::TrainingGroup;

/// The sum of a metric over the models that report it.
struct MetricSum {
    name: MetricName,
    sum: f64,
    count: f64,
}

impl Models {
    /// Computes the metrics on a split of the data, as the mean over all models. Other workers
    /// evaluate some of the rows ([`Models::help_evaluate`]). If another worker fails, this worker
    /// evaluates the failed worker's rows.
    ///
    /// # Errors
    /// How the attempt ends, after an error or an order to end.
    pub fn evaluate(
        &mut self,
        trial: &Trial<'_>,
        split: EvalSplit,
        step: u64,
        mut training_group: Option<&mut TrainingGroup>,
    ) -> Result<Vec<(MetricName, f64)>, AttemptEnd> {
        if !trial.spec.has_validation() {
            return Ok(Vec::new());
        }

        self.stopwatch.begin(Activity::Evaluation);
        let mut sums: Vec<MetricSum> = Vec::new();
        for Model { data, trainer, .. } in &mut self.models {
            let workers = training_group.as_ref().map_or(1, |group| group.size());
            let shares = data.divide(split, workers);
            let predictions = Predictions::new(trial, data, trainer.predictions_per_row());

            // This worker evaluates the first share. The other workers send their predictions for
            // the rest, which are received only after the first share is done.
            let other_batches = std::iter::once(shares[0].end..data.rows(split))
                .filter(|rows| !rows.is_empty())
                .flat_map(|rows| {
                    let received = training_group.as_mut().map(|group| {
                        group.receive_predictions(step, predictions.values_per_row(), &shares)
                    });
                    predictions.batches(split, rows, received.unwrap_or_default())
                });
            let mut batches = data
                .read(trial, split, shares[0].clone())?
                .chain(other_batches);

            let mut read_result = Ok(());
            let mut next_batch = |batch: &mut Batch| match trial
                .continue_evaluation()
                .and_then(|()| batches.next().transpose())
            {
                Ok(Some(next)) => {
                    self.threads.adjust_for_evaluation(trial);
                    *batch = next;
                    true
                }
                end => {
                    read_result = end.map(drop);
                    false
                }
            };
            let metrics = trainer.evaluate(&mut next_batch);

            read_result?;
            for (name, value) in metrics.map_err(from_train_error)? {
                match sums.iter_mut().find(|metric| metric.name == name) {
                    Some(metric) => {
                        metric.sum += value;
                        metric.count += 1.0;
                    }
                    None => sums.push(MetricSum {
                        name,
                        sum: value,
                        count: 1.0,
                    }),
                }
            }
        }

        Ok(sums
            .into_iter()
            .map(|metric| (metric.name, metric.sum / metric.count))
            .collect())
    }

    /// Evaluates this worker's share of the rows, and sends the predictions to the first worker.
    ///
    /// # Errors
    /// As [`Models::evaluate`].
    pub fn help_evaluate(
        &mut self,
        trial: &Trial<'_>,
        split: EvalSplit,
        step: u64,
        training_group: &mut TrainingGroup,
    ) -> Result<(), AttemptEnd> {
        if !trial.spec.has_validation() {
            return Ok(());
        }

        self.stopwatch.begin(Activity::Evaluation);
        for Model { data, trainer, .. } in &mut self.models {
            let share = training_group.own_share(&data.divide(split, training_group.size()));
            let predictions = Predictions::new(trial, data, trainer.predictions_per_row());
            let mut values = Vec::new();
            for batch in data.read(trial, split, share)? {
                trial.continue_evaluation()?;
                self.threads.adjust_for_evaluation(trial);
                let mut batch = batch?;
                predictions.append_labels(&batch, &mut values);
                values.append(&mut trainer.predict(&mut batch).map_err(from_train_error)?);
            }
            training_group.send_predictions(step, &values);
        }
        Ok(())
    }
}
