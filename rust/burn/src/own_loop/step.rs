//! A step with several virtual shards. The body of the loop runs once for each shard of this worker.

use bonfire_trial::{Batch, Error, Group, Result};
use burn::module::Module;
use burn::optim::GradientsParams;

use super::parts::{AnyModule, StatePart};
use crate::gradients::{RunningStatistics, pack, unpack};

pub(super) struct ShardedStep {
    pub batch: Batch,
    /// The number of the shard for which the body runs.
    pub shard: usize,
    /// Whether the body has called `average` for that shard.
    pub is_averaged: bool,
    /// For each shard so far.
    gradients: Vec<Vec<f32>>,
    /// Of all modules, because a module also runs in the passes of other modules, as the generator of a GAN does.
    statistics: Vec<(&'static str, RunningStatistics)>,
    /// The changes of the statistics in each shard so far.
    changes: Vec<Vec<f32>>,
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
            gradients: Vec::new(),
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
        let mut values = group.take_buffer();
        // Of a worker without a shard, only the length counts.
        let weight = self
            .batch
            .shards
            .get(self.shard)
            .map_or(0.0, |shard| Group::weight(&self.batch, shard));
        let memory = pack(module, gradients, weight, &mut values);
        let length = values.len();
        self.gradients.push(values);
        if !self.is_at_last_shard() {
            return Ok(None);
        }
        let mut vectors = std::mem::take(&mut self.gradients).into_iter();
        let mean = group.sum(&self.batch, length, |_| {
            Ok(vectors.next().unwrap_or_default())
        })?;
        let gradients = unpack(module, &mean, memory);
        group.keep_buffer(mean);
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
            module_named(parts, name)?.take_changes(before, &mut changes);
        }
        let has_statistics = !changes.is_empty();
        self.changes.push(changes);
        if !self.is_at_last_shard() {
            self.shard += 1;
            self.is_averaged = false;
            return Ok(Some(self));
        }
        if has_statistics {
            let mut mean = mean_of(self.changes, &self.batch, group)?;
            for (name, before) in self.statistics {
                let changes: Vec<_> = mean.drain(..before.length()).collect();
                // A clone of a module shares the statistics. The clone has seen no change, and must not undo the original's.
                if changes.iter().any(|change| *change != 0.0) {
                    module_named(parts, name)?.apply_changes(before, &changes);
                }
            }
        }
        Ok(None)
    }
}

/// `vectors`: one for each shard. A worker without a shard has one vector, of which only the length counts.
fn mean_of(vectors: Vec<Vec<f32>>, batch: &Batch, group: &mut Group) -> Result<Vec<f32>> {
    let length = vectors.first().map_or(0, Vec::len);
    let mut vectors = vectors.into_iter();
    group.mean(batch, length, |_| Ok(vectors.next().unwrap_or_default()))
}

fn module_named<'a>(parts: &'a [StatePart<'_>], name: &str) -> Result<&'a dyn AnyModule> {
    let module = parts
        .iter()
        .find(|part| part.name == name)
        .and_then(StatePart::module);
    module.ok_or_else(|| Error::new(format!("each state! must name the module {name}")))
}
