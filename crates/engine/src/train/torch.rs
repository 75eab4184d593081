//! Computes gradients and predictions with LibTorch. Everything else, such as the optimiser and
//! checkpoints, is that of [`CpuTrainer`].

mod net;

use bonfire_spec::{Batch, BatchTarget};
use tch::{Kind, Reduction, Tensor};

use self::net::TorchNet;
use crate::error::TrainError;
use crate::metrics::MetricName;
use crate::metrics::loss_function::LossFunction;
use crate::metrics::model_info::ModelInfo;
use crate::metrics::tally::count_positions;
use crate::networks::net::Net;
use crate::train::cpu::CpuTrainer;
use crate::train::trainer::{
    GradientTrainer, Saved, ShardGradient, Snapshot, StepReport, Trainer, TrainerConfig,
};

pub(crate) struct TorchTrainer<N> {
    inner: CpuTrainer<N>,
    net: TorchNet,
    /// Whether the weights have changed since they were copied to `net`.
    is_stale: bool,
}

impl<N: Net> TorchTrainer<N> {
    /// - `inner`: the same model in burn, which owns the weights.
    pub fn new(inner: CpuTrainer<N>, config: &TrainerConfig<'_>) -> TorchTrainer<N> {
        tch::set_num_threads(crate::numbers::threads::threads() as i32);
        let net = TorchNet::new(config, &inner.info().layout);
        TorchTrainer {
            inner,
            net,
            is_stale: true,
        }
    }

    /// Copies the weights to LibTorch if they have changed.
    fn update_net(&mut self) -> Result<(), TrainError> {
        if self.is_stale {
            self.net.set_values(&self.inner.values()?);
            self.is_stale = false;
        }
        Ok(())
    }
}

impl<N: Net> GradientTrainer for TorchTrainer<N> {
    fn checksum(&self) -> u64 {
        self.inner.checksum()
    }

    fn accumulate(
        &mut self,
        step: u64,
        shard: u32,
        batch: Batch,
        _want_loss: bool,
    ) -> Result<(), TrainError> {
        self.update_net()?;
        let rows = batch.rows;
        let batch_target = &batch.target;
        let model_step = self.inner.model_step();
        model_step.check(&batch)?;
        tch::manual_seed(model_step.step_seed(step, shard) as i64);
        let mut statistics = Vec::new();
        let output = self.net.forward(&batch.input, rows, Some(&mut statistics));
        let loss_function = &model_step.info.loss_function;
        let mut counts = ShardGradient::default();
        let loss = loss(loss_function, &output, batch_target);

        counts.loss = loss.double_value(&[]);
        counts.tally = model_step.info.empty_tally();
        if let BatchTarget::Tokens(ids) = batch_target {
            count_positions(&mut counts.tally, counts.loss, ids.len());
        } else {
            model_step
                .info
                .count_outputs(&mut counts.tally, &floats(&output), batch_target, &[]);
        }

        loss.backward();
        let weight = loss_function.weight(batch_target);
        let marks = batch.marks;
        let accumulated = self.inner.accumulated();
        self.net.take_gradients(&mut accumulated.sum);
        accumulated.statistics.resize(self.net.buffer_count(), 0.0);
        let statistics = statistics.iter().flat_map(floats);
        for (sum, value) in accumulated.statistics.iter_mut().zip(statistics) {
            *sum += value * rows as f32;
        }

        accumulated.tally.resize(counts.tally.len(), 0.0);
        for (sum, count) in accumulated.tally.iter_mut().zip(counts.tally) {
            *sum += count;
        }

        accumulated.loss += counts.loss;
        accumulated.weight += weight;
        accumulated.samples += rows as u64;
        accumulated.marks += marks;
        Ok(())
    }

    fn take_shard(&mut self, into: &mut ShardGradient) -> Result<(), TrainError> {
        self.inner.take_shard(into)
    }

    fn apply(
        &mut self,
        step: u64,
        reduced: &ShardGradient,
        report: bool,
    ) -> Result<StepReport, TrainError> {
        self.is_stale = true;
        self.inner.apply(step, reduced, report)
    }
}

impl<N: Net> Trainer for TorchTrainer<N> {
    fn info(&self) -> &ModelInfo {
        self.inner.info()
    }

    fn predict(&mut self, batch: &mut Batch) -> Result<Vec<f32>, TrainError> {
        self.update_net()?;
        let model_step = self.inner.model_step();
        model_step.check(batch)?;
        let output = tch::no_grad(|| self.net.forward(&batch.input, batch.rows, None));
        batch.input = bonfire_spec::BatchInput::default();
        Ok(read_predictions(
            &model_step.info.loss_function,
            &output,
            &batch.target,
        ))
    }

    fn evaluate(
        &mut self,
        next: &mut dyn FnMut(&mut Batch) -> bool,
    ) -> Result<Vec<(MetricName, f64)>, TrainError> {
        self.update_net()?;
        let model_step = self.inner.model_step();
        let net = &self.net;
        model_step.evaluate_with(self.inner.steps_taken(), next, &mut |batch| {
            model_step.check(batch)?;
            let output = tch::no_grad(|| net.forward(&batch.input, batch.rows, None));
            Ok(read_predictions(
                &model_step.info.loss_function,
                &output,
                &batch.target,
            ))
        })
    }

    fn snapshot(&mut self) -> Result<Snapshot, TrainError> {
        self.inner.snapshot()
    }

    fn load(&mut self, saved: &Saved) -> Result<(), TrainError> {
        self.is_stale = true;
        self.inner.load(saved)
    }
}

/// The ids of classes or bytes, shape `[targets]`.
fn ids(target: &BatchTarget) -> Tensor {
    match target {
        BatchTarget::Classes(ids) | BatchTarget::Tokens(ids) => {
            Tensor::from_slice(ids).to_kind(Kind::Int64)
        }
        BatchTarget::Values(_) => Tensor::new(),
    }
}

/// Same as [`LossFunction::loss`].
fn loss(loss_function: &LossFunction, output: &Tensor, target: &BatchTarget) -> Tensor {
    if let BatchTarget::Values(values) = target {
        let target = Tensor::from_slice(values).view([-1, 1]);
        return (output - target).square().sum(Kind::Float);
    }
    let (smoothing, weights) = match loss_function {
        LossFunction::Classes {
            smoothing, weights, ..
        } => (*smoothing, weights.as_deref().map(Tensor::from_slice)),
        _ => (0.0, None),
    };
    output.cross_entropy_loss(
        &ids(target),
        weights.as_ref(),
        Reduction::Sum,
        -100,
        smoothing,
    )
}

/// Same as [`LossFunction::read_predictions`].
fn read_predictions(
    loss_function: &LossFunction,
    output: &Tensor,
    target: &BatchTarget,
) -> Vec<f32> {
    let mut predictions = match target {
        BatchTarget::Values(_) => Vec::new(),
        target => {
            let log_p = output.log_softmax(1, Kind::Float);
            floats(&log_p.gather(1, &ids(target).view([-1, 1]), false))
        }
    };
    if !matches!(loss_function, LossFunction::NextToken { .. }) {
        predictions.append(&mut floats(output));
    }
    predictions
}

fn floats(tensor: &Tensor) -> Vec<f32> {
    let mut values = vec![0.0; tensor.numel()];
    tensor
        .detach()
        .contiguous()
        .copy_data(&mut values, tensor.numel());
    values
}
