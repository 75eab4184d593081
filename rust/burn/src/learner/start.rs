//! Gives a Learner its first weights, or the state of a checkpoint.

use bonfire_trial::{Error, Result};
use burn::train::{LearnerModel, TrainLoader};

use super::training::TrainingLoop;
use super::{checkpoint, metrics};
use crate::fingerprint::Fingerprint;
use crate::gradients::{RunningStatistics, flat_gradient};
use crate::loader::{self, RowRecord, ShardRows};
use crate::stage::{ROWS_DIFFER, StateFile, tolerance_on};

/// After a restart, shards with so many rows together are computed twice.
const REPEATED_ROWS: usize = 8;

impl<M: LearnerModel> TrainingLoop<'_, M> {
    /// Returns whether early stopping has already ended the training.
    pub fn start(&mut self, train: &TrainLoader<M>) -> Result<bool> {
        let trial = self.stage.trial;
        if !trial.is_by_hand()
            && self.components.early_stopping.is_some()
            && !metrics::probe(&self.components.event_store)
        {
            return Err(Error::new(
                "early_stopping would ask the logger of with_metric_logger, which forgets the earlier epochs when the trial continues: add that logger only if Trial::is_by_hand",
            ));
        }
        trial.confirm_learning_rate()?;
        let saved = self.stage.resume_or_seed(&self.device)?;
        // This may draw the weights, and so must follow the seed.
        if let Some(device) = &self.options.device {
            self.learner.fork(device);
        }
        if let Some(saved) = saved {
            if trial.rank() == 0 && !self.stage.is_skipped() {
                self.check_repeatable(train, &saved.fingerprints.train)?;
            }
            return self.restore(saved);
        }
        let model = crate::synchronize(self.learner.model(), &mut self.stage.group)?;
        self.learner.load_model(model.into_record());
        // burn has already loaded the epoch that `SupervisedTraining::checkpoint` names.
        self.stage.state.epochs = self.components.checkpoint.unwrap_or(0);
        Ok(false)
    }

    fn restore(&mut self, mut saved: StateFile) -> Result<bool> {
        self.stage
            .read_checkpoint(|folder| checkpoint::read(folder, &saved, self.learner))?;
        // Early stopping and the choice of burn's checkpoints have no record. So they see the finished epochs again, one by one.
        let mut has_converged = false;
        for epoch in self.components.checkpoint.unwrap_or(0) + 1..=saved.state.epochs {
            self.options
                .metrics
                .lock()
                .history
                .extend(saved.metrics.remove_entry(&epoch));
            if let Some(kept) = &self.options.kept {
                kept.decide(epoch, &self.components.event_store);
            }
            has_converged = self.has_converged(epoch)?;
        }
        self.options
            .metrics
            .lock()
            .history
            .append(&mut saved.metrics);
        if let Some(kept) = self
            .options
            .kept
            .as_ref()
            .filter(|_| self.stage.trial.rank() == 0)
        {
            self.stage
                .read_checkpoint(|folder| Ok(kept.restore(folder)?))?;
        }
        Ok(has_converged)
    }

    /// The fingerprints of items show neither tensors, nor what the batcher and the model do. Gradients show all three.
    ///
    /// This rounds running statistics to f32, and so must come before the checkpoint is loaded.
    fn check_repeatable(&mut self, train: &TrainLoader<M>, record: &RowRecord) -> Result<()> {
        if self
            .stage
            .train
            .as_ref()
            .is_none_or(|loader| loader.dataset_rows != record.dataset_rows)
        {
            return Ok(());
        }
        // Weights are drawn at their first use, which would take numbers from the first pass only.
        self.learner.load_model(self.learner.model().into_record());
        let mut rows = 0;
        for (shard, _) in &record.shards {
            let first = self.gradient_of(train, shard)?;
            if !first.is_close(&self.gradient_of(train, shard)?, tolerance_on(&self.device)) {
                let text = "the same rows give other gradients each time, so after a restart the weights are not those of an undisturbed run: in the dataset, the batcher and the model, draw random numbers only with Tensor::random";
                return self.stage.trial.warn(ROWS_DIFFER, text);
            }
            rows += shard.rows.len();
            if rows >= REPEATED_ROWS {
                break;
            }
        }
        Ok(())
    }

    fn gradient_of(&mut self, train: &TrainLoader<M>, shard: &ShardRows) -> Result<Fingerprint> {
        let model = self.learner.model();
        let statistics = RunningStatistics::of(&model);
        let input = loader::load_shard(&**train, shard.clone())?;
        self.device.seed(shard.seed);
        let gradients = self.learner.train_step(input).grads;
        // Some layers, such as a spectral norm, use their running state in training.
        statistics.take_changes(&model, &mut Vec::new());
        Ok(Fingerprint::of_floats(&flat_gradient(&model, gradients)))
    }
}
