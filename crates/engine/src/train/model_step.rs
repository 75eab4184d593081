//! What all trainers of burn models have in common: the model, its loss, and passes over batches.

mod fused;

use bonfire_spec::dataset::InputShape;
use bonfire_spec::spec::Spec;
use bonfire_spec::{Batch, BatchInput, BatchTarget};
use burn::optim::GradientsParams;
use burn::tensor::{Device, FloatDType, Tensor};

use crate::device;
use crate::device::half;
use crate::error::TrainError;
use crate::kernels::{cast, cast_parameters};
use crate::metrics::MetricName;
use crate::metrics::loss_function::{LossFunction, Target, weighted, with_weighted_gradient};
use crate::metrics::loss_terms::LossTerms;
use crate::metrics::model_info::ModelInfo;
use crate::networks::module;
use crate::networks::net::{BODY, Net, NetInput, Pass};
use crate::numbers::flat::Layout;
use crate::numbers::packing::passes;
use crate::numbers::random::hash;
use crate::optimise::optimizer::Optimizer;
use crate::optimise::schedule::learning_rate;
use crate::train::pass_output::PassOutput;
use crate::train::trainer::{ShardGradient, TrainerConfig};

/// A model, and what is needed to compute its gradients and predictions.
pub(crate) struct ModelStep<N> {
    pub spec: Spec,
    total_steps: u64,
    steps_per_epoch: u64,
    input: InputShape,
    pub info: ModelInfo,
    /// The device for training. `inner()` returns the one for inference, without autodiff.
    pub device: Device,
    /// The half-precision format of the computation, or `None` for f32.
    half_format: Option<FloatDType>,
    /// `None` only while the model is updated or loaded.
    net: Option<N>,
}

/// The result of a pass over a micro-batch.
pub(crate) struct Backward {
    pub gradients: GradientsParams,
    /// Mean and variance of the batch, for each batch normalisation layer.
    pub statistics: Vec<Tensor<1>>,
    pub output: PassOutput,
    /// Set if the pass has computed the loss of the task, as it does on the CPU.
    pub terms: Option<LossTerms>,
}

/// A batch on the device, and the targets as they are in the [`Batch`].
struct DeviceBatch<'a, I> {
    input: I,
    target: Target,
    batch_target: &'a BatchTarget,
    weights: &'a [f32],
}

/// Maximum size of the attention matrices that a head computes at a time for predictions, in
/// values. A text has one of context * context.
const ATTENTION_VALUES_MAX: usize = 1 << 24;

/// Distinguish the seeds for different purposes.
const SEED_INIT: u64 = 1;
const SEED_STEP: u64 = 2;

/// The seed of burn's random generator for one purpose.
fn derive_seed(parts: [u64; 4]) -> u64 {
    hash(&parts.map(u64::to_le_bytes).concat())
}

/// The tensor library failed or panicked while the model was updated or loaded, so training cannot
/// continue.
fn model_lost() -> TrainError {
    TrainError::Backend("the model was lost when an earlier update or load failed".to_owned())
}

fn batch_error(rows: usize) -> impl Fn(String) -> TrainError {
    move |problem| TrainError::Batch { rows, problem }
}

impl<N: Net> ModelStep<N> {
    /// Builds the model and draws its initial weights with the spec's seed.
    pub fn init_net(
        config: &TrainerConfig<'_>,
        device: &Device,
        init: impl FnOnce(&Device) -> N,
    ) -> (N, Layout) {
        device.seed(derive_seed([config.spec.train.seed, SEED_INIT, 0, 0]));
        module::initialize(init(device))
    }

    /// # Errors
    /// The device does not support the spec's precision.
    pub fn new(
        config: &TrainerConfig<'_>,
        loss_function: LossFunction,
        device: Device,
        net: N,
        layout: Layout,
    ) -> Result<ModelStep<N>, TrainError> {
        let half_format = config.half_format(&device)?;
        Ok(ModelStep {
            spec: config.spec.clone(),
            total_steps: config.total_steps,
            steps_per_epoch: config.steps_per_epoch,
            input: config.input.clone(),
            info: ModelInfo {
                statistics: if N::UPDATES_BUFFERS {
                    layout.buffer_count()
                } else {
                    0
                },
                layout,
                loss_function,
                custom_metrics: N::custom_metrics(),
            },
            device,
            half_format,
            net: Some(net),
        })
    }

