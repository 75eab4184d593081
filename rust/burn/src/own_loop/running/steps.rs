//! A loop without a loader and without epochs. To the fleet, each of its steps is an epoch.

use std::sync::atomic::Ordering;

use bonfire_trial::{Order, Result};

use super::{RunningLoop, apply_pending_updates};
use crate::own_loop::parts::StatePart;
use crate::own_loop::step::ShardedStep;
use crate::stage::TrainingEnd;

/// The weights are checked after so many steps, where other loops do so after an epoch.
const STEPS_BETWEEN_CHECKS: u64 = 100;

impl<O> RunningLoop<'_, O> {
    /// Must follow each run of the body. Saves if the step is complete and a checkpoint is due.
    pub fn finish_pass(&mut self, parts: &[StatePart<'_>]) -> Result<Option<TrainingEnd>> {
        if let Some(step) = self.step.take() {
            self.step = step.finish_shard(parts, &mut self.stage.group)?;
        }
        // The body runs again for a further shard of the same step.
        if self.step.is_some() {
            return Ok(None);
        }

        apply_pending_updates(parts);
        self.has_logged.set(false);
        let end = self.stage.agree_on_end(self.stage.state.has_ended_early)?;
        let at = self.position_of_values();
        if at.step.is_multiple_of(STEPS_BETWEEN_CHECKS) || end.is_some() {
            self.check_weights(parts)?;
        }
        let unsaved_for = self.saved_at.elapsed();
        if self.stage.trial.should_save_step(at, unsaved_for) || end.is_some() {
            self.save(parts)?;
        }
        Ok(end)
    }

    /// Prepares the next run of the body. Returns how many steps come before its step.
    pub fn begin_pass(&mut self, parts: &[StatePart<'_>]) -> Result<usize> {
        let shard = match &self.step {
            Some(step) => step.batch.shards.get(step.shard).map(|shard| shard.seed),
            None => self.begin_step(parts)?,
        };
        self.seed_pass(shard);
        Ok(self.stage.state.epochs - 1)
    }

    /// Returns the seed of this worker's first shard.
    fn begin_step(&mut self, parts: &[StatePart<'_>]) -> Result<Option<u64>> {
        let trial = self.stage.trial;
        let state = &mut self.stage.state;
        state.step += 1;
        state.count_epoch();
        if let Some(valid) = &self.stage.valid {
            valid.next_epoch.store(state.epochs, Ordering::Relaxed);
        }

        // One row for each shard gives one batch, whose shards have equal weights.
        let shards = trial.virtual_shards();
        let mut batch = Order::new(shards, shards)
            .batches(trial, state.epochs, 0)?
            .swap_remove(0);
        for shard in &mut batch.shards {
            shard.seed ^= state.seed;
        }
        let seed = batch.shards.first().map(|shard| shard.seed);
        self.step = (shards > 1).then(|| ShardedStep::new(batch, parts));
        Ok(seed)
    }
}
