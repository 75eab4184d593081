//! A step with several virtual shards. The body of the loop runs once for each shard of this
//! worker.

use bonfire_trial::{Batch, Error, Group, Result};
use burn::module::Module;
use burn::optim::GradientsParams;
use burn::tensor::Tensor;

use super::parts::{AnyModule, StatePart};
use crate::gradients::{GradientMean, RunningStatistics, read, upload};

pub(super) struct ShardedStep {
    pub batch: Batch,
    /// The number of the shard for which the body runs.
    pub shard: usize,
    /// Whether the body has called `average` for that shard.
    pub is_averaged: bool,
    /// Of the shards so far.
    mean: Option<GradientMean>,
    /// Of all modules, because a module also runs in the passes of other modules, as the generator
    /// of a GAN does.
    statistics: Vec<(&'static str, RunningStatistics)>,
    /// For each shard so far, the changes in each module that has statistics.
    changes: Vec<Vec<Tensor<1>>>,
}

impl ShardedStep {
    pub fn new(batch: Batch, parts: &[StatePart<'_>]) -> ShardedStep {
        let statistics = parts
            .iter()
            .filter_map(|part| Some((part.name, part.module()?.statistics())));
        ShardedStep {
            batch,
            shard: 0,
            is_averaged: false,
            mean: None,
            statistics: statistics.collect(),
            changes: Vec::new(),
        }
    }

    pub fn is_at_last_shard(&self) -> bool {
        self.shard + 1 >= self.batch.shards.len()
    }

    pub fn average(
        &mut self,
        module: &impl Module,
        gradients: GradientsParams,
        group: &mut Group,
    ) -> Result<Option<GradientsParams>> {
        // The body has left the earlier shards at its first call.
        if self.is_averaged && self.batch.shards.len() > 1 {
            return Err(Error::new(
                "a loop that calls average twice in a step needs a worker for each virtual shard: make train.virtual_shards and resources.workers equal",
            ));
        }
        self.is_averaged = true;
        let mut mean = match self.mean.take() {
            Some(mean) => mean,
            None => GradientMean::new(module, 0, group)?,
        };
        // The body also runs on a worker without a shard.
        if let Some(shard) = self.batch.shards.get(self.shard) {
            mean.add(module, gradients, None, &self.batch, shard)?;
        }
        if !self.is_at_last_shard() {
            self.mean = Some(mean);
            return Ok(None);
        }
        let (gradients, _) = mean.finish(module, group)?;
        Ok(Some(gradients))
    }

    /// Must follow each run of the body. Returns the step, unless the step is complete.
    pub fn finish_shard(
        mut self,
        parts: &[StatePart<'_>],
        group: &mut Group,
    ) -> Result<Option<ShardedStep>> {
        if !self.is_averaged {
            return Err(Error::new(
                "with several workers or virtual shards, each pass must give its gradients to OwnLoop::average before the optimiser's step",
            ));
        }
        let mut changes = Vec::new();
        for (name, before) in &self.statistics {
            changes.extend(module_named(parts, name)?.take_changes(before));
        }
        let has_statistics = !changes.is_empty();
        self.changes.push(changes);
        if !self.is_at_last_shard() {
            self.shard += 1;
            self.is_averaged = false;
            return Ok(Some(self));
        }
        if has_statistics {
            self.apply_mean_changes(parts, group)?;
        }
        Ok(None)
    }

    fn apply_mean_changes(self, parts: &[StatePart<'_>], group: &mut Group) -> Result<()> {
        let length = self
            .statistics
            .iter()
            .map(|(_, before)| before.length())
            .sum();
        let mut shards = self.changes.into_iter();
        let mut mean = group.mean(&self.batch, length, |_| {
            Ok(shards.next().into_iter().flatten().flat_map(read).collect())
        })?;
        for (name, before) in self.statistics {
            let changes: Vec<_> = mean.drain(..before.length()).collect();
            // A clone of a module shares the statistics. The clone has seen no change, and must not
            // undo the original's.
            if changes.iter().any(|change| *change != 0.0)
                && let Some(device) = before.device()
            {
                module_named(parts, name)?.apply_changes(before, upload(changes, &device));
            }
        }
        Ok(())
    }
}

fn module_named<'a>(parts: &'a [StatePart<'_>], name: &str) -> Result<&'a dyn AnyModule> {
    let module = parts
        .iter()
        .find(|part| part.name == name)
        .and_then(StatePart::module);
    module.ok_or_else(|| Error::new(format!("each state! must name the module {name}")))
}
