//! The gradients of a batch, over all its virtual shards and workers.
//!
//! Each process has its own random `ParamId`s, so tensors are matched by the order in which a visitor meets them.

mod statistics;

use std::collections::HashMap;

use bonfire_trial::{Batch, Error, Group, Result, Shard, Trial};
use burn::module::{Module, ModuleMapper, ModuleVisitor, Param, ParamId};
use burn::optim::GradientsParams;
use burn::tensor::{Tensor, TensorData};

pub(crate) use self::statistics::{RunningStatistics, apply_pending_update};

/// Gives a new model the weights of the first worker. Call this with one worker, too: burn otherwise draws the weights when they are first
/// used, which is with the seed of some shard.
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

/// The gradients of a whole batch, for the optimiser. On the CPU, their bits do not depend on the number of workers.
///
/// `backward` returns the gradients of the mean loss of a shard, and should seed the device with [`Shard::seed`] first. The shards are
/// weighted by their rows. The running statistics of `model`, as in `BatchNorm`, change by the mean over the shards.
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
    // The vector begins with the changes of the statistics.
    let statistics = RunningStatistics::of(model);
    let mut length = PackedLengthCounter(statistics.length());
    model.visit(&mut length);
    let mut buffer = group.take_buffer();
    let mut memory = TensorMemory::new();
    let mean = group.sum(batch, length.0, |shard| {
        memory.clear();
        let gradients = backward(shard)?;
        let weight = Group::weight(batch, shard);
        let mut values = std::mem::take(&mut buffer);
        statistics.take_changes(model, &mut values);
        values.iter_mut().for_each(|change| *change *= weight);
        memory = pack(model, gradients, weight, &mut values);
        Ok(values)
    })?;
    let (changes, values) = mean.split_at(statistics.length());
    statistics.apply(model, changes);
    let gradients = unpack(model, values, memory);
    group.keep_buffer(mean);
    Ok(gradients)
}

/// The memory of the gradients that were packed. The mean is unpacked into that memory.
pub(crate) type TensorMemory = HashMap<ParamId, Vec<f32>>;

/// Appends a flag (0 for no gradient) and the gradient for each trained tensor. The flag is needed because an optimiser skips a tensor
/// without a gradient, but not a tensor whose gradient is zero.
pub(crate) fn pack(
    model: &impl Module,
    gradients: GradientsParams,
    weight: f32,
    values: &mut Vec<f32>,
) -> TensorMemory {
    let mut length = PackedLengthCounter(0);
    model.visit(&mut length);
    values.reserve_exact(length.0);
    let mut packer = GradientPacker {
        gradients,
        weight,
        values,
        memory: TensorMemory::new(),
    };
    model.visit(&mut packer);
    packer.memory
}

pub(crate) fn unpack(model: &impl Module, values: &[f32], memory: TensorMemory) -> GradientsParams {
    let mut unpacker = GradientUnpacker {
        gradients: GradientsParams::new(),
        values,
        memory,
    };
    model.visit(&mut unpacker);
    unpacker.gradients
}

/// Adds up how many values a model's gradients take in the flat vector that the workers average.
struct PackedLengthCounter(usize);

impl ModuleVisitor for PackedLengthCounter {
    fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
        self.0 += packed_length(param);
    }
}

/// Appends a model's gradients to the flat vector.
struct GradientPacker<'a> {
    gradients: GradientsParams,
    weight: f32,
    values: &'a mut Vec<f32>,
    memory: TensorMemory,
}

impl ModuleVisitor for GradientPacker<'_> {
    fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
        let end = self.values.len() + packed_length(param);
        if param.is_require_grad()
            && let Some(gradient) = self.gradients.remove::<D>(param.id)
        {
            let weight = self.weight;
            let gradient = read(gradient);
            self.values.push(weight);
            self.values
                .extend(gradient.iter().map(|value| value * weight));
            self.memory.insert(param.id, gradient);
        }
        self.values.resize(end, 0.0);
    }
}

/// Reads a model's gradients back from the flat vector.
struct GradientUnpacker<'a> {
    gradients: GradientsParams,
    values: &'a [f32],
    memory: TensorMemory,
}

impl ModuleVisitor for GradientUnpacker<'_> {
    fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
        if let Some([presence, gradient @ ..]) = self.values.split_off(..packed_length(param))
            && *presence != 0.0
        {
            let mut values = self.memory.remove(&param.id).unwrap_or_default();
            gradient.clone_into(&mut values);
            self.gradients.register(
                param.id,
                tensor_like(&param.val().without_autodiff(), values),
            );
        }
    }
}

fn packed_length<const D: usize>(param: &Param<Tensor<D>>) -> usize {
    if param.is_require_grad() {
        1 + param.lazy_shape().num_elements()
    } else {
        0
    }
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
