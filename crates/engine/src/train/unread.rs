//! Passes whose loss and metrics are still on a GPU. Reading them would make the step wait, so
//! they stay there until something else has to be read.
//!
//! Keeping the outputs of a pass needs no kernel. When they take much memory, or before they are
//! read, the device reduces the outputs of several passes together to what the metrics need.

use bonfire_spec::BatchTarget;
use burn::tensor::Tensor;

use crate::device::read::read_floats;
use crate::error::TrainError;
use crate::metrics::loss_function::{Target, append_targets, target_count};
use crate::metrics::model_info::ModelInfo;
use crate::metrics::tally::{count_classes, count_positions};
use crate::train::pass_output::PassOutput;
use crate::train::trainer::{ShardGradient, StepReport};

/// Outputs are reduced when they have so many values, or come from so many passes.
const OUTPUT_VALUES_MAX: usize = 1 << 18;
const PASSES_MAX: usize = 64;
/// Summaries must be read when they have so many values, or when there are so many of them.
const SUMMARY_VALUES_MAX: usize = 1 << 24;
const SUMMARIES_MAX: usize = 1 << 13;

/// Passes of one model that are not counted yet.
#[derive(Clone, Debug, Default)]
pub struct UnreadPasses {
    passes: Vec<PassOutput>,
    summaries: Vec<Summary>,
}

/// Values on a device cannot be compared, so only empty lists are equal.
impl PartialEq for UnreadPasses {
    fn eq(&self, other: &UnreadPasses) -> bool {
        self.is_empty() && other.is_empty()
    }
}

impl UnreadPasses {
    pub fn is_empty(&self) -> bool {
        self.passes.is_empty() && self.summaries.is_empty()
    }

    /// Whether the passes take so much memory that they must be read now.
    pub fn is_full(&self) -> bool {
        let values: usize = self.summaries.iter().map(|summary| summary.length).sum();
        values >= SUMMARY_VALUES_MAX || self.summaries.len() >= SUMMARIES_MAX
    }

    #[cfg(any(feature = "gpu", test))]
    pub(crate) fn push(&mut self, pass: PassOutput) {
        self.passes.push(pass);
    }

    pub fn append(&mut self, mut other: UnreadPasses) {
        self.passes.append(&mut other.passes);
        self.summaries.append(&mut other.summaries);
    }

    /// Frees memory on the device if the outputs take much of it. Does not wait for the device.
    pub fn shrink(&mut self, model: &ModelInfo) {
        let size = |pass: &PassOutput| pass.output.shape().num_elements();
        let values: usize = self.passes.iter().map(size).sum();
        if values >= OUTPUT_VALUES_MAX || self.passes.len() >= PASSES_MAX {
            self.summarise(model);
        }
    }

    fn summarise(&mut self, model: &ModelInfo) {
        if !self.passes.is_empty() {
            let pass = join(std::mem::take(&mut self.passes));
            self.summaries.push(Summary::of(pass, model));
        }
    }

    /// Reads all passes with one copy, and reports their loss and tally as if they were one step.
    ///
    /// # Errors
    /// [`TrainError::Backend`] if the device cannot be read.
    pub fn read(mut self, model: &ModelInfo) -> Result<StepReport, TrainError> {
        self.summarise(model);
        let rows: usize = self.summaries.iter().map(|summary| summary.rows).sum();
        let mut counts = ShardGradient {
            weight: self.summaries.iter().map(|summary| summary.weight).sum(),
            samples: rows as u64,
            unread: self,
            ..ShardGradient::default()
        };
        counts.count_unread(model, None)?;
        Ok(counts.report(model, false, 0.0, 0.0))
    }
}

impl ShardGradient {
    /// Adds the unread passes to the loss and the tally. The same copy from the device gets the
    /// values of `other`, which are returned.
    ///
    /// # Errors
    /// [`TrainError::Backend`] if the device cannot be read.
    pub(crate) fn count_unread(
        &mut self,
        model: &ModelInfo,
        other: Option<Tensor<1>>,
    ) -> Result<Vec<f32>, TrainError> {
        self.unread.summarise(model);
        let summaries = std::mem::take(&mut self.unread.summaries);
        let other_length = other.as_ref().map_or(0, |other| other.dims()[0]);
        let of_summaries = summaries.iter().flat_map(|summary| summary.parts.clone());
        let parts: Vec<Tensor<1>> = other.into_iter().chain(of_summaries).collect();
        if parts.is_empty() {
            return Ok(Vec::new());
        }

        let mut values = read_floats(concatenate(parts))?;
        let mut start = other_length;
        for summary in summaries {
            summary.count(&values[start..start + summary.length], model, self);
            start += summary.length;
        }
        values.truncate(other_length);
        Ok(values)
    }

