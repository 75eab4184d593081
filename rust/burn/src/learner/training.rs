//! The training loop. The steps, the optimiser, the schedule and the metrics are the user's.
//!
//! burn's metrics cannot be merged. So the first worker validates alone, and only its shards count
//! for the metrics of the training rows.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bonfire_trial::{Batch, Error, Result};
use burn::data::dataloader::DataLoaderIterator;
use burn::optim::GradientsAccumulator;
use burn::tensor::Device;
use burn::train::{
    EventProcessorTraining, InferenceStep, Learner, LearnerEvent, LearnerModel, TrainLoader,
    TrainStep, TrainingComponents, TrainingItem, ValidLoader,
};

use super::{LaunchOptions, batches, checkpoint, metrics};
use crate::checksum;
use crate::loader::{self, EpochRequest};
use crate::records::param_ids;
use crate::stage::{RemainingEpoch, Stage, StateFile, TrainingEnd, VariableChecksum};

/// Time between two reports within an epoch.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// A stopped program has 50 seconds. A validation that goes on for this long is given up, so that
/// the trained epoch can be saved.
const VALIDATION_GRACE: Duration = Duration::from_secs(10);
const CAUSE_OF_OTHER_WEIGHTS: &str = "The workers get the same gradients, so the model, the optimiser or the schedule probably draws random numbers or keeps a state of its own, or the workers have different processors or GPUs, which round differently";

/// One worker's training loop, which trains, validates, reports metrics and saves checkpoints.
pub(super) struct TrainingLoop<'a, M: LearnerModel> {
    pub stage: Stage,
    pub components: &'a mut TrainingComponents<M>,
    pub learner: &'a mut Learner<M>,
    pub options: &'a LaunchOptions,
    pub device: Device,
    pub reported_at: Instant,
}

