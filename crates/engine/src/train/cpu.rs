//! Trains a burn model on the CPU: gradients are flat vectors, and this crate's optimiser updates
//! the parameters in place.

use std::io;
use std::ops::Range;

use bonfire_collective::Part;
use bonfire_spec::{Batch, BatchInput};
use burn::optim::GradientsParams;
use burn::tensor::{Device, Tensor};

use crate::device::read::read_floats;
use crate::error::TrainError;
use crate::metrics::MetricName;
use crate::metrics::loss_function::LossFunction;
use crate::metrics::model_info::ModelInfo;
use crate::networks::module;
use crate::networks::net::Net;
use crate::numbers::blocks::{Block, SharedValues, ValuesMut};
use crate::numbers::flat::{Entry, sum_of_squares, sum_of_squares_of_pieces};
use crate::numbers::packing::passes;
use crate::optimise::optimizer::Optimizer;
use crate::train::codec;
use crate::train::local::InnerTrainer;
use crate::train::model_step::ModelStep;
use crate::train::trainer::{
    FusedPass, GradientTrainer, Saved, ShardGradient, Snapshot, StepReport, Trainer, TrainerConfig,
};

/// The weight of a batch's statistics when they are added to the running ones.
pub(crate) const STATISTICS_MOMENTUM: f32 = 0.1;
/// Added to the norm before dividing by it, as burn and PyTorch do.
pub(crate) const CLIP_EPSILON: f64 = 1e-6;

/// A model, its optimiser, and the accumulated part of a step.
pub(crate) struct CpuTrainer<N> {
    model_step: ModelStep<N>,
    /// The values of the parameters, in the layout's order. The model's tensors read the same
    /// memory.
    weights: Vec<Block>,
    optimizer: Optimizer,
    /// What was accumulated since the last [`GradientTrainer::take_shard`].
    accumulated: ShardGradient,
    /// The gradients of the last pass, which are not yet in `accumulated`. They are only copied to
    /// a flat vector if one is needed.
    last_pass: Option<GradientsParams>,
}

impl<N: Net> CpuTrainer<N> {
    /// Builds the model with the spec's seed.
    ///
    /// # Errors
    /// [`TrainError::Backend`] if the initial values cannot be read from the device.
    pub fn new(
        config: &TrainerConfig<'_>,
        loss_function: LossFunction,
        device: Device,
        init: impl FnOnce(&Device) -> N,
    ) -> Result<CpuTrainer<N>, TrainError> {
        let (net, layout) = ModelStep::init_net(config, &device, init);
        let (net, weights) = module::take_parameters(net)?;
        let model_step = ModelStep::new(config, loss_function, device, net, layout)?;
        Ok(CpuTrainer {
            optimizer: model_step.new_optimizer(),
            model_step,
            weights,
            accumulated: ShardGradient::default(),
            last_pass: None,
        })
    }

    #[cfg(feature = "torch")]
    pub fn model_step(&self) -> &ModelStep<N> {
        &self.model_step
    }

    /// Number of steps taken.
    #[cfg(feature = "torch")]
    pub fn steps_taken(&self) -> u64 {
        self.optimizer.steps_taken
    }

    /// What was accumulated since the last [`GradientTrainer::take_shard`].
    #[cfg(feature = "torch")]
    pub fn accumulated(&mut self) -> &mut ShardGradient {
        &mut self.accumulated
    }

    /// The values of each parameter, then those of each buffer.
    ///
    /// # Errors
    /// [`TrainError::Backend`] if the device cannot be read.
    pub fn values(&self) -> Result<Vec<SharedValues>, TrainError> {
        let buffers = module::read_buffers(self.model_step.net()?)?;
        let parameters = self.weights.iter().map(Block::share);
        Ok(parameters.chain(buffers.into_iter().flatten()).collect())
    }

    /// Copies saved weights into the memory of the model.
    fn set_weights(&mut self, saved: &[u8]) -> Result<(), TrainError> {
        let layout = &self.model_step.info.layout;
        let mut tensors = codec::find_weights(saved, layout)?;
        let buffers = tensors.split_off(layout.parameters.len());
        let copy = |(entry, bytes): (&Entry, &[u8])| (entry.path.clone(), bytes.to_vec());
        let buffers = layout.buffers.iter().zip(buffers).map(copy).collect();
        let net = module::replace_floats(self.model_step.take_net()?, buffers);
        let mut parameters = tensors.into_iter();
        let net = module::update_parameters(net, &mut self.weights, |_, values| {
            let (ValuesMut::InPlace(values) | ValuesMut::OutOfPlace { to: values, .. }) = values;
            bytemuck::cast_slice_mut(values).copy_from_slice(parameters.next().unwrap_or_default());
        });
        self.model_step.put_net(net);
        self.discard_gradients();
        Ok(())
    }