    /// # Errors
    /// [`TrainError::Backend`] if the model was lost.
    pub fn net(&self) -> Result<&N, TrainError> {
        self.net.as_ref().ok_or_else(model_lost)
    }

    /// Takes the model out to change it. [`ModelStep::put_net`] puts it back.
    ///
    /// # Errors
    /// See [`ModelStep::net`].
    pub fn take_net(&mut self) -> Result<N, TrainError> {
        self.net.take().ok_or_else(model_lost)
    }

    pub fn put_net(&mut self, net: N) {
        self.net = Some(net);
    }

    /// An optimiser that has not taken any steps.
    pub fn new_optimizer(&self) -> Optimizer {
        Optimizer::new(&self.spec.optimizer, &self.info.layout.parameters)
    }

    /// The learning rate of a step.
    pub fn learning_rate(&self, step: u64) -> f64 {
        learning_rate(
            &self.spec.optimizer,
            &self.spec.schedule,
            self.total_steps,
            self.steps_per_epoch,
            step,
        )
    }

    /// The number of values at the start of the flat vector that belong to a pretrained body, and
    /// the factor for their learning rate.
    pub fn body(&self) -> Option<(usize, f64)> {
        let share = self.spec.body_lr_share()?;
        let parameters = self.info.layout.parameters.iter();
        let last = parameters
            .take_while(|entry| entry.path.starts_with(BODY))
            .last()?;
        Some((last.range.end, share))
    }

    /// The seed for random numbers in a virtual shard's part of a step.
    pub fn step_seed(&self, step: u64, shard: u32) -> u64 {
        derive_seed([self.spec.train.seed, SEED_STEP, step, u64::from(shard)])
    }

    /// Computes the gradients of a micro-batch. Adds its weight and its rows to `counts`.
    ///
    /// # Errors
    /// See [`super::trainer::GradientTrainer::accumulate`].
    pub fn backward(
        &self,
        step: u64,
        shard: u32,
        batch: Batch,
        counts: &mut ShardGradient,
    ) -> Result<Backward, TrainError> {
        if batch.rows == 0 {
            return Err(batch_error(0)(
                "an empty batch cannot be trained".to_owned(),
            ));
        }
        let Batch {
            rows,
            marks,
            input,
            target: batch_target,
            weights,
            ..
        } = batch;
        let batch_error = batch_error(rows);
        self.info
            .loss_function
            .check(&batch_target, rows)
            .map_err(&batch_error)?;
        let (input, target) = device::upload(&self.device, || {
            let input = N::Input::on(&self.device, input, rows, &self.input);
            (input, Target::on(&self.device, &batch_target))
        });
        let input = input.map_err(&batch_error)?;

        let seed = self.step_seed(step, shard);
        let batch = DeviceBatch {
            input,
            target,
            batch_target: &batch_target,
            weights: &weights,
        };
        let pass = match self.half_format {
            None => {
                self.device.seed(seed);
                self.pass(self.net()?, batch, 1.0)?
            }
            Some(format) => self.half_pass(format, [step, seed], &batch)?,
        };
        counts.weight += self.info.loss_function.weight(&batch_target);
        counts.samples += rows as u64;
        counts.marks += marks;
        Ok(pass)
    }

