//! The gradients of a batch, over all its virtual shards and workers.
//!
//! Each process has its own random `ParamId`s, so tensors are matched by the order in which a
//! visitor meets them.

mod flat;
mod mean;
mod on_cpu;
mod on_gpu;
mod statistics;

use bonfire_trial::{Batch, Error, Group, Result, Shard, Trial};
use burn::module::{Module, ModuleMapper, Param};
use burn::optim::GradientsParams;
use burn::tensor::{Device, Tensor, TensorData};

pub(crate) use self::flat::upload;
pub(crate) use self::mean::GradientMean;
pub(crate) use self::statistics::{RunningStatistics, apply_pending_update};

/// Gives a new model the weights of the first worker. Call this with one worker, too: burn
/// otherwise draws the weights when they are first used, which is with the seed of some shard.
///
/// ```no_run
/// # let trial = bonfire_trial::Trial::current()?;
/// let mut group = bonfire_trial::Group::join(trial)?;
/// let device = burn::tensor::Device::default().autodiff();
/// device.seed(trial.seed());
/// let model = bonfire_burn::synchronize(burn::nn::LinearConfig::new(8, 1).init(&device), &mut group)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn synchronize<M: Module>(model: M, group: &mut Group) -> Result<M> {
    /// Replaces each weight with the first worker's, and keeps the first error.
    struct WeightBroadcaster<'a> {
        group: &'a mut Group,
        result: Result<()>,
    }
    impl ModuleMapper for WeightBroadcaster<'_> {
        fn map_float<const D: usize>(&mut self, param: Param<Tensor<D>>) -> Param<Tensor<D>> {
            // Quantised weights are not drawn, but loaded.
            if self.result.is_err() || !param.val().dtype().is_float() {
                return param;
            }
            let own = read(param.val());
            let mut first = own.clone();
            self.result = self.group.broadcast(&mut first);
            // Equal weights stay as they are, since they may have more than 32 bits.
            if first == own {
                param
            } else {
                param.map(|old| tensor_like(&old, first).set_require_grad(old.is_require_grad()))
            }
        }
    }
    let mut broadcast = WeightBroadcaster {
        group,
        result: Ok(()),
    };
    let model = model.map(&mut broadcast);
    broadcast.result.map(|()| model)
}

/// The gradients of a whole batch, for the optimiser. On the CPU, their bits do not depend on the
/// number of workers.
///
/// `backward` returns the gradients of the mean loss of a shard, and should seed the device with
/// [`Shard::seed`] first. The shards are weighted by their rows. The running statistics of `model`,
/// as in `BatchNorm`, change by the mean over the shards.
///
/// ```no_run
/// # use burn::{nn::Linear, optim::{GradientsParams, ModuleOptimizer}, prelude::*};
/// # use bonfire_trial::{Batch, Group, Result};
/// # fn step(model: Linear, optimizer: &mut ModuleOptimizer, group: &mut Group, batch: &Batch, device: &Device,
/// #     load: fn(&[usize]) -> Tensor<2>) -> Result<Linear> {
/// let gradients = bonfire_burn::gradients(&model, group, batch, |shard| {
///     device.seed(shard.seed);
///     let loss = model.forward(load(&shard.rows)).abs().mean();
///     Ok(GradientsParams::from_grads(loss.backward(), &model))
/// })?;
/// let model = optimizer.step(1e-3, model, gradients);
/// # Ok(model) }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn gradients<M: Module>(
    model: &M,
    group: &mut Group,
    batch: &Batch,
    mut backward: impl FnMut(&Shard) -> Result<GradientsParams>,
) -> Result<GradientsParams> {
    if Trial::current()?.virtual_shards() == 1 {
        let gradients = backward(
            batch
                .shards
                .first()
                .ok_or_else(|| Error::new("the batch has no shards"))?,
        );
        apply_pending_update(model);
        return gradients;
    }
    let statistics = RunningStatistics::of(model);
    let mut mean = GradientMean::new(model, statistics.length(), group)?;
    for shard in &batch.shards {
        let gradients = backward(shard)?;
        mean.add(
            model,
            gradients,
            statistics.take_changes(model),
            batch,
            shard,
        )?;
    }
    let (gradients, changes) = mean.finish(model, group)?;
    if let Some(changes) = changes {
        statistics.apply(model, changes);
    }
    Ok(gradients)
}

/// The program chooses burn's backends, so this crate knows them only by name.
pub(crate) fn is_cpu(device: &Device) -> bool {
    let name = format!("{device:?}");
    ["Flex", "NdArray", "Cpu"]
        .iter()
        .any(|cpu| name.contains(cpu))
}

/// Like burn's own operations, this panics if the device has failed.
pub(crate) fn read<const D: usize>(tensor: Tensor<D>) -> Vec<f32> {
    tensor
        .try_into_vec_as()
        .unwrap_or_else(|error| panic!("cannot read a tensor from its device: {error}"))
}

fn tensor_like<const D: usize>(model: &Tensor<D>, values: Vec<f32>) -> Tensor<D> {
    let data = TensorData::new(values, model.shape());
    Tensor::from_data(data, (&model.device(), model.dtype()))
}
