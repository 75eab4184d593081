//! The training loop. The steps, the optimiser, the schedule and the metrics are the user's.
//!
//! burn's metrics cannot be merged. So the first worker validates alone, and only its shards count for the metrics of the training rows.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bonfire_trial::{Batch, Error, Group, Position, Result, Trial};
use burn::data::dataloader::DataLoaderIterator;
use burn::optim::GradientsAccumulator;
use burn::tensor::Device;
use burn::train::{
    EventProcessorTraining, InferenceStep, Learner, LearnerEvent, LearnerModel, TrainLoader,
    TrainStep, TrainingComponents, TrainingItem, ValidLoader,
};

use super::checkpoint::{self, TrainingState};
use super::metrics::{self, TrialMetricLogger};
use crate::loader::{self, EpochRequest};

/// Time between two reports within an epoch.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// A stopped program has 50 seconds. A validation that goes on for this long is given up, so that the trained epoch can be saved.
const VALIDATION_GRACE: Duration = Duration::from_secs(10);

/// Why the training loop has ended.
#[derive(Clone, Copy)]
pub enum TrainingEnd {
    Complete,
    /// The training has saved a checkpoint, and can continue.
    Stopped,
}

/// One worker's training loop, which trains, validates, reports metrics and saves checkpoints.
pub struct TrainingLoop<'a, M: LearnerModel> {
    pub trial: &'static Trial,
    pub components: &'a mut TrainingComponents<M>,
    pub learner: &'a mut Learner<M>,
    pub metrics: &'a TrialMetricLogger,
    pub device: Device,
    pub group: Group,
    pub state: TrainingState,
    pub saved_step: Option<u64>,
    pub reported_at: Instant,
}

