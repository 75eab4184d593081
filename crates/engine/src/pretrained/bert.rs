//! BERT, with the layers and names of transformers. Its features are the mean of the last layer over all tokens of a text.
//!
//! Sources: Devlin et al. 2018, <https://arxiv.org/abs/1810.04805>; for the mean, Reimers and Gurevych 2019,
//! <https://arxiv.org/abs/1908.10084>.

use bonfire_spec::BatchInput;
use bonfire_spec::dataset::{InputShape, NO_TOKEN};
use bonfire_spec::network;
use burn::module::{Initializer, Module, Param};
use burn::nn::attention::{MultiHeadAttention, MultiHeadAttentionConfig};
use burn::nn::{Dropout, DropoutConfig, Embedding, EmbeddingConfig, Linear, LinearConfig};
use burn::tensor::{Device, FloatDType, Int, Tensor, TensorData};

use super::Body;
use crate::device::is_cpu;
use crate::error::TrainError;
use crate::kernels::{Mask, dropout, gelu, layer_norm, linear, self_attention};
use crate::networks::net::{Net, NetInput, Pass};
use crate::numbers::shapes::{check_length, width};

/// On a GPU, texts are padded to a multiple of this length, because each new length may need other kernels.
const GPU_LENGTH_STEP: usize = 32;
/// Number of tokens for which features are computed at a time.
const TOKENS_AT_ONCE: usize = 1_024;

/// How the paths here differ from the published names.
const NAMES: [(&str, &str); 11] = [
    ("words.", "embeddings.word_embeddings."),
    ("positions.", "embeddings.position_embeddings."),
    ("types.", "embeddings.token_type_embeddings."),
    ("embeddings_norm.", "embeddings.LayerNorm."),
    ("layers.", "encoder.layer."),
    (".attention.", ".attention.self."),
    (".self.output.", ".output.dense."),
    (".attention_norm.", ".attention.output.LayerNorm."),
    (".inner.", ".intermediate.dense."),
    (".outer.", ".output.dense."),
    (".outer_norm.", ".output.LayerNorm."),
];

#[derive(Module, Debug)]
pub(super) struct Bert {
    words: Embedding,
    positions: Embedding,
    types: Embedding,
    embeddings_norm: Norm,
    dropout: Dropout,
    layers: Vec<Layer>,
}

#[derive(Module, Debug)]
struct Layer {
    attention: MultiHeadAttention,
    attention_norm: Norm,
    inner: Linear,
    outer: Linear,
    outer_norm: Norm,
}

#[derive(Module, Debug)]
struct Norm {
    weight: Param<Tensor<1>>,
    bias: Param<Tensor<1>>,
    epsilon: f64,
}

impl Bert {
    pub fn new(sizes: &network::Bert, device: &Device) -> Bert {
        let (width, inner) = (sizes.width as usize, sizes.inner_width as usize);
        let embedding = |entries: u32| EmbeddingConfig::new(entries as usize, width).init(device);
        let norm = || Norm {
            weight: Initializer::Ones.init([width], device),
            bias: Initializer::Zeros.init([width], device),
            epsilon: sizes.epsilon,
        };
        let attention = MultiHeadAttentionConfig::new(width, sizes.heads as usize);
        let attention = attention.with_dropout(sizes.attention_dropout);
        let layer = |_| Layer {
            attention: attention.init(device),
            attention_norm: norm(),
            inner: LinearConfig::new(width, inner).init(device),
            outer: LinearConfig::new(inner, width).init(device),
            outer_norm: norm(),
        };
        Bert {
            words: embedding(sizes.vocabulary),
            positions: embedding(sizes.positions),
            types: embedding(sizes.token_types),
            embeddings_norm: norm(),
            dropout: DropoutConfig::new(sizes.dropout).init(),
            layers: (0..sizes.layers).map(layer).collect(),
        }
    }
}

impl Norm {
    fn forward(&self, x: Tensor<3>) -> Tensor<3> {
        layer_norm(x, self.weight.val(), Some(self.bias.val()), self.epsilon)
    }
}

