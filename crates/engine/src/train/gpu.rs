//! Trains a burn model on a GPU. Weights, gradients and optimiser state stay there as flat vectors.
//! Only losses, metrics, checkpoints and gradients for other workers are copied to main memory.

mod flat;
mod muon;
mod rule;

use std::collections::BTreeMap;
use std::sync::Arc;

use bonfire_spec::Batch;
use bonfire_spec::spec::OptimizerKind;
use burn::tensor::{Device, Tensor};

use crate::device::ordered;
use crate::device::read::read_floats;
use crate::error::TrainError;
use crate::metrics::MetricName;
use crate::metrics::loss_function::LossFunction;
use crate::metrics::model_info::ModelInfo;
use crate::networks::module;
use crate::networks::net::Net;
use crate::numbers::blocks::{Block, SharedValues};
use crate::numbers::flat::Entry;
use crate::numbers::packing::passes;
use crate::numbers::random::hash;
use crate::optimise::optimizer::{Rule, SharedState, state_names};
use crate::train::codec;
use crate::train::cpu::{CLIP_EPSILON, STATISTICS_MOMENTUM};
use crate::train::device_sums::DeviceSums;
use crate::train::local::InnerTrainer;
use crate::train::model_step::ModelStep;
use crate::train::trainer::{
    GradientTrainer, Saved, ShardGradient, Snapshot, StepReport, Trainer, TrainerConfig,
};
use flat::Kind;

pub(crate) struct GpuTrainer<N> {
    model_step: ModelStep<N>,
    /// The device without autodiff.
    device: Device,
    /// All parameters. The tensors of the model are parts of this vector.
    weights: Tensor<1>,
    /// The running statistics, if the model has any. Those that training updates are given to the
    /// model only for predictions.
    buffers: Option<Tensor<1>>,
    /// The first and second state of the optimiser, if it has them.
    states: [Option<Tensor<1>>; 2],
    /// For each parameter, the factor for its learning rate, if these differ.
    lr_shares: Option<Tensor<1>>,
    steps_taken: u64,
    /// What was accumulated since the last [`GradientTrainer::take_shard`].
    accumulated: ShardGradient,
}

impl<N: Net> GpuTrainer<N> {
    /// Draws the weights on the CPU, so that they are the same for every device.
    ///
    /// # Errors
    /// See [`ModelStep::new`].
    pub fn new(
        config: &TrainerConfig<'_>,
        loss_function: LossFunction,
        device: Device,
        init: impl FnOnce(&Device) -> N,
    ) -> Result<GpuTrainer<N>, TrainError> {
        let (net, layout) = ModelStep::init_net(config, &Device::flex().autodiff(), init);
        let buffers = module::read_buffers(&net)?.into_iter().flatten();
        let buffers: Vec<f32> = buffers.flat_map(|values| values.to_vec()).collect();
        let (net, weights) = module::take_parameters(net)?;
        let inner = device.clone().inner();
        let weights = flat::upload_padded(concat(&weights), &inner);
        let zeros = |_| weights.zeros_like();
        let net = flat::replace(net.fork(&device), Kind::Parameters, &weights);
        let model_step = ModelStep::new(config, loss_function, device, net, layout)?;
        let lr_shares = model_step.body().map(|(end, share)| {
            let mut shares = vec![share as f32; end];
            shares.resize(weights.dims()[0], 1.0);
            flat::upload(shares, &inner)
        });
        Ok(GpuTrainer {
            model_step,
            lr_shares,
            buffers: (!buffers.is_empty()).then(|| flat::upload(buffers, &inner)),
            states: state_names(&config.spec.optimizer).map(|name| name.map(zeros)),
            device: inner,
            weights,
            steps_taken: 0,
            accumulated: ShardGradient::default(),
        })
    }

    fn set_weights(&mut self, weights: Tensor<1>) -> Result<(), TrainError> {
        let net = flat::replace(self.model_step.take_net()?, Kind::Parameters, &weights);
        self.model_step.put_net(net);
        self.weights = weights;
        end_fusion(&self.device);
        Ok(())
    }

    fn add_pass(
        &mut self,
        step: u64,
        shard: u32,
        batch: Batch,
        want_loss: bool,
    ) -> Result<(), TrainError> {
        let rows = batch.rows as f32;
        let counts = &mut self.accumulated;
        let pass = self.model_step.backward(step, shard, batch, counts)?;
        let new = DeviceSums {
            gradient: flat::gradient(self.model_step.net()?, pass.gradients, &self.device),
            parameters: self.parameters(),
            statistics: (!pass.statistics.is_empty())
                .then(|| Tensor::cat(pass.statistics, 0).mul_scalar(rows)),
            first_chunk: Vec::new(),
        };
        end_fusion(&self.device);

        self.accumulated.unread.push(pass.output);
        if want_loss {
            self.accumulated.count_unread(&self.model_step.info, None)?;
        } else {
            self.accumulated.unread.shrink(&self.model_step.info);
        }
        end_fusion(&self.device);

        match &mut self.accumulated.on_device {
            Some(sums) => sums.add(new),
            none => *none = Some(new),
        }
        Ok(())
    }