    /// Runs a forward and a backward pass over a batch. The loss is multiplied by `factor` before
    /// the gradients are computed.
    fn pass(
        &self,
        net: &N,
        batch: DeviceBatch<'_, N::Input>,
        factor: f32,
    ) -> Result<Backward, TrainError> {
        let DeviceBatch {
            input,
            target,
            batch_target,
            weights,
        } = batch;

        let mut pass = Pass::default();
        let output = self.forward(net, input, &mut pass)?;
        let function = &self.info.loss_function;
        let inner_output = output.clone().inner();
        let inner_target = target.clone().inner();
        let for_custom_loss = with_weighted_gradient(output.clone(), weights);
        let custom_loss = net.custom_loss(&for_custom_loss, &target);
        let terms = (custom_loss.is_none() && device::is_cpu(&self.device))
            .then(|| function.terms(output.clone(), target, batch_target, weights));
        let pass_output = PassOutput {
            output: inner_output.clone(),
            target: inner_target.clone(),
            custom_loss: custom_loss.clone().map(Tensor::inner),
            batch_target: batch_target.clone(),
            weights: weights.to_vec(),
        };

        let loss = custom_loss.or_else(|| terms.clone().map(LossTerms::total));
        let gradients = match loss {
            Some(loss) if factor == 1.0 => loss.backward(),
            Some(loss) => loss.mul_scalar(factor).backward(),
            None => {
                let gradient = function.gradient(inner_output, inner_target, batch_target);
                let gradient = weighted(gradient, weights);
                // `backward` differentiates the sum of these products, which has the same gradient
                // as the loss.
                (output * Tensor::from_inner(gradient.mul_scalar(factor))).backward()
            }
        };

        Ok(Backward {
            gradients: GradientsParams::from_grads(gradients, self.net()?),
            statistics: pass.statistics,
            output: pass_output,
            terms,
        })
    }

    /// Like [`ModelStep::pass`], in half precision.
    fn half_pass(
        &self,
        format: FloatDType,
        [step, seed]: [u64; 2],
        batch: &DeviceBatch<'_, N::Input>,
    ) -> Result<Backward, TrainError> {
        let targets = crate::metrics::loss_function::target_count(batch.batch_target);
        let mut factors = half::factors(format, targets).peekable();
        loop {
            let factor = factors.next().unwrap_or(1.0);
            self.device.seed(seed);
            let net = cast_parameters(self.net()?, format, N::ROUNDED);
            let batch = DeviceBatch {
                input: batch.input.clone().cast(format),
                target: batch.target.clone(),
                batch_target: batch.batch_target,
                weights: batch.weights,
            };
            let mut pass = self.pass(&net, batch, factor)?;
            if format != FloatDType::F16 {
                return Ok(pass);
            }
            if let Some(gradients) = half::divide(pass.gradients, self.net()?, factor)? {
                pass.gradients = gradients;
                return Ok(pass);
            }
            if factors.peek().is_none() {
                let what = "gradient in f16";
                return Err(TrainError::NonFinite { step, what });
            }
        }
    }

    /// Checks that a batch fits the data and the task.
    ///
    /// # Errors
    /// [`TrainError::Batch`] with the problem.
    #[cfg(feature = "torch")]
    pub fn check(&self, batch: &Batch) -> Result<(), TrainError> {
        use crate::numbers::shapes::{check_ids, check_length, width};
        let rows = batch.rows;
        let width = width(&self.input);
        let fits = match &batch.input {
            BatchInput::Values(values) => check_length("input", values.len(), rows, width),
            BatchInput::Tokens(tokens) => {
                let valid = check_ids("token", tokens, bonfire_spec::dataset::VOCABULARY as usize);
                valid.and_then(|()| check_length("input", tokens.len(), rows, width))
            }
        };
        let fits = fits.and_then(|()| self.info.loss_function.check(&batch.target, rows));
        fits.map_err(batch_error(rows))
    }

    /// See [`super::trainer::Trainer::predict`].
    ///
    /// # Errors
    /// See there.
    pub fn predict(&self, batch: &mut Batch) -> Result<Vec<f32>, TrainError> {
        let checked = self.info.loss_function.check(&batch.target, batch.rows);
        checked.map_err(batch_error(batch.rows))?;
        let input = std::mem::take(&mut batch.input);
        let BatchTarget::Tokens(targets) = &batch.target else {
            return self.predict_pass(input, &batch.target, batch.rows);
        };

        let whole = Batch {
            rows: batch.rows,
            input,
            target: batch.target.clone(),
            ..Batch::default()
        };
        let mut log_p = Vec::new();
        for pass in passes(whole) {
            log_p.extend(self.predict_pass(pass.input, &pass.target, pass.rows)?);
        }
        // Each row has as many predictions as positions.
        let mut log_p = log_p.into_iter();
        let of_position = |target: &i32| if *target < 0 { None } else { log_p.next() };
        Ok(targets
            .iter()
            .map(of_position)
            .map(Option::unwrap_or_default)
            .collect())
    }

