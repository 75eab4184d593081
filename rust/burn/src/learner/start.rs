//! Gives a Learner its first weights, or the state of a checkpoint.

use bonfire_trial::{Error, Result};
use burn::train::{LearnerModel, TrainLoader};

use super::training::TrainingLoop;
use super::{checkpoint, metrics};
use crate::stage::StateFile;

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
        self.set_old_metrics_aside()?;
        let saved = self.stage.resume_and_seed(&self.device)?;
        // This may draw the weights, and so must follow the seed.
        if let Some(device) = &self.options.device {
            self.learner.fork(device);
        }
        if let Some(saved) = saved {
            if trial.rank() == 0 && !self.stage.is_skipped() {
                self.repeat_first_pass(train)?;
            }
            return self.restore(saved);
        }
        let model = crate::synchronize(self.learner.model(), &mut self.stage.group)?;
        self.learner.load_model(model.into_record());
        // burn has already loaded the epoch that `SupervisedTraining::checkpoint` names.
        self.stage.state.epochs = self.components.checkpoint.unwrap_or(0);
        Ok(false)
    }

    /// burn's early stopping and `LearnerSummary` would take the files of an earlier stage for
    /// those of this stage.
    fn set_old_metrics_aside(&self) -> Result<()> {
        let earlier = self.stage.earlier_stages();
        let begins_anew =
            earlier > 0 && self.components.checkpoint.is_none() && self.stage.trial.rank() == 0;
        let Some(folder) = self.options.folder.as_ref().filter(|_| begins_anew) else {
            return Ok(());
        };
        let moved =
            metrics::move_files(folder, &folder.join(format!("metrics-of-stage-{earlier}")));
        moved.map_err(|e| {
            Error::new(format!(
                "cannot move the metrics in {}: {e}",
                folder.display()
            ))
        })
    }

    fn restore(&mut self, mut saved: StateFile) -> Result<bool> {
        self.stage
            .read_checkpoint(|folder| checkpoint::read(folder, &saved, self.learner))?;
        // Early stopping and the choice of burn's checkpoints have no record. So they see the
        // finished epochs again, one by one.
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
}