impl<M: LearnerModel> TrainingLoop<'_, M> {
    pub fn run(mut self, train: &TrainLoader<M>, valid: &ValidLoader<M>) -> Result<TrainingEnd> {
        let train = train.to_device(&self.device);
        let valid = valid.to_device(&self.device.clone().inner());
        let rows = train.num_items();
        if rows == 0 {
            return Err(Error::new("the dataset for training is empty"));
        }
        // Early stopping has no record, so the finished epochs are replayed.
        let mut has_converged = false;
        for epoch in self.components.checkpoint.unwrap_or(0) + 1..=self.state.epochs {
            has_converged = self.has_converged(epoch)?;
        }
        let mut end = self.agree_on_end(has_converged)?;
        loop {
            if let Some(end) = end {
                return Ok(end);
            }
            end = self.train_epoch(&train)?;
            if end.is_none() {
                let has_converged = self.trial.rank() == 0 && self.finish_epoch(&valid)?;
                if self.trial.rank() > 0 {
                    self.count_epoch();
                }
                end = self.agree_on_end(has_converged)?;
            }
            if self.trial.should_save(self.position()) || end.is_some() {
                self.save()?;
            }
        }
    }

    /// All workers must end after the same step. Only the first worker knows whether an epoch is validated.
    fn agree_on_end(&mut self, has_converged: bool) -> Result<Option<TrainingEnd>> {
        let interrupter = &self.components.interrupter;
        if let Some(error) = interrupter.error() {
            return Err(Error::new(error));
        }
        let is_last = self.trial.rank() == 0 && self.state.epochs >= self.components.num_epochs;
        let is_complete = has_converged || is_last || interrupter.should_stop();
        Ok(
            match self.group.any([is_complete, self.trial.should_stop()])? {
                [true, _] => Some(TrainingEnd::Complete),
                [_, true] => Some(TrainingEnd::Stopped),
                _ => None,
            },
        )
    }

    /// Returns `None` after the last batch.
    fn train_epoch(&mut self, loader: &TrainLoader<M>) -> Result<Option<TrainingEnd>> {
        let epoch = self.state.epochs + 1;
        let rows = loader.num_items();
        let request = EpochRequest {
            epoch,
            rows_done: Some(self.state.rows_done),
            seed: self.state.seed,
        };
        let (mut inputs, response) = loader::request(&**loader, request);
        let response = response.ok_or_else(|| {
            Error::new("the loader for training cannot continue within an epoch: build it with bonfire_burn::DataLoaderBuilder")
        })?;
        let batches = response.batches?;
        // A loader of the user's may wrap ours, together with others.
        if batches
            .last()
            .is_some_and(|last| last.positions.end != rows)
        {
            return Err(Error::new(
                "the loader for training combines several loaders: combine their datasets instead",
            ));
        }
        self.check_rows(rows, response.shuffle)?;
        // The checkpoint is from a validation that was given up.
        if batches.is_empty() {
            return Ok(None);
        }
        self.state.lacks_train_metrics = self.state.rows_done > 0;
        self.send(LearnerEvent::StartSplit {
            epoch_number: epoch,
            total_items: rows,
        })?;
        let mut steps = batches.chunks(self.components.grad_accumulation.unwrap_or(1));
        let mut end = None;
        while end.is_none()
            && let Some(step) = steps.next()
        {
            self.train_step(step, &mut *inputs)?;
            // The checkpoint of the last step comes after the validation.
            if steps.len() > 0 {
                self.report_progress()?;
                end = self.agree_on_end(false)?;
                if self.trial.should_save(self.position()) {
                    self.save()?;
                }
            }
        }
        self.send(LearnerEvent::EndSplit(epoch))?;
        Ok(end)
    }

    /// One update of the weights. With gradient accumulation, a step has several batches.
    fn train_step(
        &mut self,
        batches: &[Batch],
        inputs: &mut dyn DataLoaderIterator<<M as TrainStep>::Input>,
    ) -> Result<()> {
        let mut accumulated = GradientsAccumulator::new();
        for (number, batch) in (1..).zip(batches) {
            let model = self.learner.model();
            let mut outputs = Vec::new();
            let gradients = crate::gradients(&model, &mut self.group, batch, |shard| {
                let input = inputs
                    .next()
                    .ok_or_else(|| Error::new("the loader for training has left out batches"))?;
                self.device.seed(shard.seed);
                let output = self.learner.train_step(input.map_err(Error::new)?);
                outputs.push(output.item);
                Ok(output.grads)
            })?;
            accumulated.accumulate(&model, gradients);
            if number == batches.len() {
                self.learner.lr_step();
                self.learner.optimizer_step(accumulated.grads());
                self.state.step += 1;
            }
            self.state.rows_done = batch.positions.end;
            self.state.batches_done += 1;
            for output in outputs {
                let item = TrainingItem::new(
                    output,
                    inputs.progress(),
                    Some(self.state.batches_done),
                    Some(self.learner.lr_current()),
                );
                self.send(LearnerEvent::ProcessedItem(item))?;
            }
        }
        Ok(())
    }

    /// On the first worker: validates and reports an epoch. Returns whether early stopping ends the training.
    fn finish_epoch(&mut self, loader: &ValidLoader<M>) -> Result<bool> {
        let epoch = self.state.epochs + 1;
        if !self.validate(epoch, loader)? {
            return Ok(false);
        }
        self.send(LearnerEvent::EndEpoch(epoch))?;
        self.count_epoch();
        self.wait_for_metrics()?;
        let mut values = self.metrics.of_epoch(epoch);
        values.retain(|name, _| !(self.state.lacks_train_metrics && name.starts_with("train.")));
        self.report(values)?;
        if let Some(checkpointer) = &mut self.components.checkpointer {
            checkpointer.checkpoint(self.learner, epoch, &self.components.event_store);
        }
        self.has_converged(epoch)
    }

    /// Returns false if the validation is given up, because the training must end.
    fn validate(&mut self, epoch: usize, loader: &ValidLoader<M>) -> Result<bool> {
        let model = self.learner.model().valid();
        let seed = self.state.seed;
        let mut send = |event| {
            self.components
                .event_processor
                .process_valid(event)
                .map_err(Error::new)
        };
        send(LearnerEvent::StartSplit {
            epoch_number: epoch,
            total_items: loader.num_items(),
        })?;
        let (mut inputs, _) = loader::request(
            &**loader,
            EpochRequest {
                epoch,
                rows_done: None,
                seed,
            },
        );
        // See `position`: the only step of an epoch cannot be saved before its validation.
        let can_save = self.state.batches_done > self.components.grad_accumulation.unwrap_or(1);
        let mut number = 0;
        let mut stopped_at = None;
        while let Some(input) = inputs.next() {
            let is_late = self.trial.should_stop()
                && stopped_at.get_or_insert_with(Instant::now).elapsed() > VALIDATION_GRACE;
            if (is_late && can_save) || self.components.interrupter.should_stop() {
                return Ok(false);
            }
            number += 1;
            self.device.seed(seed.wrapping_add(number as u64));
            let output = InferenceStep::step(&model, input.map_err(Error::new)?);
            send(LearnerEvent::ProcessedItem(TrainingItem::new(
                output,
                inputs.progress(),
                Some(number),
                None,
            )))?;
        }
        send(LearnerEvent::EndSplit(epoch))?;
        Ok(true)
    }

    fn count_epoch(&mut self) {
        self.state.epochs += 1;
        self.state.rows_done = 0;
        self.state.batches_done = 0;
    }

    fn has_converged(&mut self, epoch: usize) -> Result<bool> {
        self.metrics.lock().is_train_read = false;
        let rule = self.components.early_stopping.as_mut();
        let has_converged =
            rule.is_some_and(|rule| rule.should_stop(epoch, &self.components.event_store));
        if self.metrics.lock().is_train_read
            && (self.trial.workers() > 1 || self.trial.resume().is_some())
        {
            let text = "early_stopping reads a metric of Split::Train, which covers only the rows that the first worker has trained since its start. So the trial may end at another epoch than by hand: use Split::Valid";
            self.trial.warn("train-metric", text)?;
        }
        if has_converged && !self.trial.is_by_hand() {
            println!("the program's early_stopping ends the training after epoch {epoch}");
        }
        Ok(has_converged)
    }

    fn position(&self) -> Position {
        let TrainingState {
            epochs,
            rows_done,
            step,
            ..
        } = self.state;
        let rows = self.state.rows.map_or(1, |(rows, _)| rows);
        // The fleet keeps only the first checkpoint of a step, and the checkpoint with the epoch's value must count. So the last step and
        // the last row of an epoch count only after the validation.
        let awaits_validation = rows_done >= rows;
        Position {
            epoch: epochs as f64 + rows_done.min(rows - 1) as f64 / rows as f64,
            step: step - u64::from(awaits_validation),
        }
    }

    fn save(&mut self) -> Result<()> {
        let at = self.position();
        if self.saved_step.replace(at.step) == Some(at.step) {
            return Ok(());
        }
        self.wait_for_metrics()?;
        self.trial.save(at, |folder| {
            let history = self.metrics.lock().history.clone();
            checkpoint::write(
                folder,
                self.learner,
                self.state.clone(),
                history,
                &self.components.event_store,
            )
        })
    }

    fn report_progress(&mut self) -> Result<()> {
        if self.reported_at.elapsed() < REPORT_INTERVAL {
            return Ok(());
        }
        self.wait_for_metrics()?;
        let latest = self.metrics.lock().latest.clone().into_iter();
        self.report(
            latest
                .map(|(name, value)| (format!("batch.{name}"), value))
                .collect(),
        )
    }

    fn report(&mut self, values: BTreeMap<String, f64>) -> Result<()> {
        self.reported_at = Instant::now();
        if self.trial.is_by_hand() || self.trial.rank() > 0 {
            return Ok(());
        }
        let at = self.position();
        let shown: String = values
            .iter()
            .map(|(name, value)| format!("  {name} {}", *value as f32))
            .collect();
        println!(
            "epoch {}  step {}{shown}",
            (at.epoch * 100.0).floor() / 100.0,
            at.step
        );
        self.trial.log(at, values)
    }

    /// Events pass two threads: one computes the metrics, and one has the loggers.
    fn wait_for_metrics(&mut self) -> Result<()> {
        self.components
            .event_processor
            .flush()
            .map_err(Error::new)?;
        if !self.trial.is_by_hand() {
            metrics::probe(&self.components.event_store);
        }
        Ok(())
    }

    fn send(&mut self, event: LearnerEvent<<M as TrainStep>::Output>) -> Result<()> {
        match self.trial.rank() {
            0 => self
                .components
                .event_processor
                .process_train(event)
                .map_err(Error::new),
            _ => Ok(()),
        }
    }
}
