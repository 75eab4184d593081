//! The layers of a transformer encoder, and the table of what differs between its families.
//!
//! Sources: Vaswani et al. 2017, <https://arxiv.org/abs/1706.03762>; the names and the details are
//! those of transformers.

use bonfire_spec::network::{Encoder, Family};
use burn::module::{Initializer, Module, Param};
use burn::nn::attention::{MultiHeadAttention, MultiHeadAttentionConfig};
use burn::nn::{Dropout, Linear, LinearConfig};
use burn::tensor::{Bool, Device, FloatDType, Tensor};

use crate::kernels::{Mask, add, cast, dropout, gelu, layer_norm, linear, self_attention};

/// The beginnings of paths here, each with its published form.
type Names = &'static [(&'static str, &'static str)];

/// A layer has two branches, attention and the feed-forward layers. The result of each is added to
/// its input.
struct LayerRules {
    /// Whether the input of a branch is normalised. Otherwise the sum is.
    is_pre_norm: bool,
    /// Whether the result of a branch is multiplied by learnt factors.
    scales: bool,
    /// Whether dropout is applied to the result of each branch.
    drops: [bool; 2],
    /// What the published names of layers begin with.
    layers: &'static str,
    /// Within a layer.
    names: Names,
}

#[rustfmt::skip]
fn rules(family: Family) -> &'static LayerRules {
    match family {
        Family::Bert | Family::Roberta => &LayerRules {
            is_pre_norm: false, scales: false, drops: [true, true], layers: "encoder.layer",
            names: &[
                ("attention.output.", "attention.output.dense."), ("attention.", "attention.self."),
                ("attention_norm.", "attention.output.LayerNorm."),
                ("inner.", "intermediate.dense."), ("outer.", "output.dense."), ("outer_norm.", "output.LayerNorm."),
            ],
        },
        Family::Distilbert => &LayerRules {
            is_pre_norm: false, scales: false, drops: [false, true], layers: "transformer.layer",
            names: &[
                ("attention.query.", "attention.q_lin."), ("attention.key.", "attention.k_lin."), ("attention.value.", "attention.v_lin."),
                ("attention.output.", "attention.out_lin."), ("attention_norm.", "sa_layer_norm."),
                ("inner.", "ffn.lin1."), ("outer.", "ffn.lin2."), ("outer_norm.", "output_layer_norm."),
            ],
        },
        Family::Vit => &LayerRules {
            is_pre_norm: true, scales: false, drops: [true, true], layers: "encoder.layer",
            names: &[
                ("attention.output.", "attention.output.dense."), ("attention.", "attention.attention."),
                ("attention_norm.", "layernorm_before."),
                ("inner.", "intermediate.dense."), ("outer.", "output.dense."), ("outer_norm.", "layernorm_after."),
            ],
        },
        Family::Dinov2 => &LayerRules {
            is_pre_norm: true, scales: true, drops: [false, false], layers: "encoder.layer",
            names: &[
                ("attention.output.", "attention.output.dense."), ("attention.", "attention.attention."),
                ("attention_norm.", "norm1."), ("attention_scale", "layer_scale1.lambda1"),
                ("inner.", "mlp.fc1."), ("outer.", "mlp.fc2."), ("outer_norm.", "norm2."), ("outer_scale", "layer_scale2.lambda1"),
            ],
        },
    }
}

/// Outside the layers, where the families agree.
const OTHER_NAMES: Names = &[
    ("words.", "embeddings.word_embeddings."),
    ("positions.", "embeddings.position_embeddings."),
    ("types.", "embeddings.token_type_embeddings."),
    ("embeddings_norm.", "embeddings.LayerNorm."),
    ("patches.", "embeddings.patch_embeddings.projection."),
    ("class_token", "embeddings.cls_token"),
    ("positions", "embeddings.position_embeddings"),
    ("norm.", "layernorm."),
];

pub(super) fn published_name(family: Family, path: &str) -> String {
    let rename = |names: Names, path: &str| {
        let renamed =
            |(ours, theirs): &(&str, &str)| Some(format!("{theirs}{}", path.strip_prefix(ours)?));
        names
            .iter()
            .find_map(renamed)
            .unwrap_or_else(|| path.to_owned())
    };
    let rules = rules(family);
    match path
        .strip_prefix("layers.")
        .and_then(|rest| rest.split_once('.'))
    {
        Some((number, rest)) => format!("{}.{number}.{}", rules.layers, rename(rules.names, rest)),
        None => rename(OTHER_NAMES, path),
    }
}

