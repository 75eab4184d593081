//! The built-in models in LibTorch. Parameters have the same paths and shapes as in burn.

use std::collections::BTreeMap;

use bonfire_spec::BatchInput;
use bonfire_spec::dataset::{InputShape, OutputShape, PAD};
use bonfire_spec::spec::{Activation, ModelSpec};
use tch::{Kind, Tensor};

use super::floats;
use crate::numbers::blocks::SharedValues;
use crate::numbers::flat::Layout;
use crate::train::trainer::TrainerConfig;

/// Added to variances, as in burn.
const EPSILON: f64 = 1e-5;

pub(super) struct TorchNet {
    model: ModelSpec,
    input: InputShape,
    is_causal: bool,
    /// The position in `tensors` by path.
    positions: BTreeMap<String, usize>,
    /// Parameters, then buffers.
    tensors: Vec<Tensor>,
    /// The number of tensors that are parameters, not buffers.
    parameter_tensors: usize,
}

/// In training, receives the batch statistics of the normalisation layers: mean, then variance of
/// each. `None` for inference.
type BatchStatistics<'a> = Option<&'a mut Vec<Tensor>>;

impl TorchNet {
    pub fn new(config: &TrainerConfig<'_>, layout: &Layout) -> TorchNet {
        let entries = || layout.parameters.iter().chain(&layout.buffers);
        let zeros = |(position, entry): (usize, &crate::numbers::flat::Entry)| {
            let shape: Vec<i64> = entry.shape.iter().map(|side| *side as i64).collect();
            let zeros = Tensor::zeros(shape, (Kind::Float, tch::Device::Cpu));
            zeros.set_requires_grad(position < layout.parameters.len())
        };
        TorchNet {
            model: config.spec.model.clone(),
            input: config.input.clone(),
            is_causal: matches!(config.output, OutputShape::NextByte),
            positions: entries()
                .enumerate()
                .map(|(position, entry)| (entry.path.clone(), position))
                .collect(),
            tensors: entries().enumerate().map(zeros).collect(),
            parameter_tensors: layout.parameters.len(),
        }
    }

    /// Number of values of all buffers.
    pub fn buffer_count(&self) -> usize {
        self.tensors[self.parameter_tensors..]
            .iter()
            .map(Tensor::numel)
            .sum()
    }

    /// Replaces all values, in the layout's order.
    pub fn set_values(&mut self, values: &[SharedValues]) {
        tch::no_grad(|| {
            for (tensor, values) in self.tensors.iter_mut().zip(values) {
                let new = Tensor::from_slice(values).view_as(tensor);
                tensor.copy_(&new);
            }
        });
    }

    /// Adds the gradients to `sum`, which has the shape `[parameters]` or is empty, and clears
    /// them.
    pub fn take_gradients(&mut self, sum: &mut Vec<f32>) {
        let parameters = &mut self.tensors[..self.parameter_tensors];
        sum.resize(parameters.iter().map(Tensor::numel).sum(), 0.0);
        let mut remaining = &mut sum[..];
        for tensor in parameters {
            let (part, rest) = remaining.split_at_mut(tensor.numel());
            remaining = rest;
            let gradient = tensor.grad();
            // A parameter that does not affect the loss has no gradient.
            if gradient.defined() {
                for (sum, value) in part.iter_mut().zip(floats(&gradient)) {
                    *sum += value;
                }
                tensor.zero_grad();
            }
        }
    }

    /// The parameter or buffer with this path, if the model has it.
    fn find(&self, path: &str) -> Option<&Tensor> {
        let position = self.positions.get(path);
        position.map(|position| &self.tensors[*position])
    }

    /// The parameter or buffer with this path.
    fn tensor(&self, path: &str) -> &Tensor {
        &self.tensors[self.positions[path]]
    }