    /// The model with its current running statistics.
    fn for_predictions(&mut self) -> Result<&ModelStep<N>, TrainError> {
        if let Some(buffers) = self.buffers.as_ref().filter(|_| N::UPDATES_BUFFERS) {
            let net = flat::replace(self.model_step.take_net()?, Kind::Buffers, buffers);
            self.model_step.put_net(net);
        }
        Ok(&self.model_step)
    }

    /// The sums of a step on the device. If other workers took part, they come from main memory.
    fn on_device(&self, reduced: &ShardGradient) -> DeviceSums {
        reduced.on_device.clone().unwrap_or_else(|| DeviceSums {
            gradient: flat::upload_padded(reduced.sum.clone(), &self.device),
            parameters: reduced.sum.len(),
            statistics: (!reduced.statistics.is_empty())
                .then(|| flat::upload(reduced.statistics.clone(), &self.device)),
            first_chunk: Vec::new(),
        })
    }
}

impl<N: Net> InnerTrainer for GpuTrainer<N> {
    fn learning_rate(&self, step: u64) -> f64 {
        self.model_step.learning_rate(step)
    }

    fn flat_values(&self, counts: &mut ShardGradient) -> Result<Vec<f32>, TrainError> {
        let mut values = counts.count_unread(self.info(), Some(self.weights.clone()))?;
        values.truncate(self.parameters());
        if let Some(buffers) = &self.buffers {
            values.append(&mut read_floats(buffers.clone())?);
        }
        Ok(values)
    }

    fn restart(&mut self, values: &[f32]) -> Result<(), TrainError> {
        let (weights, buffers) = values.split_at(self.parameters());
        self.buffers = (!buffers.is_empty()).then(|| flat::upload(buffers.to_vec(), &self.device));
        for state in self.states.iter_mut().flatten() {
            *state = state.zeros_like();
        }
        self.steps_taken = 0;
        self.accumulated = ShardGradient::default();
        self.set_weights(flat::upload_padded(weights.to_vec(), &self.device))
    }
}

impl<N: Net> GradientTrainer for GpuTrainer<N> {
    fn checksum(&self) -> u64 {
        let weights = read_floats(self.weights.clone()).unwrap_or_default();
        hash(bytemuck::cast_slice(&weights))
    }

    fn accumulate(
        &mut self,
        step: u64,
        shard: u32,
        batch: Batch,
        want_loss: bool,
    ) -> Result<(), TrainError> {
        let mut passes = passes(batch).into_iter();
        passes.try_for_each(|batch| self.add_pass(step, shard, batch, want_loss))
    }

    fn take_shard(&mut self, into: &mut ShardGradient) -> Result<(), TrainError> {
        *into = std::mem::take(&mut self.accumulated);
        Ok(())
    }

    fn apply(
        &mut self,
        step: u64,
        reduced: &ShardGradient,
        report: bool,
    ) -> Result<StepReport, TrainError> {
        reduced.check(step, &self.model_step.info)?;
        let not_finite = |what| TrainError::NonFinite { step, what };
        if report && !reduced.loss.is_finite() {
            return Err(not_finite("loss"));
        }

        let sums = self.on_device(reduced);
        end_fusion(&self.device);
        let spec = &self.model_step.spec.optimizer;
        let mean = (1.0 / reduced.weight) as f32;
        let norm = (report || spec.clip_norm.is_some()).then(|| {
            let rows = sums.gradient.clone().reshape([-1, flat::ROW as i32]);
            let rows = rows.mul_scalar(mean);
            ordered::sum(rows.clone() * rows).sqrt()
        });
        end_fusion(&self.device);
        let mut grad_norm = 0f64;
        if let Some(norm) = norm.clone().filter(|_| report) {
            grad_norm = read_floats(norm)?.first().map_or(0.0, |x| f64::from(*x));
            if !grad_norm.is_finite() {
                return Err(not_finite("gradient"));
            }
        }

        let mut gradient = sums.gradient.clone().mul_scalar(mean);
        if let Some((norm, max)) = norm.zip(spec.clip_norm) {
            let scale = (norm + CLIP_EPSILON as f32).recip().mul_scalar(max as f32);
            gradient = gradient * scale.clamp(0.0, 1.0);
        }

        let lr = self.model_step.learning_rate(step);
        let rule = Rule::new(spec, lr, self.steps_taken + 1);
        let muon = match (spec.kind, &self.states[0]) {
            (OptimizerKind::Muon, Some(momentum)) => Some(muon::MuonStep {
                spec,
                lr,
                weights: self.weights.clone(),
                gradient: gradient.clone(),
                momentum: momentum.clone(),
            }),
            _ => None,
        };
        let mut weights = rule.step(self.weights.clone(), gradient, &mut self.states);
        if let (Some(step), Some(first)) = (muon, &mut self.states[0]) {
            let entries = &self.model_step.info.layout.parameters;
            [weights, *first] = step.replace_matrices(entries, [weights, first.clone()]);
        }
        if let Some(shares) = &self.lr_shares {
            // With every optimiser, the change is proportional to the learning rate.
            weights = self.weights.clone() + (weights - self.weights.clone()) * shares.clone();
        }

        self.steps_taken += 1;
        if let Some(sums) = sums.statistics.clone()
            && let Some(old) = self.buffers.take()
        {
            let share = STATISTICS_MOMENTUM / reduced.samples as f32;
            self.buffers = Some(old.mul_scalar(1.0 - STATISTICS_MOMENTUM) + sums.mul_scalar(share));
        }

        self.set_weights(weights)?;
        Ok(reduced.report(&self.model_step.info, report, grad_norm, lr))
    }
}

