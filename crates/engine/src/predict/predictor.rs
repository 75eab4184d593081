//! Uses a trained model for predictions only.

use std::borrow::Cow;
use std::sync::Arc;

use bonfire_spec::dataset::{InputShape, OutputShape};
use bonfire_spec::scoring::Metric;
use bonfire_spec::spec::{DeviceSpec, EngineSpec, ModelSpec, Precision, Spec, TrainedPart};
use bonfire_spec::{Batch, BatchInput, BatchTarget};

use crate::builtin::build;
use crate::error::TrainError;
use crate::metrics::MetricName;
use crate::predict::dense::{DenseNetwork, ROWS_MAX};
use crate::pretrained::{Frozen, head_of};
use crate::train::trainer::{AnyTrainer, TrainerConfig};

/// A trained model, for predictions and evaluations on the CPU.
pub struct Predictor {
    /// Of a pretrained model, only the head.
    trainer: AnyTrainer,
    /// The body of a pretrained model.
    body: Option<Frozen>,
    /// Whether the prepared rows of its training have the features of the body.
    has_prepared_features: bool,
    /// `None` if the model has other layers than dense ones.
    fast: Option<Arc<FastPredictor>>,
    output: OutputShape,
}

impl Predictor {
    /// - `weights`: a safetensors file, as in checkpoints. For a pretrained model, the result of
    ///   [`crate::pretrained::export`].
    ///
    /// # Errors
    /// The weights do not belong to the spec's model.
    pub fn open(
        spec: &Spec,
        input: &InputShape,
        output: &OutputShape,
        weights: &[u8],
    ) -> Result<Predictor, TrainError> {
        let mut spec = spec.clone();
        spec.train.engine = EngineSpec::Burn;
        spec.train.precision = Precision::F32;
        spec.train.strategy = None;
        let has_prepared_features = spec.model.is_head();
        let mut body = None;
        let mut trained_input = input.clone();
        let mut weights = Cow::Borrowed(weights);

        if let ModelSpec::Pretrained(model) = &mut spec.model
            && let Some(network) = &model.network
        {
            body = Some(Frozen::open(
                &network.architecture,
                input,
                &weights,
                &DeviceSpec::Cpu,
                Precision::F32,
            )?);
            weights = head_of(&network.architecture, &weights)?.into();
            trained_input = InputShape::Features(network.architecture.features());
            model.train = TrainedPart::Head;
        }

        let mut trainer = build(&TrainerConfig {
            spec: &spec,
            input: &trained_input,
            output,
            total_steps: 1,
            steps_per_epoch: 1,
            device: DeviceSpec::Cpu,
            pretrained: Default::default(),
        })?;
        trainer.load_weights(&weights)?;

        Ok(Predictor {
            trainer,
            body,
            has_prepared_features,
            fast: FastPredictor::new(&spec.model, &weights, output).map(Arc::new),
            output: output.clone(),
        })
    }

    /// For each row, the probability of each class, or the value in the units of the target. See
    /// [`OutputShape::needs_f64`] for their precision.
    ///
    /// # Errors
    /// The rows have another shape, or the model is a language model.
    pub fn predict(&mut self, mut batch: Batch) -> Result<Vec<f64>, TrainError> {
        if let Some(results) = self.fast.as_ref().and_then(|fast| fast.predict(&batch)) {
            return Ok(results);
        }
        self.predict_keeping(&mut batch)
    }

    /// Like [`Predictor::predict`], for rows that were prepared for its training.
    ///
    /// # Errors
    /// Those of [`Predictor::predict`].
    pub fn predict_prepared(&mut self, batch: Batch) -> Result<Vec<f64>, TrainError> {
        let body = self.body.take_if(|_| self.has_prepared_features);
        let predictions = self.predict(batch);
        self.body = self.body.take().or(body);
        predictions
    }

    /// Like [`Predictor::predict`]. Replaces the input of the batch by what [`Predictor::evaluate`]
    /// needs to skip the model.
    ///
    /// # Errors
    /// Those of [`Predictor::predict`].
    pub fn predict_keeping(&mut self, batch: &mut Batch) -> Result<Vec<f64>, TrainError> {
        let rows = batch.rows;
        apply_body(self.body.as_ref(), batch)?;
        let predictions = self.trainer.predict(batch)?;
        let predictions = batch.predictions.insert(predictions);
        match &self.output {
            OutputShape::Classes { names, .. } => {
                // The log probabilities of the labels come first.
                let logits = predictions.get(rows..).unwrap_or_default();
                Ok(logits
                    .chunks(names.len().max(1))
                    .flat_map(softmax)
                    .collect())
            }
            OutputShape::Value { .. } => Ok(unstandardize(predictions, &self.output)),
            OutputShape::NextByte | OutputShape::NextToken { .. } => Err(TrainError::Batch {
                rows,
                problem: "a language model continues texts and makes no predictions for rows"
                    .to_owned(),
            }),
        }
    }