    /// The outputs of the model, shape `[targets, outputs]`.
    pub fn forward(
        &self,
        input: &BatchInput,
        rows: usize,
        training: BatchStatistics<'_>,
    ) -> Tensor {
        let rows = rows as i64;
        match (&self.model, input) {
            (ModelSpec::Transformer { .. }, BatchInput::Tokens(tokens)) => {
                let tokens = Tensor::from_slice(tokens).view([rows, -1]);
                self.transformer(&tokens.to_kind(Kind::Int64), training.is_some())
            }
            (ModelSpec::Cnn { .. }, BatchInput::Values(values)) => {
                let InputShape::Image(sides) = &self.input else {
                    return Tensor::new(); // the spec was checked
                };
                let [channels, height, width] = sides.map(i64::from);
                let image = Tensor::from_slice(values).view([rows, channels, height, width]);
                self.cnn(image, training)
            }
            (ModelSpec::Linear | ModelSpec::Mlp { .. }, BatchInput::Values(values)) => {
                self.mlp(Tensor::from_slice(values).view([rows, -1]), training)
            }
            _ => Tensor::new(), // `uses_torch` and the checks of the spec exclude all others
        }
    }

    /// Applies the dense layer with this path.
    ///
    /// - `x`: shape `[rows, inputs]`.
    fn linear(&self, x: &Tensor, path: &str) -> Tensor {
        let weight = self.tensor(&format!("{path}.weight"));
        self.tensor(&format!("{path}.bias")).addmm(x, weight)
    }

    /// Applies the normalisation of the layer or block with this path, if it has one.
    fn norm(&self, x: Tensor, path: &str, training: &mut BatchStatistics<'_>) -> Tensor {
        let of_kind = |kind: &str| {
            let [gamma, beta] = ["gamma", "beta"].map(|name| format!("{path}.norm.{kind}.{name}"));
            Some((self.find(&gamma)?, self.find(&beta)?))
        };
        if let Some((gamma, beta)) = of_kind("batch_norm") {
            let Some(statistics) = training else {
                let running = |name| self.tensor(&format!("{path}.norm.batch_norm.running_{name}"));
                let mean = Some(running("mean"));
                let var = Some(running("var"));
                return x.batch_norm(
                    Some(gamma),
                    Some(beta),
                    mean,
                    var,
                    false,
                    0.0,
                    EPSILON,
                    false,
                );
            };
            let none = None::<&Tensor>;
            let gamma = Some(gamma);
            let beta = Some(beta);
            let (out, mean, deviation) =
                x.native_batch_norm(gamma, beta, none, none, true, 0.0, EPSILON);
            // LibTorch returns 1 / sqrt(variance + epsilon).
            let variance = deviation.detach().pow_tensor_scalar(-2) - EPSILON;
            statistics.extend([mean.detach(), variance]);
            return out;
        }

        if let Some((gamma, beta)) = of_kind("layer_norm") {
            return x.layer_norm(gamma.size(), Some(gamma), Some(beta), EPSILON, false);
        }

        match of_kind("group_norm") {
            Some((gamma, beta)) => x.group_norm(1, Some(gamma), Some(beta), EPSILON, false),
            None => x,
        }
    }

    fn mlp(&self, mut x: Tensor, mut training: BatchStatistics<'_>) -> Tensor {
        if let ModelSpec::Mlp {
            hidden,
            activation,
            dropout,
            ..
        } = &self.model
        {
            for layer in 0..hidden.len() {
                let path = format!("layers.{layer}");
                let dense = self.linear(&x, &format!("{path}.dense"));
                let normed = self.norm(dense, &path, &mut training);
                x = activate(*activation, normed).dropout(*dropout, training.is_some());
            }
        }
        self.linear(&x, "output")
    }

    fn cnn(&self, mut x: Tensor, mut training: BatchStatistics<'_>) -> Tensor {
        let ModelSpec::Cnn {
            channels,
            kernel,
            activation,
            dropout,
            ..
        } = &self.model
        else {
            return x;
        };
        let pad = i64::from(kernel / 2);
        for block in 0..channels.len() {
            let path = format!("blocks.{block}");
            let weight = format!("{path}.conv.weight");
            let bias = format!("{path}.conv.bias");
            let weight = self.tensor(&weight);
            let bias = Some(self.tensor(&bias));
            x = x.conv2d(weight, bias, 1, pad, 1, 1);
            x = activate(*activation, self.norm(x, &path, &mut training));
            if x.size()[2..].iter().all(|side| *side >= 2) {
                x = x.max_pool2d(2, 2, 0, 1, false);
            }
        }
        let x = activate(*activation, self.linear(&x.flatten(1, 3), "dense"));
        self.linear(&x.dropout(*dropout, training.is_some()), "output")
    }

