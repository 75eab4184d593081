//! One pass over several virtual shards, which reads the weights and writes their gradient once.

use bonfire_collective::Tree;
use bonfire_spec::{Batch, BatchInput};
use burn::optim::GradientsParams;
use burn::tensor::Tensor;

use super::{ModelStep, batch_error};
use crate::device::read::read_floats;
use crate::error::TrainError;
use crate::metrics::loss_function::{Target, append_targets};
use crate::networks::module;
use crate::networks::net::{Net, NetInput};
use crate::numbers::shapes::width;
use crate::train::trainer::{FusedPass, ShardGradient};

/// A fused pass of any model may keep so many values.
const SMALL_PASS_VALUES: usize = 1 << 20;
/// For each input and output of a layer, a pass keeps about so many values.
const ACTIVATION_COPIES: usize = 4;

impl<N: Net> ModelStep<N> {
    /// Set if the network can fuse shards. Only for the CPU.
    pub fn fused_pass(&self) -> Option<&dyn FusedPass> {
        self.net.as_ref()?.fusable()?;
        self.half_format.is_none().then_some(self)
    }

    /// All sums of a shard except its gradient.
    fn counts_of(&self, batch: &Batch, outputs: &[f32], loss: f64) -> ShardGradient {
        let mut tally = self.info.empty_tally();
        self.info
            .count_outputs(&mut tally, outputs, &batch.target, &batch.weights);
        ShardGradient {
            weight: self.info.loss_function.weight(&batch.target),
            loss,
            samples: batch.rows as u64,
            marks: batch.marks,
            tally,
            ..ShardGradient::default()
        }
    }
}

impl<N: Net> FusedPass for ModelStep<N> {
    /// Users raise the number of shards to save memory. So the activations may only take the memory
    /// of the gradient that separate passes would need in addition.
    fn rows_max(&self) -> usize {
        let layout = &self.info.layout;
        let matrices = layout
            .parameters
            .iter()
            .filter_map(|entry| entry.shape.get(1));
        let per_row = width(&self.input) + matrices.sum::<usize>();
        layout.parameter_count().max(SMALL_PASS_VALUES) / (ACTIVATION_COPIES * per_row)
    }

    fn sum(
        &self,
        step: u64,
        first_shard: u32,
        batches: &[Batch],
    ) -> Result<ShardGradient, TrainError> {
        let net = self.net()?;
        let Some(fusable) = net.fusable() else {
            return Err(TrainError::Backend(
                "this network cannot fuse shards".to_owned(),
            ));
        };
        let function = &self.info.loss_function;

        let mut all = Batch::default();
        let mut shards = Vec::new();
        let mut seeds = Vec::new();
        for (shard, batch) in (first_shard..).zip(batches) {
            function
                .check(&batch.target, batch.rows)
                .map_err(batch_error(batch.rows))?;
            shards.push(all.rows..all.rows + batch.rows);
            seeds.push(self.step_seed(step, shard));
            append(&mut all, batch);
        }
        let input = Tensor::<2>::on(&self.device, all.input, all.rows, &self.input);
        let output = fusable.forward_shards(input.map_err(batch_error(all.rows))?, &shards, &seeds);

        let target = Target::on(&self.device, &all.target);
        let terms = function.terms(output.clone(), target, &all.target, &all.weights);
        let gradients = GradientsParams::from_grads(terms.clone().total().backward(), net);

        let terms = terms.read()?;
        let outputs = read_floats(output.inner())?;
        let width = function.outputs();
        let mut counts = Tree::new(batches.len() as u32)?;
        for (index, (batch, rows)) in (0..).zip(batches.iter().zip(shards)) {
            let outputs = &outputs[rows.start * width..rows.end * width];
            counts.add(index, self.counts_of(batch, outputs, terms.loss_of(rows)))?;
        }

        let mut sums = counts.finish()?.ok_or(TrainError::EmptyStep { step })?;
        module::add_gradients(net, gradients, &self.info.layout, &mut sums.sum)?;
        Ok(sums)
    }
}

/// Appends the rows of `batch` to `all`.
fn append(all: &mut Batch, batch: &Batch) {
    match (&mut all.input, &batch.input) {
        (BatchInput::Values(all), BatchInput::Values(new)) => all.extend(new),
        (all, tokens) => all.clone_from(tokens), // the network refuses tokens
    }
    append_targets(&mut all.target, &batch.target);
    all.weights.extend(&batch.weights);
    all.rows += batch.rows;
}
