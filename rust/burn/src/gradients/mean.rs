//! The mean of the gradients of a batch, and of the changes of the running statistics.
//!
//! The workers exchange one flat vector, which is the same on the CPU and on a GPU: the gradient of
//! each trained tensor, the changes of the statistics, and a flag for each trained tensor. A flag
//! is 0 if no shard has a gradient for the tensor. The flags are needed because an optimiser skips
//! a tensor without a gradient, but not a tensor whose gradient is zero.

use bonfire_trial::sums::{ShardSums, WeightedSegments, weight};
use bonfire_trial::{Batch, Group, Result, Shard, Trial};
use burn::module::{Module, ModuleVisitor, Param};
use burn::optim::GradientsParams;
use burn::tensor::{Device, Tensor};

use super::flat::upload;
use super::on_gpu::DeviceSum;
use super::{is_cpu, on_cpu, read};

pub(crate) struct GradientMean {
    /// Of each trained tensor.
    tensor_lengths: Vec<usize>,
    statistics_length: usize,
    sums: Sums,
}

enum Sums {
    OnCpu(ShardSums<WeightedSegments>),
    OnGpu(ShardSums<DeviceSum>, Device),
}

impl GradientMean {
    pub fn new(model: &impl Module, statistics_length: usize, group: &Group) -> Result<Self> {
        let mut trained = TrainedTensors::default();
        model.visit(&mut trained);
        let sums = match trained.gpu {
            Some(device) => Sums::OnGpu(ShardSums::new(group)?, device),
            None => Sums::OnCpu(ShardSums::new(group)?),
        };
        Ok(GradientMean {
            tensor_lengths: trained.lengths,
            statistics_length,
            sums,
        })
    }

    /// `changes`: of the statistics, if the model has any.
    pub fn add(
        &mut self,
        model: &impl Module,
        gradients: GradientsParams,
        changes: Option<Tensor<1>>,
        batch: &Batch,
        shard: &Shard,
    ) -> Result<()> {
        match &mut self.sums {
            Sums::OnCpu(sums) => {
                let (mut segments, flags) = on_cpu::pack(model, gradients);
                segments.extend([changes.map(read).unwrap_or_default(), flags]);
                sums.add(shard, WeightedSegments::new(segments, batch, shard))
            }
            Sums::OnGpu(sums, device) => {
                let sum = DeviceSum::pack(model, gradients, changes, weight(batch, shard), device);
                sums.add(shard, sum)
            }
        }
    }

    /// Exchanges the sums with the other workers. Returns the mean gradients, and the mean changes
    /// of the statistics.
    pub fn finish(
        self,
        model: &impl Module,
        group: &mut Group,
    ) -> Result<(GradientsParams, Option<Tensor<1>>)> {
        let flag_count = self.tensor_lengths.len();
        let lengths = [
            &self.tensor_lengths[..],
            &[self.statistics_length, flag_count],
        ]
        .concat();
        match self.sums {
            Sums::OnCpu(sums) => {
                let mut segments = sums.reduce_in_place(group, &lengths)?;
                let flags = segments.pop().unwrap_or_default();
                let changes = segments.pop().filter(|changes| !changes.is_empty());
                let changes = changes.zip(model.devices().first().cloned());
                let changes = changes.map(|(changes, device)| upload(changes, &device));
                Ok((on_cpu::unpack(model, segments, &flags), changes))
            }
            Sums::OnGpu(sums, _) if Trial::current()?.workers() == 1 => {
                Ok(sums.finish()?.unpack(model))
            }
            Sums::OnGpu(sums, device) => {
                let length = lengths.iter().sum();
                let values = sums.reduce_while_reading(group, length, DeviceSum::download)?;
                Ok(DeviceSum::upload(values, flag_count, &device).unpack(model))
            }
        }
    }
}

#[derive(Default)]
struct TrainedTensors {
    lengths: Vec<usize>,
    /// The first device that is no CPU.
    gpu: Option<Device>,
}

impl ModuleVisitor for TrainedTensors {
    fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
        if !param.is_require_grad() {
            return;
        }
        self.lengths.push(param.lazy_shape().num_elements());
        if self.gpu.is_none() && !is_cpu(&param.lazy_device()) {
            self.gpu = Some(param.lazy_device().without_autodiff());
        }
    }
}