    /// - `tokens`: shape `[rows, context]`.
    fn transformer(&self, tokens: &Tensor, is_training: bool) -> Tensor {
        let ModelSpec::Transformer {
            layers,
            heads,
            width,
            dropout,
        } = &self.model
        else {
            return Tensor::new();
        };

        let [rows, context] = [tokens.size()[0], tokens.size()[1]];
        let heads = i64::from(*heads);
        let width = i64::from(*width);
        let drop = |x: Tensor| x.dropout(*dropout, is_training);
        let layer_norm = |x: &Tensor, path: &str| {
            let [gamma, beta] = ["gamma", "beta"].map(|name| format!("{path}.{name}"));
            let gamma = Some(self.tensor(&gamma));
            let beta = Some(self.tensor(&beta));
            x.layer_norm(width, gamma, beta, EPSILON, false)
        };

        let is_pad = tokens.eq(i64::from(PAD));
        // Attention ignores padding. If a row consists of padding, all positions have the same
        // weight.
        let mask = (!self.is_causal).then(|| {
            let mask = is_pad.to_kind(Kind::Float) * -1e30;
            mask.view([rows, 1, 1, context])
        });

        let embed =
            |path, ids: &Tensor| Tensor::embedding(self.tensor(path), ids, -1, false, false);
        let positions = Tensor::arange(context, (Kind::Int64, tch::Device::Cpu));
        let x = embed("tokens.weight", tokens) + embed("positions.weight", &positions);
        let mut x = drop(x).view([rows * context, width]);
        for layer in 0..*layers {
            let path = format!("encoder.layers.{layer}");
            let normed = layer_norm(&x, &format!("{path}.norm_2"));
            let [query, key, value] = ["query", "key", "value"].map(|name| {
                let of_heads = self.linear(&normed, &format!("{path}.mha.{name}"));
                let of_heads = of_heads.view([rows, context, heads, width / heads]);
                of_heads.transpose(1, 2)
            });
            let attention_dropout = if is_training { *dropout } else { 0.0 };
            let attended = Tensor::scaled_dot_product_attention(
                &query,
                &key,
                &value,
                mask.as_ref(),
                attention_dropout,
                self.is_causal,
                None,
                false,
            );
            let attended = attended.transpose(1, 2).reshape([rows * context, width]);
            // Not `+=`, which would overwrite values that the backward pass needs.
            x = drop(self.linear(&attended, &format!("{path}.mha.output"))) + x;

            let normed = layer_norm(&x, &format!("{path}.norm_1"));
            let inner = self.linear(&normed, &format!("{path}.pwff.linear_inner"));
            let inner = drop(inner.gelu("none"));
            x = drop(self.linear(&inner, &format!("{path}.pwff.linear_outer"))) + x;
        }

        let x = layer_norm(&x, "norm");
        if self.is_causal {
            return self.linear(&x, "output");
        }

        let keep = is_pad.logical_not().to_kind(Kind::Float);
        let keep = keep.view([rows, context, 1]);
        let sum = (x.view([rows, context, width]) * &keep).sum_dim_intlist(1, false, Kind::Float);
        let counts = keep.sum_dim_intlist(1, false, Kind::Float).clamp_min(1.0);
        self.linear(&(sum / counts), "output")
    }
}

fn activate(activation: Activation, x: Tensor) -> Tensor {
    match activation {
        Activation::Relu => x.relu(),
        Activation::Gelu => x.gelu("none"),
        Activation::Tanh => x.tanh(),
        Activation::Silu => x.silu(),
    }
}