/// The names of the fields are those of the stored weights, so they never change.
#[derive(Module, Debug)]
pub(super) struct EncoderLayer {
    attention: MultiHeadAttention,
    attention_norm: EncoderNorm,
    attention_scale: Option<Param<Tensor<1>>>,
    /// The first feed-forward layer, usually called `fc1`.
    inner: Linear,
    /// The second one, `fc2`.
    outer: Linear,
    outer_norm: EncoderNorm,
    outer_scale: Option<Param<Tensor<1>>>,
    #[module(skip)]
    family: Family,
}

#[derive(Module, Debug)]
pub(super) struct EncoderNorm {
    weight: Param<Tensor<1>>,
    bias: Param<Tensor<1>>,
    epsilon: f64,
}

impl EncoderLayer {
    pub fn all(sizes: &Encoder, device: &Device) -> Vec<EncoderLayer> {
        let width = sizes.width as usize;
        let inner = sizes.inner_width as usize;
        let attention = MultiHeadAttentionConfig::new(width, sizes.heads as usize);
        let attention = attention.with_dropout(sizes.attention_dropout);
        let scale =
            || (rules(sizes.family).scales).then(|| Initializer::Ones.init([width], device));
        let layer = |_| EncoderLayer {
            attention: attention.init(device),
            attention_norm: EncoderNorm::new(sizes, device),
            attention_scale: scale(),
            inner: LinearConfig::new(width, inner).init(device),
            outer: LinearConfig::new(inner, width).init(device),
            outer_norm: EncoderNorm::new(sizes, device),
            outer_scale: scale(),
            family: sizes.family,
        };
        (0..sizes.layers).map(layer).collect()
    }

    /// - `x`: shape `[rows, positions, width]`, in f32.
    pub fn forward(
        &self,
        x: Tensor<3>,
        is_padding: Option<&Tensor<2, Bool>>,
        dropping: &Dropout,
    ) -> Tensor<3> {
        let dropping = rules(self.family)
            .drops
            .map(|drops| drops.then_some(dropping));
        let attend = |x| {
            self_attention(
                &self.attention,
                x,
                is_padding.map_or(Mask::None, Mask::Padding),
            )
        };
        let x = self.residual(
            x,
            attend,
            &self.attention_norm,
            self.attention_scale.as_ref(),
            dropping[0],
        );
        let dense = |x| linear(&self.outer, gelu(linear(&self.inner, x)));
        self.residual(
            x,
            dense,
            &self.outer_norm,
            self.outer_scale.as_ref(),
            dropping[1],
        )
    }

    /// A residual connection: adds the result of a branch to its input.
    fn residual(
        &self,
        x: Tensor<3>,
        branch: impl FnOnce(Tensor<3>) -> Tensor<3>,
        norm: &EncoderNorm,
        scale: Option<&Param<Tensor<1>>>,
        dropping: Option<&Dropout>,
    ) -> Tensor<3> {
        let is_pre_norm = rules(self.family).is_pre_norm;
        let normalised = |x, is_now| if is_now { norm.forward(x) } else { x };
        let mut result = branch(normalised(x.clone(), is_pre_norm));
        if let Some(dropping) = dropping {
            result = dropout(dropping, result);
        }
        let mut result = cast(result, FloatDType::F32);
        if let Some(scale) = scale {
            result = result * scale.val().unsqueeze::<3>();
        }
        normalised(add(x, result), !is_pre_norm)
    }
}

impl EncoderNorm {
    pub fn new(sizes: &Encoder, device: &Device) -> EncoderNorm {
        let shape = [sizes.width as usize];
        EncoderNorm {
            weight: Initializer::Ones.init(shape, device),
            bias: Initializer::Zeros.init(shape, device),
            epsilon: sizes.epsilon,
        }
    }

    pub fn forward(&self, x: Tensor<3>) -> Tensor<3> {
        layer_norm(x, self.weight.val(), Some(self.bias.val()), self.epsilon)
    }
}
