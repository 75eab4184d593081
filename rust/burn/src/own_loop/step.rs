//! A step with several virtual shards. The body of the loop runs once for each shard of this
//! worker.

use bonfire_trial::{Batch, Error, Group, Result};
use burn::module::Module;
use burn::optim::GradientsParams;
use burn::tensor::Tensor;

use super::module::{AnyModule, have_common_id};
use super::parts::StatePart;
use crate::gradients::{GradientMean, RunningStatistics, read, upload};

pub(super) struct ShardedStep {
    pub batch: Batch,
    /// The number of the shard for which the body runs.
    pub shard: usize,
    /// Whether the body has called `average` for that shard.
    pub is_averaged: bool,
    /// Of the shards so far.
    mean: Option<GradientMean>,
    /// Of all training modules, because a module also runs in the passes of other modules, as the
    /// generator of a GAN does.
    statistics: Vec<ModuleStatistics>,
    /// For each shard so far, what the body has given to `mean`.
    values: Vec<Vec<f32>>,
}

/// The running statistics of one module in `state!`.
struct ModuleStatistics {
    name: &'static str,
    ids: Vec<u64>,
    before: RunningStatistics,
    /// For each shard so far, the changes that are not averaged yet.
    changes: Vec<Option<Tensor<1>>>,
}

impl ShardedStep {
    pub fn new(batch: Batch, parts: &[StatePart<'_>]) -> ShardedStep {
        let mut statistics = Vec::new();
        let mut modules: Vec<&dyn AnyModule> = Vec::new();
        for part in parts {
            let Some(module) = part.module().filter(|module| module.is_training()) else {
                continue;
            };
            let ids = module.ids();
            let is_clone = modules
                .iter()
                .any(|other| other.ids() == ids && other.shares_statistics_with(module));
            let before = module.statistics();
            if !is_clone && before.length() > 0 {
                modules.push(module);
                statistics.push(ModuleStatistics {
                    name: part.name,
                    ids,
                    before,
                    changes: Vec::new(),
                });
            }
        }
        ShardedStep {
            batch,
            shard: 0,
            is_averaged: false,
            mean: None,
            statistics,
            values: Vec::new(),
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
        self.average_statistics_of(module, group)?;
        Ok(Some(gradients))
    }

    /// The rest of the body may evaluate or copy the module, which must then have the statistics of
    /// the whole batch.
    fn average_statistics_of(&mut self, module: &dyn AnyModule, group: &mut Group) -> Result<()> {
        let ids = module.ids();
        let mut related = self
            .statistics
            .iter_mut()
            .filter(|statistics| have_common_id(&statistics.ids, &ids));
        // A part of a module, or one of two training copies, has to wait for `finish_shard`.
        let (Some(statistics), None) = (related.next(), related.next()) else {
            return Ok(());
        };
        if statistics.ids != ids {
            return Ok(());
        }

        statistics.take_changes(module);
        let changes = mean_changes(std::slice::from_ref(statistics), &self.batch, group)?;
        statistics.apply(module, changes);
        statistics.before = module.statistics();
        statistics.changes = vec![None; self.shard];
        Ok(())
    }

    /// The mean of a value over the shards of the batch. Before this worker's last shard, the value
    /// itself.
    pub fn mean(&mut self, value: f64, group: &mut Group) -> Result<f64> {
        self.values.resize(self.shard + 1, Vec::new());
        let call = self.values[self.shard].len();
        self.values[self.shard].push(value as f32);
        if !self.is_at_last_shard() {
            return Ok(value);
        }

        let mut shards = self.values.iter();
        let mean = group.mean(&self.batch, 1, |_| {
            let value = shards.next().and_then(|values| values.get(call));
            value.map(|value| vec![*value]).ok_or_else(|| {
                Error::new("within a step, OwnLoop::mean needs the value of each virtual shard: call mean before average")
            })
        })?;
        Ok(mean[0].into())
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
        for statistics in &mut self.statistics {
            statistics.take_changes(module_named(parts, statistics.name)?);
        }
        if !self.is_at_last_shard() {
            self.shard += 1;
            self.is_averaged = false;
            return Ok(Some(self));
        }

        if !self.statistics.is_empty() {
            let mut mean = mean_changes(&self.statistics, &self.batch, group)?;
            for statistics in &self.statistics {
                let changes = mean.drain(..statistics.before.length()).collect();
                statistics.apply(module_named(parts, statistics.name)?, changes);
            }
        }
        Ok(None)
    }
}

impl ModuleStatistics {
    fn take_changes(&mut self, module: &dyn AnyModule) {
        self.changes.push(module.take_changes(&self.before));
    }

    fn changes_of(&self, shard: usize) -> Vec<f32> {
        let changes = self.changes.get(shard).cloned().flatten();
        changes.map_or_else(|| vec![0.0; self.before.length()], read)
    }

    fn apply(&self, module: &dyn AnyModule, changes: Vec<f32>) {
        // Two modules may share a layer. The second module has seen no change, and must not undo
        // the first module's.
        if changes.iter().any(|change| *change != 0.0)
            && let Some(device) = self.before.device()
        {
            module.apply_changes(&self.before, upload(changes, &device));
        }
    }
}

/// One vector with the mean changes of all these modules.
fn mean_changes(
    modules: &[ModuleStatistics],
    batch: &Batch,
    group: &mut Group,
) -> Result<Vec<f32>> {
    let length = modules.iter().map(|module| module.before.length()).sum();
    let mut shard = 0;
    group.mean(batch, length, |_| {
        let changes = modules.iter().flat_map(|module| module.changes_of(shard));
        let changes = changes.collect();
        shard += 1;
        Ok(changes)
    })
}

fn module_named<'a>(parts: &'a [StatePart<'_>], name: &str) -> Result<&'a dyn AnyModule> {
    let module = parts
        .iter()
        .find(|part| part.name == name)
        .and_then(StatePart::module);
    module.ok_or_else(|| Error::new(format!("each state! must name the module {name}")))
}
