//! What a training pass leaves for the loss and the metrics, and how the CPU counts it.

use bonfire_spec::BatchTarget;
use burn::tensor::Tensor;

use crate::device::read::read_floats;
use crate::error::TrainError;
use crate::metrics::loss_function::{Target, target_count};
use crate::metrics::loss_terms::LossTerms;
use crate::metrics::model_info::ModelInfo;
use crate::metrics::tally::count_positions;
use crate::train::trainer::ShardGradient;

/// The outputs and targets of a pass. The tensors have no autodiff.
#[derive(Clone, Debug)]
pub(crate) struct PassOutput {
    pub output: Tensor<2>,
    pub target: Target,
    /// Set if the model has a loss of its own.
    pub custom_loss: Option<Tensor<1>>,
    pub batch_target: BatchTarget,
    /// The sample weights.
    pub weights: Vec<f32>,
}

impl PassOutput {
    /// The loss of the task, shape `[1]`.
    pub fn task_loss(&self, model: &ModelInfo) -> Tensor<1> {
        model.loss_function.loss(
            self.output.clone(),
            self.target.clone(),
            &self.batch_target,
            &self.weights,
        )
    }

    /// Adds the loss and the counts of the metrics to `counts`.
    ///
    /// - `terms`: set if the pass has computed the loss of the task.
    ///
    /// # Errors
    /// [`TrainError::Backend`] if the device cannot be read.
    pub fn count(
        self,
        terms: Option<LossTerms>,
        model: &ModelInfo,
        counts: &mut ShardGradient,
    ) -> Result<(), TrainError> {
        let targets = target_count(&self.batch_target);
        let loss = match (terms, &self.custom_loss) {
            (Some(terms), _) => terms.read()?.loss_of(0..targets),
            (None, Some(loss)) => read_scalar(loss.clone())?,
            (None, None) => read_scalar(self.task_loss(model))?,
        };
        counts.loss += loss;

        let tally = counts.tally_mut(model);
        if model.counts_outputs() {
            let outputs = read_floats(self.output)?;
            model.count_outputs(tally, &outputs, &self.batch_target, &self.weights);
        } else if self.custom_loss.is_some() {
            count_positions(tally, read_scalar(self.task_loss(model))?, targets);
        } else {
            count_positions(tally, loss, targets);
        }
        Ok(())
    }
}

fn read_scalar(tensor: Tensor<1>) -> Result<f64, TrainError> {
    Ok(read_floats(tensor)?.first().map_or(0.0, |x| f64::from(*x)))
}
