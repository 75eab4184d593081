//! The built-in models: names, inputs, checks and layers.
//!
//! A new model needs a variant of [`ModelSpec`], its entries here, its fields in `fields/model.rs`,
//! and a module in the engine.

use std::collections::BTreeMap;

use super::{Activation, Millis, ModelSpec, Norm, PretrainedSpec, TreesSpec};
use crate::dataset::{InputShape, VOCABULARY};
use crate::network::Decoder;

/// The kind of input that a model needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ModelInput {
    /// Numbers, including images.
    Numbers,
    Images,
    Text,
    /// A pretrained network that is not known yet.
    ImagesOrText,
    /// Any of these.
    Any,
    Nothing,
}

/// `count` equal layers, for estimating size and cost. A convolution is described by the dense
/// layer that it applies at each position.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Layer {
    /// The field that determines its size.
    pub path: &'static str,
    pub description: String,
    pub inputs: u64,
    pub outputs: u64,
    pub count: u64,
    /// Positions in a sample to which the layer is applied: pixels or tokens.
    pub positions: u64,
    /// `false` for attention scores, which have none.
    pub has_weights: bool,
    pub has_bias: bool,
}

impl Layer {
    fn dense(
        path: &'static str,
        description: impl Into<String>,
        inputs: u64,
        outputs: u64,
    ) -> Layer {
        Layer {
            path,
            description: description.into(),
            inputs,
            outputs,
            count: 1,
            positions: 1,
            has_weights: true,
            has_bias: true,
        }
    }

    /// A layer of a transformer. Biases are ignored.
    fn transformer(
        description: &str,
        inputs: u64,
        outputs: u64,
        count: u64,
        positions: u64,
    ) -> Layer {
        Layer {
            count,
            positions,
            has_bias: false,
            ..Layer::dense("model.width", description, inputs, outputs)
        }
    }
}

impl ModelSpec {
    /// A model of this kind with defaults.
    pub fn of_kind(kind: &str) -> Option<ModelSpec> {
        Some(match kind {
            "trees" => ModelSpec::Trees(TreesSpec::default()),
            "linear" => ModelSpec::Linear,
            "mlp" => ModelSpec::Mlp {
                hidden: vec![128, 64],
                activation: Activation::Relu,
                dropout: 0.1,
                norm: Norm::None,
            },
            "cnn" => ModelSpec::Cnn {
                channels: vec![16, 32],
                kernel: 3,
                hidden: 128,
                activation: Activation::Relu,
                dropout: 0.1,
                norm: Norm::Batch,
            },
            "transformer" => ModelSpec::Transformer {
                layers: 2,
                heads: 4,
                width: 128,
                dropout: 0.1,
            },
            "llama" => ModelSpec::Llama {
                layers: 2,
                heads: 4,
                width: 128,
                tokenizer: String::new(),
                tokenizer_file: None,
            },
            "pretrained" => ModelSpec::Pretrained(PretrainedSpec::default()),
            "custom" => ModelSpec::Custom {
                name: String::new(),
                options: BTreeMap::new(),
            },
            "noop" => ModelSpec::Noop {
                x: 0.5,
                sleep_ms: Millis(0),
            },
            _ => return None,
        })
    }