    fn discard_gradients(&mut self) {
        self.accumulated = ShardGradient::default();
        self.last_pass = None;
    }

    /// Adds the gradients of the last pass to the accumulated ones.
    fn add_last_pass(&mut self) -> Result<(), TrainError> {
        let Some(gradients) = self.last_pass.take() else {
            return Ok(());
        };
        let net = self.model_step.net()?;
        let layout = &self.model_step.info.layout;
        module::add_gradients(net, gradients, layout, &mut self.accumulated.sum)
    }

    /// See [`GradientTrainer::apply`].
    ///
    /// - `squares`: the sum of the squares of the gradient.
    /// - `gradient`: returns that of each parameter in turn, given its position in the flat vector.
    fn update<'a>(
        &mut self,
        step: u64,
        reduced: &ShardGradient,
        report: bool,
        squares: f64,
        mut gradient: impl FnMut(Range<usize>) -> &'a [f32],
    ) -> Result<StepReport, TrainError> {
        let not_finite = |what| TrainError::NonFinite { step, what };
        if report && !reduced.loss.is_finite() {
            return Err(not_finite("loss"));
        }
        let grad_norm = squares.sqrt() / reduced.weight;
        if !grad_norm.is_finite() {
            return Err(not_finite("gradient"));
        }
        let clip = match self.model_step.spec.optimizer.clip_norm {
            Some(max) => (max / (grad_norm + CLIP_EPSILON)).min(1.0),
            None => 1.0,
        };
        let scale = (clip / reduced.weight) as f32;
        let lr = self.model_step.learning_rate(step);

        let (body_end, body_share) = self.model_step.body().unwrap_or((0, 1.0));
        let net = self.model_step.take_net()?;
        let mut net = module::update_together(net, &mut self.weights, |parameters| {
            let parameters = parameters.into_iter().map(|(range, values)| {
                let share = if range.start < body_end {
                    body_share
                } else {
                    1.0
                };
                (values, gradient(range), lr * share)
            });
            self.optimizer.step(parameters, scale);
        });
        if !reduced.statistics.is_empty() {
            let keep = 1.0 - STATISTICS_MOMENTUM;
            let share = STATISTICS_MOMENTUM / reduced.samples as f32;
            net = module::update_buffers(net, |range, values| {
                for (value, sum) in values.iter_mut().zip(&reduced.statistics[range]) {
                    *value = *value * keep + sum * share;
                }
            });
        }
        self.model_step.put_net(net);
        Ok(reduced.report(&self.model_step.info, report, grad_norm, lr))
    }

    /// Adds the batch statistics of a pass, multiplied by its rows, to the accumulated ones.
    fn add_statistics(
        &mut self,
        statistics: Vec<Tensor<1>>,
        rows: usize,
    ) -> Result<(), TrainError> {
        let values: Result<Vec<_>, _> = statistics.into_iter().map(read_floats).collect();
        let values = values?.concat();
        let sums = &mut self.accumulated.statistics;
        sums.resize(values.len(), 0.0);
        for (sum, value) in sums.iter_mut().zip(values) {
            *sum += value * rows as f32;
        }
        Ok(())
    }
}

impl<N: Net> InnerTrainer for CpuTrainer<N> {
    fn learning_rate(&self, step: u64) -> f64 {
        self.model_step.learning_rate(step)
    }

    fn flat_values(&self, _counts: &mut ShardGradient) -> Result<Vec<f32>, TrainError> {
        let values = self.values()?;
        let values: Vec<&[f32]> = values.iter().map(|values| values.as_slice()).collect();
        Ok(values.concat())
    }

    fn restart(&mut self, values: &[f32]) -> Result<(), TrainError> {
        let (parameters, buffers) = values.split_at(self.parameters());
        let net = self.model_step.take_net()?;
        let net = module::update_parameters(net, &mut self.weights, |range, values| {
            values.replace(&parameters[range]);
        });
        let net = module::update_buffers(net, |range, values| {
            values.copy_from_slice(&buffers[range]);
        });
        self.model_step.put_net(net);
        self.optimizer.reset();
        self.discard_gradients();
        Ok(())
    }
}

impl<N: Net> GradientTrainer for CpuTrainer<N> {
    fn checksum(&self) -> u64 {
        let mut sum = 0u64;
        for block in &self.weights {
            for value in block.share().iter() {
                sum = sum.rotate_left(5) ^ u64::from(value.to_bits());
                sum = sum.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            }
        }
        sum
    }