impl<M: LearnerModel> TrainingLoop<'_, M> {
    pub fn run(&mut self, train: &TrainLoader<M>, valid: &ValidLoader<M>) -> Result<TrainingEnd> {
        let train = train.to_device(&self.device);
        let valid = valid.to_device(&self.device.clone().inner());
        self.stage.train = loader::handle_of(&*train);
        self.stage.valid = loader::handle_of(&*valid);
        let has_converged = self.start(&train)?;
        let mut end = self.agree_on_end(has_converged)?;

        if self.stage.lacks_checkpoint() {
            self.save()?;
        }

        loop {
            if let Some(end) = end {
                self.write_metric_files()?;
                if self.stage.is_last_of_process(end) {
                    self.stage.compare_workers()?;
                    self.compare_batches_of_workers(&train)?;
                }
                return Ok(end);
            }
            end = self.train_epoch(&train)?;
            if end.is_none() {
                let has_converged = self.stage.trial.rank() == 0 && self.finish_epoch(&valid)?;
                if self.stage.trial.rank() > 0 {
                    self.stage.state.count_epoch();
                }
                end = self.agree_on_end(has_converged)?;
            }
            self.check_weights()?;
            if self.stage.is_save_due() || end.is_some() {
                self.save()?;
            }
        }
    }

    fn check_weights(&mut self) -> Result<()> {
        self.note_weights();
        self.stage.compare_weights(CAUSE_OF_OTHER_WEIGHTS, || {
            vec![VariableChecksum {
                name: "the model",
                is_module: true,
                checksum: checksum::of_module(&self.learner.model()),
            }]
        })
    }

    fn note_weights(&mut self) {
        self.stage
            .note_weights(&self.device, || checksum::of_module(&self.learner.model()));
    }

    fn write_metric_files(&mut self) -> Result<()> {
        let trial = self.stage.trial;
        let Some(folder) = self
            .options
            .folder
            .as_ref()
            .filter(|_| !trial.is_by_hand() && trial.rank() == 0)
        else {
            return Ok(());
        };
        self.wait_for_metrics()?;
        let written = self.options.metrics.write_files(folder);
        written.map_err(|e| {
            Error::new(format!(
                "cannot write the metrics to {}: {e}",
                folder.display()
            ))
        })
    }

    fn agree_on_end(&mut self, has_converged: bool) -> Result<Option<TrainingEnd>> {
        let interrupter = &self.components.interrupter;
        if let Some(error) = interrupter.error() {
            return Err(Error::new(error));
        }
        self.stage
            .agree_on_end(has_converged || interrupter.should_stop())
    }

    /// Returns `None` after the last batch.
    fn train_epoch(&mut self, loader: &TrainLoader<M>) -> Result<Option<TrainingEnd>> {
        let epoch = self.stage.state.epochs + 1;
        let RemainingEpoch {
            batches,
            mut inputs,
        } = self.stage.begin_epoch(&**loader)?;

        // The checkpoint is from a validation that was given up.
        if batches.is_empty() {
            return Ok(None);
        }

        self.stage.state.lacks_train_metrics = self.stage.state.rows_done > 0;
        self.send(LearnerEvent::StartSplit {
            epoch_number: epoch,
            total_items: self.stage.state.epoch_rows,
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
                if self.stage.is_save_due() {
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
            let mut first_pass = batch
                .shards
                .first()
                .and_then(|shard| batches::first_pass(&self.stage, &model, shard));

            let gradients = crate::gradients(&model, &mut self.stage.group, batch, |shard| {
                let input = loader::next_input(inputs)?;
                self.device.seed(shard.seed);
                let output = self.learner.train_step(input);
                if let Some(mut pass) = first_pass.take() {
                    pass.gradient = batches::fingerprint_of(&model, Some(&output.grads));
                    self.stage.state.first_pass = Some(pass);
                }
                outputs.push(output.item);
                Ok(output.grads)
            })?;
            accumulated.accumulate(&model, gradients);

            if number == batches.len() {
                self.learner.lr_step();
                self.learner.optimizer_step(accumulated.grads());
                self.stage.state.step += 1;
            }

            self.stage.state.rows_done = batch.positions.end;
            self.stage.state.batches_done += 1;
            for output in outputs {
                let item = TrainingItem::new(
                    output,
                    inputs.progress(),
                    Some(self.stage.state.batches_done),
                    Some(self.learner.lr_current()),
                );
                self.send(LearnerEvent::ProcessedItem(item))?;
            }
        }

        Ok(())
    }

    /// On the first worker: validates and reports an epoch. Returns whether early stopping ends the
    /// training.
    fn finish_epoch(&mut self, loader: &ValidLoader<M>) -> Result<bool> {
        let epoch = self.stage.state.epochs + 1;
        if !self.validate(epoch, loader)? {
            return Ok(false);
        }
        self.send(LearnerEvent::EndEpoch(epoch))?;
        self.stage.state.count_epoch();
        self.wait_for_metrics()?;
        let mut values = self.options.metrics.of_epoch(epoch);
        values.retain(|name, _| {
            !(self.stage.state.lacks_train_metrics && name.starts_with("train."))
        });
        self.report(values)?;
        if let Some(checkpointer) = &mut self.components.checkpointer {
            checkpointer.checkpoint(self.learner, epoch, &self.components.event_store);
        }
        self.has_converged(epoch)
    }

    /// Returns false if the validation is given up, because the training must end.
    fn validate(&mut self, epoch: usize, loader: &ValidLoader<M>) -> Result<bool> {
        let model = self.learner.model().valid();
        let seed = self.stage.state.seed;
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

        // See `TrainingState::position`: the only step of an epoch cannot be saved before its
        // validation.
        let can_save =
            self.stage.state.batches_done > self.components.grad_accumulation.unwrap_or(1);
        let mut number = 0;
        let mut stopped_at = None;
        while let Some(input) = inputs.next() {
            let is_late = self.stage.trial.should_stop()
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

        self.stage.state.validated_batches = number as u64;
        send(LearnerEvent::EndSplit(epoch))?;
        Ok(true)
    }

    pub fn has_converged(&mut self, epoch: usize) -> Result<bool> {
        self.options.metrics.lock().is_train_read = false;
        let rule = self.components.early_stopping.as_mut();
        let has_converged =
            rule.is_some_and(|rule| rule.should_stop(epoch, &self.components.event_store));
        if self.options.metrics.lock().is_train_read
            && (self.stage.trial.workers() > 1 || self.stage.trial.resume().is_some())
        {
            let text = "early_stopping reads a metric of Split::Train, which covers only the rows that the first worker has trained since its start. So the trial may end at another epoch than by hand: use Split::Valid";
            self.stage.trial.warn("train-metric", text)?;
        }
        if has_converged && !self.stage.trial.is_by_hand() {
            println!("the program's early_stopping ends the training after epoch {epoch}");
        }
        Ok(has_converged)
    }

    fn save(&mut self) -> Result<()> {
        self.wait_for_metrics()?;
        self.note_weights();
        self.stage.save(|folder| {
            checkpoint::write(folder, self.learner, &self.components.event_store)?;
            if let Some(kept) = &self.options.kept {
                kept.save(folder)?;
            }
            Ok(StateFile {
                metrics: self.options.metrics.lock().history.clone(),
                param_ids: param_ids(&self.learner.model()),
                ..StateFile::default()
            })
        })
    }

    fn report_progress(&mut self) -> Result<()> {
        if self.reported_at.elapsed() < REPORT_INTERVAL {
            return Ok(());
        }
        self.wait_for_metrics()?;
        let latest = self.options.metrics.lock().latest.clone().into_iter();
        self.report(
            latest
                .map(|(name, value)| (format!("batch.{name}"), value))
                .collect(),
        )
    }

    fn report(&mut self, values: BTreeMap<String, f64>) -> Result<()> {
        self.reported_at = Instant::now();
        if self.stage.trial.is_by_hand() || self.stage.trial.rank() > 0 {
            return Ok(());
        }
        let at = self.stage.position_of(&self.stage.state);
        let shown: String = values
            .iter()
            .map(|(name, value)| format!("  {name} {}", *value as f32))
            .collect();
        println!(
            "epoch {}  step {}{shown}",
            (at.epoch * 100.0).floor() / 100.0,
            at.step
        );
        self.stage.trial.log(at, values)
    }

    /// Events pass two threads: one computes the metrics, and one has the loggers.
    fn wait_for_metrics(&mut self) -> Result<()> {
        self.components
            .event_processor
            .flush()
            .map_err(Error::new)?;
        if !self.stage.trial.is_by_hand() {
            metrics::probe(&self.components.event_store);
        }
        Ok(())
    }

    fn send(&mut self, event: LearnerEvent<<M as TrainStep>::Output>) -> Result<()> {
        match self.stage.trial.rank() {
            0 => self
                .components
                .event_processor
                .process_train(event)
                .map_err(Error::new),
            _ => Ok(()),
        }
    }
}