    /// Name of the kind.
    pub fn kind(&self) -> &'static str {
        self.into()
    }

    pub(crate) fn input(&self) -> ModelInput {
        match self {
            ModelSpec::Trees(_) | ModelSpec::Linear | ModelSpec::Mlp { .. } => ModelInput::Numbers,
            ModelSpec::Cnn { .. } => ModelInput::Images,
            ModelSpec::Transformer { .. } | ModelSpec::Llama { .. } => ModelInput::Text,
            ModelSpec::Pretrained(model) => model.input(),
            ModelSpec::Custom { .. } => ModelInput::Any,
            ModelSpec::Noop { .. } => ModelInput::Nothing,
        }
    }

    /// Whether it has batch normalisation, which needs at least two samples at once.
    pub fn uses_batch_norm(&self) -> bool {
        match self {
            ModelSpec::Mlp { norm, .. } | ModelSpec::Cnn { norm, .. } => *norm == Norm::Batch,
            _ => false,
        }
    }

    /// An invalid combination of fields, and the reason.
    pub(super) fn clash(&self) -> Option<(&'static [&'static str], String)> {
        match self {
            ModelSpec::Transformer { heads, width, .. } if width % heads != 0 => Some((
                &["model.heads", "model.width"],
                format!("{heads} does not divide model.width {width}"),
            )),
            ModelSpec::Cnn { kernel, .. } if kernel % 2 == 0 => Some((
                &["model.kernel"],
                format!("{kernel} is even; the kernel size must be odd"),
            )),
            ModelSpec::Custom { name, .. } if name.is_empty() => Some((
                &["model.name"],
                "is required: the name that the model was registered with".to_owned(),
            )),
            _ => None,
        }
    }

    /// The size of the kernel, if it is larger than the image.
    pub(crate) fn kernel_if_larger_than(&self, height: u32, width: u32) -> Option<u32> {
        match self {
            ModelSpec::Cnn { kernel, .. } if *kernel > height.min(width) => Some(*kernel),
            _ => None,
        }
    }

    /// The model with all fields that a fork may change set to fixed values, for comparison. The
    /// noop model has no weights, so all of its fields may change.
    #[must_use]
    pub fn with_changeable_fields_reset(&self) -> ModelSpec {
        let mut model = self.clone();
        match &mut model {
            ModelSpec::Mlp { dropout, .. }
            | ModelSpec::Cnn { dropout, .. }
            | ModelSpec::Transformer { dropout, .. } => *dropout = 0.0,
            ModelSpec::Pretrained(model) => {
                model.dropout = 0.0;
                model.lora.dropout = 0.0;
            }
            ModelSpec::Noop { x, sleep_ms } => {
                *x = 0.0;
                *sleep_ms = Millis(0);
            }
            ModelSpec::Trees(trees) => *trees = TreesSpec::default(),
            ModelSpec::Linear | ModelSpec::Llama { .. } | ModelSpec::Custom { .. } => {}
        }
        model
    }

    /// The layers without normalization. Empty if the model does not support the input.
    pub(crate) fn layers(&self, input: &InputShape, outputs: u64) -> Vec<Layer> {
        let inputs = match input {
            InputShape::Features(features) => u64::from(*features),
            InputShape::Image(shape) => product(shape),
            InputShape::Bytes { context } => u64::from(*context),
        };
        let output_layer = |path, inputs| Layer::dense(path, "the output layer", inputs, outputs);
        match (self, input) {
            (ModelSpec::Linear, _) => vec![output_layer("model.kind", inputs)],
            (ModelSpec::Mlp { hidden, .. }, _) => {
                let mut inputs = inputs;
                let mut layers = Vec::with_capacity(hidden.len() + 1);
                for (i, size) in hidden.iter().enumerate() {
                    let size = u64::from(*size);
                    layers.push(Layer::dense(
                        "model.hidden",
                        format!("layer {i}"),
                        inputs,
                        size,
                    ));
                    inputs = size;
                }
                layers.push(output_layer("model.hidden", inputs));
                layers
            }
            (
                ModelSpec::Cnn {
                    channels,
                    kernel,
                    hidden,
                    ..
                },
                InputShape::Image(shape),
            ) => {
                let [mut in_channels, mut height, mut width] = shape.map(u64::from);
                let patch = u64::from(*kernel).saturating_mul(u64::from(*kernel));
                let mut layers = Vec::with_capacity(channels.len() + 2);
                for (i, out_channels) in channels.iter().enumerate() {
                    let inputs = patch.saturating_mul(in_channels);
                    let outputs = u64::from(*out_channels);
                    layers.push(Layer {
                        positions: height.saturating_mul(width),
                        ..Layer::dense("model.channels", format!("block {i}"), inputs, outputs)
                    });
                    in_channels = outputs;
                    if height >= 2 && width >= 2 {
                        height /= 2;
                        width /= 2;
                    }
                }
                let inputs = in_channels.saturating_mul(height).saturating_mul(width);
                let hidden = u64::from(*hidden);
                layers.push(Layer::dense(
                    "model.hidden",
                    "the dense layer",
                    inputs,
                    hidden,
                ));
                layers.push(output_layer("model.hidden", hidden));
                layers
            }
            (ModelSpec::Transformer { layers, width, .. }, InputShape::Bytes { context }) => {
                let count = u64::from(*layers);
                let context = u64::from(*context);
                let width = u64::from(*width);
                let width_x4 = width.saturating_mul(4);
                let output_positions = if outputs == u64::from(VOCABULARY) {
                    context
                } else {
                    1
                };
                let attention = Layer {
                    has_weights: false,
                    ..Layer::transformer("attention", context, 2 * width, count, context)
                };
                vec![
                    Layer::transformer("the feed-forward layer", width, width_x4, count, context),
                    Layer::transformer("the feed-forward layer", width_x4, width, count, context),
                    // Queries, keys, values and output, as a single layer.
                    Layer::transformer("the projections", width, width_x4, count, context),
                    attention,
                    // Embeddings are looked up, without multiplications.
                    Layer::transformer("the position embedding", context, width, 1, 0),
                    Layer::transformer("the byte embedding", VOCABULARY.into(), width, 1, 0),
                    Layer::transformer("the output layer", width, outputs, 1, output_positions),
                ]
            }
            (ModelSpec::Llama { .. }, InputShape::Bytes { context }) => {
                self.llama(*context).iter().flat_map(layers_of).collect()
            }
            // The layers are not known, or the model cannot read this input.
            (
                ModelSpec::Cnn { .. }
                | ModelSpec::Transformer { .. }
                | ModelSpec::Llama { .. }
                | ModelSpec::Custom { .. }
                | ModelSpec::Noop { .. }
                | ModelSpec::Pretrained(_)
                | ModelSpec::Trees(_),
                _,
            ) => Vec::new(),
        }
    }
}

fn layers_of(decoder: &Decoder) -> Vec<Layer> {
    let count = u64::from(decoder.layers);
    let context = u64::from(decoder.positions);
    let width = u64::from(decoder.width);
    let vocabulary = u64::from(decoder.vocabulary);
    let dense = |(name, inputs, outputs)| Layer::transformer(name, inputs, outputs, count, context);
    let mut layers = decoder.dense_layers().map(dense).to_vec();
    layers.push(Layer {
        has_weights: false,
        ..dense(("attention", context, 2 * width))
    });
    layers.push(Layer::transformer(
        "the output layer",
        width,
        vocabulary,
        1,
        context,
    ));
    if !decoder.is_tied {
        layers.push(Layer::transformer("the embedding", vocabulary, width, 1, 0));
    }
    layers
}

fn product(shape: &[u32; 3]) -> u64 {
    let sides = shape.iter().map(|side| u64::from(*side));
    sides.fold(1, u64::saturating_mul)
}