    fn predict_pass(
        &self,
        input: BatchInput,
        target: &BatchTarget,
        rows: usize,
    ) -> Result<Vec<f32>, TrainError> {
        let output = self.outputs(input, rows)?;
        let target = Target::on(&output.device(), target);
        self.info.loss_function.read_predictions(output, target)
    }

    /// See [`super::trainer::GradientTrainer::outputs`].
    ///
    /// # Errors
    /// See there.
    pub fn outputs(&self, input: BatchInput, rows: usize) -> Result<Tensor<2>, TrainError> {
        let outputs = self.info.loss_function.outputs() as u64;
        let rows_max = self.spec.rows_per_prediction(&self.input, outputs);
        let mut rows_max = usize::try_from(rows_max).unwrap_or(usize::MAX);
        if let InputShape::Bytes { context } = &self.input {
            rows_max = rows_max.min((ATTENTION_VALUES_MAX / (*context as usize).pow(2)).max(1));
        }
        // The rows of a decoder are divided by their tokens instead.
        if rows > rows_max && self.spec.model.decoder().is_none() {
            return self.outputs_in_parts(&input, rows, rows_max);
        }
        let device = self.device.clone().inner();
        let input = N::Input::on(&device, input, rows, &self.input).map_err(batch_error(rows))?;
        // This copy shares the memory of the parameters, so it must be dropped before the next
        // update.
        let (net, input) = match self.half_format {
            None => (self.net()?.valid(), input),
            Some(format) => (
                cast_parameters(self.net()?, format, N::ROUNDED).valid(),
                input.cast(format),
            ),
        };
        self.forward(&net, input, &mut Pass::default())
    }

    fn outputs_in_parts(
        &self,
        input: &BatchInput,
        rows: usize,
        rows_max: usize,
    ) -> Result<Tensor<2>, TrainError> {
        let width = crate::numbers::shapes::width(&self.input);
        crate::numbers::shapes::check_input_length(input, rows, width)
            .map_err(batch_error(rows))?;
        let parts = (0..rows).step_by(rows_max).map(|start| {
            let count = rows_max.min(rows - start);
            let range = start * width..(start + count) * width;
            let part = match input {
                BatchInput::Values(values) => BatchInput::Values(values[range].to_vec()),
                BatchInput::Tokens(tokens) => BatchInput::Tokens(tokens[range].to_vec()),
            };
            self.outputs(part, count)
        });
        Ok(Tensor::cat(parts.collect::<Result<_, _>>()?, 0))
    }

    /// The outputs of the model in f32.
    ///
    /// # Errors
    /// A custom model has another number of outputs than the data needs.
    fn forward(&self, net: &N, input: N::Input, pass: &mut Pass) -> Result<Tensor<2>, TrainError> {
        let output = cast(net.forward(input, pass), FloatDType::F32);
        let [_, found] = output.dims();
        let needed = self.info.loss_function.outputs();
        if found == needed {
            return Ok(output);
        }
        let problem = format!(
            "its number of outputs is {found}, but this data needs {needed}: use about.outputs for the last layer"
        );
        let model = self.spec.model.kind();
        Err(TrainError::Unsupported { model, problem })
    }

    /// See [`super::trainer::Trainer::evaluate`]. `step` is used in errors.
    ///
    /// # Errors
    /// See there.
    pub fn evaluate(
        &self,
        step: u64,
        next: &mut dyn FnMut(&mut Batch) -> bool,
    ) -> Result<Vec<(MetricName, f64)>, TrainError> {
        self.evaluate_with(step, next, &mut |batch| self.predict(batch))
    }

    /// Like [`ModelStep::evaluate`], with predictions that `predict` computes.
    pub fn evaluate_with(
        &self,
        step: u64,
        next: &mut dyn FnMut(&mut Batch) -> bool,
        predict: &mut dyn FnMut(&mut Batch) -> Result<Vec<f32>, TrainError>,
    ) -> Result<Vec<(MetricName, f64)>, TrainError> {
        self.info.evaluate(step, next, predict)
    }
}
