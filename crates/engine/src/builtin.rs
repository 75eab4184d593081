//! Builds a trainer with one of the built-in models from a spec and the shapes of the data.

use bonfire_spec::classes::Positive;
use bonfire_spec::dataset::{InputShape, OutputShape};
use bonfire_spec::spec::{Activation, EngineSpec, ModelSpec, Norm};
use bonfire_spec::validate::layer_problem;
use burn::tensor::Device;

use crate::device;
use crate::error::TrainError;
use crate::metrics::loss_function::LossFunction;
use crate::networks::model::{CnnConfig, MlpConfig, TransformerConfig, TransformerRole};
use crate::numbers::shapes::width;
use crate::train::choose::build_trainer;
use crate::train::trainer::{AnyTrainer, GradientTrainer, TrainerConfig};
use crate::trees::Booster;

/// Builds the spec's model, with parameters drawn from `spec.train.seed`, and its optimiser.
///
/// # Errors
/// [`TrainError::Unsupported`] if the model does not fit the data, [`TrainError::Device`] if the
/// device is missing.
pub fn build(config: &TrainerConfig<'_>) -> Result<AnyTrainer, TrainError> {
    let ModelSpec::Trees(trees) = &config.spec.model else {
        return build_network(config).map(AnyTrainer::Gradients);
    };
    let (_, loss_function) = prepare(config)?;
    let inputs = feature_count(config.input).map_err(|problem| config.refuse(problem))?;
    let booster = Booster::new(*trees, config.spec, inputs, loss_function);
    Ok(AnyTrainer::Rounds(Box::new(booster)))
}

/// Like [`build`], for a model that is trained with gradients.
///
/// # Errors
/// Those of [`build`]; [`TrainError::Unsupported`] for trees.
pub fn build_network(config: &TrainerConfig<'_>) -> Result<Box<dyn GradientTrainer>, TrainError> {
    let (device, loss_function) = prepare(config)?;
    let refuse = |problem| config.refuse(problem);
    let outputs = loss_function.outputs();
    Ok(match &config.spec.model {
        ModelSpec::Trees(_) => {
            return Err(refuse("it is no network".to_owned()));
        }
        ModelSpec::Linear => {
            let model = MlpConfig {
                inputs: feature_count(config.input).map_err(refuse)?,
                hidden: &[],
                outputs,
                activation: Activation::Relu,
                dropout: 0.0,
                norm: Norm::None,
            };
            build_trainer(config, loss_function, device, |d| model.init(d))?
        }
        ModelSpec::Mlp {
            hidden,
            activation,
            dropout,
            norm,
        } => {
            let model = MlpConfig {
                inputs: feature_count(config.input).map_err(refuse)?,
                hidden,
                outputs,
                activation: *activation,
                dropout: *dropout,
                norm: *norm,
            };
            check_dropout(*dropout).map_err(refuse)?;
            build_trainer(config, loss_function, device, |d| model.init(d))?
        }
        ModelSpec::Cnn {
            channels,
            kernel,
            hidden,
            activation,
            dropout,
            norm,
        } => {
            let model = CnnConfig {
                image: image_shape(config.input).map_err(refuse)?,
                channels,
                kernel: *kernel as usize,
                hidden: *hidden as usize,
                outputs,
                activation: *activation,
                dropout: *dropout,
                norm: *norm,
            };
            check_dropout(*dropout).map_err(refuse)?;
            build_trainer(config, loss_function, device, |d| model.init(d))?
        }
        ModelSpec::Transformer {
            layers,
            heads,
            width,
            dropout,
        } => {
            let model = TransformerConfig {
                context: context_length(config.input).map_err(refuse)?,
                layers: *layers as usize,
                heads: *heads as usize,
                width: *width as usize,
                dropout: *dropout,
                role: match config.output {
                    OutputShape::NextByte => TransformerRole::Decoder,
                    _ => TransformerRole::Encoder,
                },
                outputs,
            };
            check_dropout(*dropout).map_err(refuse)?;
            build_trainer(config, loss_function, device, |d| model.init(d))?
        }
        ModelSpec::Llama { .. } => {
            let context = context_length(config.input).map_err(refuse)?;
            let sizes = config.spec.model.llama(context as u32);
            let sizes = sizes
                .filter(|sizes| config.output.is_text() && sizes.vocabulary as usize == outputs);
            let sizes =
                sizes.ok_or_else(|| refuse("it only predicts the next token".to_owned()))?;
            crate::pretrained::build_llama(&sizes, config, loss_function, device)?
        }
        ModelSpec::Pretrained(model) => {
            check_dropout(model.dropout).map_err(refuse)?;
            crate::pretrained::build(model, config, loss_function, device)?
        }
        ModelSpec::Custom { name, .. } => {
            crate::custom::build_named(name, config, loss_function, device)?
        }
        ModelSpec::Noop { .. } => {
            return Err(refuse("it trains nothing and needs no trainer".to_owned()));
        }
    })
}