    /// Prepares this sum for an exchange with other workers: counts its unread passes, and reads
    /// the first chunk of its gradient with the same copy.
    ///
    /// # Errors
    /// [`TrainError::Backend`] if the device cannot be read.
    pub fn count_for_exchange(&mut self, model: &ModelInfo) -> Result<(), TrainError> {
        if !self.unread.is_empty()
            && let Some(mut sums) = self.on_device.take()
        {
            let chunk = bonfire_collective::chunks(sums.parameters).next();
            let chunk = chunk.map(|chunk| sums.gradient.clone().narrow(0, 0, chunk.end));
            sums.first_chunk = self.count_unread(model, chunk)?;
            self.on_device = Some(sums);
        }
        Ok(())
    }
}

/// What the loss and the metrics need from some passes.
#[derive(Clone, Debug)]
struct Summary {
    /// The loss. Then the outputs, the predicted classes, or the cross-entropy of a language model.
    parts: Vec<Tensor<1>>,
    /// Number of values in `parts`.
    length: usize,
    rows: usize,
    targets: usize,
    /// See [`ShardGradient::weight`].
    weight: f64,
    /// Empty for a language model, whose metrics do not need its targets.
    batch_target: BatchTarget,
    sample_weights: Vec<f32>,
}

impl Summary {
    fn of(pass: PassOutput, model: &ModelInfo) -> Summary {
        let targets = target_count(&pass.batch_target);
        let rows = match &pass.batch_target {
            // Some positions may have no target.
            BatchTarget::Tokens(positions) => {
                positions.len() / model.loss_function.targets_per_row()
            }
            _ => targets,
        };
        let weight = model.loss_function.weight(&pass.batch_target);
        let custom_loss = pass.custom_loss.clone();
        let loss = custom_loss.unwrap_or_else(|| pass.task_loss(model));
        let for_metrics = match pass.batch_target {
            BatchTarget::Tokens(_) if pass.custom_loss.is_some() => pass.task_loss(model),
            BatchTarget::Tokens(_) => loss.clone(),
            // Custom metrics are functions in Rust, which need all outputs of a row.
            BatchTarget::Classes(_) if model.custom_metrics.is_empty() => {
                pass.output.argmax(1).float().reshape([targets])
            }
            _ => pass.output.reshape([-1]),
        };

        Summary {
            length: 1 + for_metrics.dims()[0],
            parts: vec![loss, for_metrics],
            rows,
            targets,
            weight,
            batch_target: match pass.batch_target {
                BatchTarget::Tokens(_) => BatchTarget::Tokens(Vec::new()),
                target => target,
            },
            sample_weights: pass.weights,
        }
    }

    /// - `values`: those of `parts`.
    fn count(&self, values: &[f32], model: &ModelInfo, counts: &mut ShardGradient) {
        counts.loss += f64::from(values[0]);

        let values = &values[1..];
        let tally = counts.tally_mut(model);
        match &self.batch_target {
            BatchTarget::Tokens(_) => count_positions(tally, f64::from(values[0]), self.targets),
            BatchTarget::Classes(labels) if model.custom_metrics.is_empty() => {
                let predicted = values.iter().map(|class| *class as usize);
                count_classes(tally, predicted, labels, &self.sample_weights);
            }
            target => model.count_outputs(tally, values, target, &self.sample_weights),
        }
    }
}

/// One pass with the rows of all `passes`, of which there is at least one.
fn join(passes: Vec<PassOutput>) -> PassOutput {
    let mut outputs = Vec::new();
    let mut ids = Vec::new();
    let mut values = Vec::new();
    let mut custom_losses = Vec::new();
    let mut batch_target = BatchTarget::default();
    let mut weights = Vec::new();
    for pass in passes {
        outputs.push(pass.output);
        match pass.target {
            Target::Ids(new) => ids.push(new),
            Target::Values(new) => values.push(new),
        }
        custom_losses.extend(pass.custom_loss);
        append_targets(&mut batch_target, &pass.batch_target);
        weights.extend(pass.weights);
    }

    PassOutput {
        output: concatenate(outputs),
        target: if ids.is_empty() {
            Target::Values(concatenate(values))
        } else {
            Target::Ids(Tensor::cat(ids, 0))
        },
        custom_loss: custom_losses.into_iter().reduce(|left, right| left + right),
        batch_target,
        weights,
    }
}

/// Joins tensors along their first dimension. A single tensor is not copied.
fn concatenate<const D: usize>(parts: Vec<Tensor<D>>) -> Tensor<D> {
    match parts.as_slice() {
        [only] => only.clone(),
        _ => Tensor::cat(parts, 0),
    }
}

#[cfg(test)]
mod tests;