impl<N: Net> Trainer for GpuTrainer<N> {
    fn info(&self) -> &ModelInfo {
        &self.model_step.info
    }

    fn predict(&mut self, batch: &mut Batch) -> Result<Vec<f32>, TrainError> {
        self.for_predictions()?.predict(batch)
    }

    fn evaluate(
        &mut self,
        next: &mut dyn FnMut(&mut Batch) -> bool,
    ) -> Result<Vec<(MetricName, f64)>, TrainError> {
        let step = self.steps_taken;
        self.for_predictions()?.evaluate(step, next)
    }

    fn snapshot(&mut self) -> Result<Snapshot, TrainError> {
        let layout = self.model_step.info.layout.clone();
        let weights = read_entries(&self.weights, &layout.parameters)?;
        let buffers = match &self.buffers {
            Some(buffers) => read_entries(buffers, &layout.buffers)?,
            None => Vec::new(),
        };
        let mut states = Vec::new();
        let names = state_names(&self.model_step.spec.optimizer);
        for (name, state) in names.into_iter().zip(&self.states) {
            if let (Some(name), Some(state)) = (name, state) {
                states.push((name, read_entries(state, &layout.parameters)?));
            }
        }
        let state = SharedState {
            steps_taken: self.steps_taken,
            states,
        };
        Ok(codec::snapshot(layout, weights, buffers, state))
    }

    /// Loads weights and starts with a new optimiser.
    fn load_weights(&mut self, saved: &[u8]) -> Result<(), TrainError> {
        let layout = &self.model_step.info.layout;
        let tensors = codec::decode_weights(saved, layout)?;
        let mut values = values_of(&tensors, &layout.parameters);
        values.append(&mut values_of(&tensors, &layout.buffers));
        self.restart(&values)
    }

    fn load(&mut self, saved: &Saved) -> Result<(), TrainError> {
        let layout = &self.model_step.info.layout;
        let optimizer = self.model_step.new_optimizer();
        let tensors = codec::decode_weights(&saved.weights, layout)?;
        let optimizer = codec::decode_optimizer(&saved.optimizer, layout, optimizer)?;
        let weights = values_of(&tensors, &layout.parameters);
        let buffers = values_of(&tensors, &layout.buffers);
        self.buffers = (!buffers.is_empty()).then(|| flat::upload(buffers, &self.device));
        self.states = [&optimizer.first, &optimizer.second].map(|state| {
            let values = concat(state.iter().flatten());
            (!values.is_empty()).then(|| flat::upload_padded(values, &self.device))
        });
        self.steps_taken = optimizer.steps_taken;
        self.accumulated = ShardGradient::default();
        self.set_weights(flat::upload_padded(weights, &self.device))
    }
}

/// Launches the operations that burn has queued, without waiting for the GPU. They are then not
/// fused with later ones.
///
/// Fusion changes the rounding. So the pass over a shard and the update must be fused in the same
/// way whatever comes before and after them: other shards, an exchange with other workers, an
/// evaluation or a checkpoint.
fn end_fusion(device: &Device) {
    // Each pass sets its own seed. Unlike `flush`, this does not wait for earlier work.
    device.seed(0);
}

/// The values of some decoded tensors as one flat vector.
fn values_of(tensors: &BTreeMap<String, Vec<u8>>, entries: &[Entry]) -> Vec<f32> {
    let tensors = entries.iter().filter_map(|entry| tensors.get(&entry.path));
    let words = tensors.flat_map(|bytes| bytes.as_chunks().0);
    words.map(|word| f32::from_le_bytes(*word)).collect()
}

fn concat<'a>(blocks: impl IntoIterator<Item = &'a Block>) -> Vec<f32> {
    let values = blocks.into_iter().flat_map(|block| block.share().to_vec());
    values.collect()
}

/// Copies a flat vector to main memory, and splits it into the tensors of the model.
fn read_entries(
    vector: &Tensor<1>,
    entries: &[Entry],
) -> Result<Vec<Vec<SharedValues>>, TrainError> {
    let values = read_floats(vector.clone())?;
    let part = |entry: &Entry| vec![Arc::new(values[entry.range.clone()].to_vec())];
    Ok(entries.iter().map(part).collect())
}