    fn accumulate(
        &mut self,
        step: u64,
        shard: u32,
        batch: Batch,
        _want_loss: bool,
    ) -> Result<(), TrainError> {
        for batch in passes(batch) {
            let rows = batch.rows;
            self.add_last_pass()?;
            let model_step = &mut self.model_step;
            let accumulated = &mut self.accumulated;
            let pass = model_step.backward(step, shard, batch, accumulated)?;
            pass.output
                .count(pass.terms, &model_step.info, accumulated)?;
            self.last_pass = Some(pass.gradients);
            self.add_statistics(pass.statistics, rows)?;
        }
        Ok(())
    }

    fn fused_pass(&self) -> Option<&dyn FusedPass> {
        self.model_step.fused_pass()
    }

    fn take_shard(&mut self, into: &mut ShardGradient) -> Result<(), TrainError> {
        self.add_last_pass()?;
        *into = std::mem::take(&mut self.accumulated);
        Ok(())
    }

    fn add_shard_to(&mut self, left: &mut ShardGradient) -> Result<(), TrainError> {
        let mut part = ShardGradient::default();
        if self.accumulated.sum.is_empty() {
            // The only pass of this shard is added to that sum directly.
            self.accumulated.sum = std::mem::take(&mut left.sum);
            self.take_shard(&mut part)?;
            let sum = std::mem::take(&mut part.sum);
            left.absorb(part)?;
            left.sum = sum;
            return Ok(());
        }
        self.take_shard(&mut part)?;
        Ok(left.absorb(part)?)
    }

    fn apply(
        &mut self,
        step: u64,
        reduced: &ShardGradient,
        report: bool,
    ) -> Result<StepReport, TrainError> {
        reduced.check(step, &self.model_step.info)?;
        let squares = sum_of_squares(&reduced.sum);
        self.update(step, reduced, report, squares, |range| &reduced.sum[range])
    }

    fn apply_shard(&mut self, step: u64, report: bool) -> Result<StepReport, TrainError> {
        let is_only_pass = self.accumulated.sum.is_empty() && self.accumulated.weight > 0.0;
        let Some(gradients) = self.last_pass.take_if(|_| is_only_pass) else {
            let mut sum = ShardGradient::default();
            self.take_shard(&mut sum)?;
            return self.apply(step, &sum, report);
        };
        let counts = std::mem::take(&mut self.accumulated);
        let gradients = module::take_gradients(self.model_step.net()?, gradients)?;
        let squares = sum_of_squares_of_pieces(&gradients);
        let mut gradients = gradients.iter().map(Vec::as_slice);
        let next = |_| gradients.next().unwrap_or_default();
        self.update(step, &counts, report, squares, next)
    }

    fn outputs(&mut self, input: BatchInput, rows: usize) -> Result<Vec<f32>, TrainError> {
        read_floats(self.model_step.outputs(input, rows)?)
    }
}

impl<N: Net> Trainer for CpuTrainer<N> {
    fn info(&self) -> &ModelInfo {
        &self.model_step.info
    }

    fn predict(&mut self, batch: &mut Batch) -> Result<Vec<f32>, TrainError> {
        self.model_step.predict(batch)
    }

    fn evaluate(
        &mut self,
        next: &mut dyn FnMut(&mut Batch) -> bool,
    ) -> Result<Vec<(MetricName, f64)>, TrainError> {
        self.model_step.evaluate(self.optimizer.steps_taken, next)
    }

    fn snapshot(&mut self) -> Result<Snapshot, TrainError> {
        let buffers = module::read_buffers(self.model_step.net()?)?;
        let weights: Vec<_> = self
            .weights
            .iter()
            .map(|block| vec![block.share()])
            .collect();
        let layout = self.model_step.info.layout.clone();
        if weights.len() != layout.parameters.len() || buffers.len() != layout.buffers.len() {
            return Err(TrainError::Backend(
                "the model has other tensors than when it was built".to_owned(),
            ));
        }
        let state = self.optimizer.share();
        Ok(codec::snapshot(layout, weights, buffers, state))
    }

    /// Loads weights and starts with a new optimiser.
    fn load_weights(&mut self, saved: &[u8]) -> Result<(), TrainError> {
        self.set_weights(saved)?;
        self.optimizer.reset();
        Ok(())
    }

    fn load(&mut self, saved: &Saved) -> Result<(), TrainError> {
        let layout = &self.model_step.info.layout;
        codec::find_weights(&saved.weights, layout)?;
        let optimizer = self.model_step.new_optimizer();
        self.optimizer = codec::decode_optimizer(&saved.optimizer, layout, optimizer)?;
        self.set_weights(&saved.weights)
    }

    fn load_from(&mut self, weights: Vec<u8>, state: &mut dyn io::Read) -> Result<(), TrainError> {
        self.set_weights(&weights)?;
        drop(weights);
        let layout = &self.model_step.info.layout;
        Ok(codec::read_optimizer(state, layout, &mut self.optimizer)?)
    }
}
