//! A pre-norm transformer over bytes with learned positions: either a causal decoder, or an encoder
//! with mean pooling.

use bonfire_spec::dataset::{PAD, VOCABULARY};
use burn::module::{Initializer, Module};
use burn::nn::transformer::{
    TransformerEncoder, TransformerEncoderConfig, TransformerEncoderLayer,
};
use burn::nn::{
    Dropout, DropoutConfig, Embedding, EmbeddingConfig, LayerNorm, LayerNormConfig, Linear,
    LinearConfig,
};
use burn::tensor::{Device, FloatDType, Int, Tensor, TensorData};

use super::norm::layer_norm;
use crate::kernels::{
    Heads, KeptKeys, Mask, PackedAttention, add, byte_embedding, cast, dropout, gelu, has_kernels,
    linear, plain_attention, select_rows, self_attention,
};
use crate::networks::net::{Net, Pass};
use crate::numbers::packing::Packed;

/// Sizes of a [`Transformer`].
#[derive(Clone, Debug)]
pub(crate) struct TransformerConfig {
    pub context: usize,
    pub layers: usize,
    /// Must divide `width`.
    pub heads: usize,
    pub width: usize,
    pub dropout: f64,
    pub role: TransformerRole,
    pub outputs: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransformerRole {
    /// One output per position, computed from the positions up to it: shape
    /// `[rows * context, outputs]`.
    Decoder,
    /// One output per row, from the mean over all positions except padding: shape
    /// `[rows, outputs]`.
    Encoder,
}

/// Source: Vaswani et al. 2017, <https://arxiv.org/abs/1706.03762>, with the normalisation first
/// (Xiong et al. 2020, <https://arxiv.org/abs/2002.04745>) and initial embeddings of standard
/// deviation 0.02 as in GPT-2.
#[derive(Module, Debug)]
pub(crate) struct Transformer {
    tokens: Embedding,
    positions: Embedding,
    dropout: Dropout,
    encoder: TransformerEncoder,
    norm: LayerNorm,
    output: Linear,
    is_causal: bool,
}

impl TransformerConfig {
    pub fn init(&self, device: &Device) -> Transformer {
        let small = || Initializer::Normal {
            mean: 0.0,
            std: 0.02,
        };
        let embedding = |entries| {
            EmbeddingConfig::new(entries, self.width)
                .with_initializer(small())
                .init(device)
        };
        Transformer {
            tokens: embedding(VOCABULARY as usize),
            positions: embedding(self.context),
            dropout: DropoutConfig::new(self.dropout).init(),
            encoder: TransformerEncoderConfig::new(
                self.width,
                4 * self.width,
                self.heads,
                self.layers,
            )
            .with_dropout(self.dropout)
            .with_norm_first(true)
            .init(device),
            norm: LayerNormConfig::new(self.width).init(device),
            output: LinearConfig::new(self.width, self.outputs).init(device),
            is_causal: self.role == TransformerRole::Decoder,
        }
    }
}

impl Transformer {
    /// Applies the layers of the encoder. `x`, to which each of them adds, stays in f32.
    ///
    /// - `positions`: 0, 1, 2 and so on, shape `[1, context]`.
    fn encode(&self, mut x: Tensor<3>, mask: Mask<'_>, positions: Tensor<2, Int>) -> Tensor<3> {
        // Without a kernel, all layers share one mask.
        let is_later = (self.is_causal && !has_kernels(&x)).then(|| {
            positions
                .clone()
                .greater(positions.transpose())
                .unsqueeze::<4>()
        });
        // As in burn's layer, `norm_2` comes first.
        for layer in &self.encoder.layers {
            let normed = layer_norm(&layer.norm_2, x.clone());
            let attended = match &is_later {
                Some(is_later) => plain_attention(&layer.mha, normed, Some(is_later.clone())),
                None => self_attention(&layer.mha, normed, mask),
            };
            x = add(x, cast(dropout(&layer.dropout, attended), FloatDType::F32));
            x = feed_forward(layer, x);
        }
        x
    }
}

impl Transformer {
    /// The outputs of a decoder for [`Packed::outputs`], on the CPU.
    ///
    /// - `kept`: the keys of earlier passes, for each layer. Gets those of this pass.
    pub fn logits(&self, input: &Packed, kept: &mut Vec<KeptKeys>) -> Tensor<2> {
        kept.resize(self.encoder.layers.len(), KeptKeys::default());
        let bytes = select_rows(self.tokens.weight.val(), &input.tokens);
        let mut x = add(
            bytes,
            select_rows(self.positions.weight.val(), &input.positions),
        );
        for (layer, kept) in self.encoder.layers.iter().zip(kept) {
            let mha = &layer.mha;
            let heads = Heads {
                of_queries: mha.n_heads,
                of_keys: mha.n_heads,
                width: mha.d_k,
                window: usize::MAX,
            };
            let normed = layer_norm(&layer.norm_2, x.clone());
            let tensors =
                [&mha.query, &mha.key, &mha.value].map(|dense| linear(dense, normed.clone()));
            let attended = PackedAttention::new(heads, &input.spans).apply(tensors, Some(kept));
            x = feed_forward(layer, add(x, linear(&mha.output, attended)));
        }
        let x = select_rows(x, &input.outputs);
        linear(&self.output, layer_norm(&self.norm, x))
    }
}

/// Adds the second half of a layer to `x`.
fn feed_forward<const D: usize>(layer: &TransformerEncoderLayer, x: Tensor<D>) -> Tensor<D> {
    let dense = &layer.pwff;
    let wide = linear(&dense.linear_inner, layer_norm(&layer.norm_1, x.clone()));
    let narrow = linear(&dense.linear_outer, dropout(&dense.dropout, gelu(wide)));
    add(x, cast(dropout(&layer.dropout, narrow), FloatDType::F32))
}

impl Net for Transformer {
    type Input = Tensor<2, Int>;

    fn forward(&self, tokens: Tensor<2, Int>, _pass: &mut Pass) -> Tensor<2> {
        let device = tokens.device();
        let [rows, context] = tokens.dims();
        // On a GPU, `arange` and `tril_mask` would take several kernels each.
        let positions = TensorData::new((0..context as i32).collect(), [1, context]);
        let positions = Tensor::<2, Int>::from_data(positions, &device);
        let x = byte_embedding(&self.tokens, tokens.clone())
            + self.positions.forward(positions.clone());
        let x = dropout(&self.dropout, x);
        if self.is_causal {
            let x = layer_norm(&self.norm, self.encode(x, Mask::Causal, positions));
            let [_, _, width] = x.dims();
            return linear(&self.output, x.reshape([rows * context, width]));
        }
        let is_pad = tokens.equal_elem(i64::from(PAD));
        let x = self.encode(x, Mask::Padding(&is_pad), positions);
        let x = layer_norm(&self.norm, x);
        let keep = is_pad.bool_not().float().reshape([rows, context, 1]);
        let x = x * keep.clone();
        let counts = keep.sum_dim(1).clamp_min(1.0);
        let [_, _, width] = x.dims();
        let mean = (x.sum_dim(1) / counts).reshape([rows, width]);
        linear(&self.output, mean)
    }
}