/// Opens the device, and checks what all models need.
fn prepare(config: &TrainerConfig<'_>) -> Result<(Device, LossFunction), TrainError> {
    let device = device::open(&config.device)?;
    let refuse = |problem| config.refuse(problem);
    if config.spec.train.engine == EngineSpec::Torch && !device::HAS_TORCH {
        return Err(refuse("this worker was built without LibTorch".to_owned()));
    }
    device::check_precision(&config.device, config.spec.train.precision).map_err(refuse)?;
    let positive = Positive::of(config.spec, config.output);
    let loss_function = LossFunction::new(&config.spec.loss, positive, config.input, config.output)
        .map_err(refuse)?;
    check_layers(&config.spec.model, config.input, loss_function.outputs()).map_err(refuse)?;
    Ok((device, loss_function))
}

/// Number of features in a row.
fn feature_count(input: &InputShape) -> Result<usize, String> {
    match input {
        InputShape::Bytes { .. } => {
            Err("it needs numbers, not bytes; use a transformer".to_owned())
        }
        _ if width(input) == 0 => Err("there are no features".to_owned()),
        _ => Ok(width(input)),
    }
}

/// Channels, height and width.
fn image_shape(input: &InputShape) -> Result<[usize; 3], String> {
    match input {
        InputShape::Image(sides) if !sides.contains(&0) => Ok(sides.map(|side| side as usize)),
        _ => Err("it needs an image column; set data.image".to_owned()),
    }
}

/// Number of bytes in a row.
fn context_length(input: &InputShape) -> Result<usize, String> {
    match input {
        InputShape::Bytes { context } if *context > 0 => Ok(*context as usize),
        _ => Err("it needs a text column; set data.text".to_owned()),
    }
}

fn check_dropout(dropout: f64) -> Result<(), String> {
    let is_valid = (0.0..1.0).contains(&dropout);
    is_valid.ok_or_else(|| format!("dropout {dropout} is not in 0..1"))
}

/// Checks the sizes of the layers.
fn check_layers(model: &ModelSpec, input: &InputShape, outputs: usize) -> Result<(), String> {
    let (widths, problem) = match model {
        ModelSpec::Trees(_)
        | ModelSpec::Linear
        | ModelSpec::Llama { .. }
        | ModelSpec::Pretrained(_)
        | ModelSpec::Custom { .. }
        | ModelSpec::Noop { .. } => (vec![], None),
        ModelSpec::Mlp { hidden, .. } => (hidden.clone(), None),
        ModelSpec::Cnn {
            channels,
            kernel,
            hidden,
            ..
        } => {
            let problem = kernel
                .is_multiple_of(2)
                .then(|| format!("kernel {kernel} is not odd"));
            ([&channels[..], &[*hidden]].concat(), problem)
        }
        ModelSpec::Transformer { heads, width, .. } => {
            let problem = || format!("width {width} is not a multiple of {heads} heads");
            (vec![*width], (!width.is_multiple_of(*heads)).then(problem))
        }
    };

    if widths.contains(&0) {
        return Err("a layer has width 0".to_owned());
    }
    if let Some(problem) = problem {
        return Err(problem);
    }

    match layer_problem(model, input, outputs as u64) {
        Some(problem) => Err(format!("too large: {}", problem.message)),
        None => Ok(()),
    }
}