    /// The raw outputs of a network, shape `[targets, outputs]`.
    pub(super) fn outputs(
        &mut self,
        input: BatchInput,
        rows: usize,
    ) -> Result<Vec<f32>, TrainError> {
        match &mut self.trainer {
            AnyTrainer::Gradients(trainer) => trainer.outputs(input, rows),
            AnyTrainer::Rounds(_) => {
                Err(TrainError::Backend("trees have no raw outputs".to_owned()))
            }
        }
    }

    /// A faster way to predict a few rows, which any thread can use. `None` if the model does not
    /// support it.
    pub fn fast(&self) -> Option<Arc<FastPredictor>> {
        self.fast.clone()
    }

    /// The same metrics as in trials, over batches with targets.
    ///
    /// # Errors
    /// See [`crate::train::trainer::Trainer::evaluate`].
    pub fn evaluate(
        &mut self,
        next: &mut dyn FnMut(&mut Batch) -> bool,
    ) -> Result<Vec<(MetricName, f64)>, TrainError> {
        let mut applied = Ok(());
        let metrics = self.trainer.evaluate(&mut |batch| {
            let has_more = next(batch);
            if has_more && batch.predictions.is_none() {
                applied = apply_body(self.body.as_ref(), batch);
            }
            has_more && applied.is_ok()
        });
        applied.and(metrics)
    }

    /// The names of the metrics that a custom model has defined.
    pub fn custom_metrics(&self) -> impl Iterator<Item = MetricName> {
        let metrics = self.trainer.info().custom_metrics.iter();
        metrics
            .map(|(name, _)| *name)
            .filter(|name| *name != Metric::Loss.name())
    }

    /// The targets of a batch: the index of each class, or the values in the same units as the
    /// result of [`Predictor::predict`].
    pub fn targets(&self, batch: &Batch) -> Vec<f64> {
        match &batch.target {
            BatchTarget::Values(values) => unstandardize(values, &self.output),
            BatchTarget::Classes(ids) => ids.iter().copied().map(f64::from).collect(),
            BatchTarget::Tokens(_) => Vec::new(),
        }
    }
}

/// Replaces the input of a batch by its features.
fn apply_body(body: Option<&Frozen>, batch: &mut Batch) -> Result<(), TrainError> {
    if let Some(body) = body {
        batch.input = BatchInput::Values(body.features(&batch.input, batch.rows)?);
    }
    Ok(())
}

/// Predicts a few rows without the tensor library. Any number of threads can use it at the same
/// time.
pub struct FastPredictor {
    dense: DenseNetwork,
    output: OutputShape,
}

impl FastPredictor {
    fn new(model: &ModelSpec, weights: &[u8], output: &OutputShape) -> Option<FastPredictor> {
        Some(FastPredictor {
            dense: DenseNetwork::read(model, weights)?,
            output: output.clone(),
        })
    }

    /// Like [`Predictor::predict`]. `None` if there are too many rows or they have another shape;
    /// then use [`Predictor::predict`].
    pub fn predict(&self, batch: &Batch) -> Option<Vec<f64>> {
        let BatchInput::Values(values) = &batch.input else {
            return None;
        };
        if batch.rows > ROWS_MAX || values.len() != batch.rows * self.dense.inputs() {
            return None;
        }
        let mut results = Vec::new();
        for row in values.chunks_exact(self.dense.inputs()) {
            let outputs = self.dense.forward(row);
            match self.output {
                OutputShape::Value { .. } => results.extend(unstandardize(&outputs, &self.output)),
                _ => results.extend(softmax(&outputs)),
            }
        }
        Some(results)
    }
}

/// Converts standardised values to the units of the target. Empty for other outputs.
fn unstandardize(values: &[f32], output: &OutputShape) -> Vec<f64> {
    let OutputShape::Value { mean, std } = output else {
        return Vec::new();
    };
    let exact = values.iter().map(|value| f64::from(*value) * std + mean);
    if output.needs_f64() {
        exact.collect()
    } else {
        exact.map(|value| f64::from(value as f32)).collect()
    }
}

fn softmax(logits: &[f32]) -> Vec<f64> {
    let max = logits.iter().copied().fold(f32::NEG_INFINITY, f32::max);
    let exponentials: Vec<f32> = logits.iter().map(|logit| (logit - max).exp()).collect();
    let sum: f32 = exponentials.iter().sum();
    exponentials
        .iter()
        .map(|value| f64::from(value / sum))
        .collect()
}