/// Shape `[rows, length]`, padded with [`NO_TOKEN`] to the length of the longest text.
#[derive(Clone)]
pub(super) struct Tokens(Tensor<2, Int>);

/// The number of tokens before the padding.
fn length(text: &[i32]) -> usize {
    text.partition_point(|token| *token != NO_TOKEN)
}

impl NetInput for Tokens {
    fn on(
        device: &Device,
        input: BatchInput,
        rows: usize,
        shape: &InputShape,
    ) -> Result<Tokens, String> {
        let BatchInput::Tokens(tokens) = input else {
            return Err("it has numbers, but the model reads tokens".to_owned());
        };
        let context = width(shape);
        check_length("input", tokens.len(), rows, context)?;
        let texts = tokens.chunks_exact(context);
        let step = if is_cpu(device) { 1 } else { GPU_LENGTH_STEP };
        let longest = texts.clone().map(length).max().unwrap_or(0);
        let longest = longest.max(1).next_multiple_of(step).min(context);
        let tokens: Vec<i32> = texts.flat_map(|text| &text[..longest]).copied().collect();
        Ok(Tokens(Tensor::from_data(
            TensorData::new(tokens, [rows, longest]),
            device,
        )))
    }
}

impl Net for Bert {
    type Input = Tokens;

    fn forward(&self, Tokens(tokens): Tokens, _pass: &mut Pass) -> Tensor<2> {
        let [rows, length] = tokens.dims();
        let is_padding = tokens.clone().equal_elem(NO_TOKEN);
        // Each text has the first type of tokens.
        let places = self.positions.weight.val().narrow(0, 0, length)
            + self.types.weight.val().narrow(0, 0, 1);
        let x = self.words.forward(tokens.clamp_min(0)) + places.unsqueeze();
        let mut x = dropout(&self.dropout, self.embeddings_norm.forward(x));
        for layer in &self.layers {
            let attended = self_attention(&layer.attention, x.clone(), Mask::Padding(&is_padding));
            let attended = dropout(&self.dropout, attended).cast(FloatDType::F32);
            x = layer.attention_norm.forward(x + attended);
            let dense = linear(&layer.outer, gelu(linear(&layer.inner, x.clone())));
            let dense = dropout(&self.dropout, dense).cast(FloatDType::F32);
            x = layer.outer_norm.forward(x + dense);
        }
        let [_, _, width] = x.dims();
        let is_token = is_padding.bool_not().float().reshape([rows, length, 1]);
        let sums = (x * is_token.clone()).sum_dim(1);
        (sums / is_token.sum_dim(1).clamp_min(1.0)).reshape([rows, width])
    }
}

impl Body for Bert {
    fn published_name(path: &str) -> String {
        let rename = |name: String, (ours, theirs): &(&str, &str)| name.replace(ours, theirs);
        NAMES.iter().fold(path.to_owned(), rename)
    }

    /// Texts of similar lengths are computed together, so that there is little padding.
    fn features(
        input: &BatchInput,
        context: usize,
        scale: usize,
        compute: &dyn Fn(BatchInput, usize) -> Result<Vec<f32>, TrainError>,
    ) -> Result<Vec<f32>, TrainError> {
        let BatchInput::Tokens(tokens) = input else {
            return compute(input.clone(), 0); // which says what is wrong
        };
        let mut texts: Vec<(usize, &[i32])> = tokens.chunks_exact(context).enumerate().collect();
        texts.sort_by_key(|(_, text)| std::cmp::Reverse(length(text)));
        let (mut rest, mut features) = (&texts[..], vec![Vec::new(); texts.len()]);
        while let Some((_, longest)) = rest.first() {
            let rows = (scale * TOKENS_AT_ONCE)
                .div_ceil(length(longest).max(1))
                .min(rest.len());
            let (part, others) = rest.split_at(rows);
            let tokens = part.iter().flat_map(|(_, text)| *text).copied().collect();
            let computed = compute(BatchInput::Tokens(tokens), rows)?;
            for ((row, _), values) in part
                .iter()
                .zip(computed.chunks_exact(computed.len() / rows))
            {
                features[*row] = values.to_vec();
            }
            rest = others;
        }
        Ok(features.concat())
    }
}
