//! The encoder for texts: embeddings of tokens, the layers, and the pooling over all tokens.
//!
//! Sources: Devlin et al. 2018, <https://arxiv.org/abs/1810.04805>; for the pooling, Reimers and
//! Gurevych 2019, <https://arxiv.org/abs/1908.10084>.

use bonfire_spec::BatchInput;
use bonfire_spec::dataset::{InputShape, NO_TOKEN};
use bonfire_spec::network::{Encoder, Family, Pooling, TextEmbeddings};
use burn::module::Module;
use burn::nn::{Dropout, DropoutConfig, Embedding, EmbeddingConfig};
use burn::tensor::{Device, Int, Tensor, TensorData};

use super::Body;
use super::encoder::{EncoderLayer, EncoderNorm, published_name};
use crate::device::is_cpu;
use crate::error::TrainError;
use crate::kernels::dropout;
use crate::networks::net::{Net, NetInput, Pass, tokens_of};
use crate::numbers::shapes::width;

/// On a GPU, texts are padded to a multiple of this length, because each new length may need other
/// kernels.
const GPU_LENGTH_STEP: usize = 32;
/// Number of tokens for which features are computed at a time.
const TOKENS_AT_ONCE: usize = 1_024;

#[derive(Module, Debug)]
pub(super) struct TextEncoder {
    words: Embedding,
    positions: Embedding,
    types: Option<Embedding>,
    embeddings_norm: EncoderNorm,
    dropout: Dropout,
    layers: Vec<EncoderLayer>,
    #[module(skip)]
    family: Family,
    #[module(skip)]
    settings: TextEmbeddings,
}

impl TextEncoder {
    pub fn new(sizes: &Encoder, text: &TextEmbeddings, device: &Device) -> TextEncoder {
        let embedding = |entries: u32| {
            EmbeddingConfig::new(entries as usize, sizes.width as usize).init(device)
        };
        TextEncoder {
            words: embedding(text.vocabulary),
            positions: embedding(text.positions),
            types: (text.token_types > 0).then(|| embedding(text.token_types)),
            embeddings_norm: EncoderNorm::new(sizes, device),
            dropout: DropoutConfig::new(sizes.dropout).init(),
            layers: EncoderLayer::all(sizes, device),
            family: sizes.family,
            settings: text.clone(),
        }
    }

    /// The embeddings of the positions and of the first type of tokens, which each text has. All
    /// rows may share one.
    fn places(&self, tokens: &Tensor<2, Int>) -> Tensor<3> {
        let first_type = (self.types.as_ref()).map(|types| types.weight.val().narrow(0, 0, 1));
        let Some(padding) = self.settings.padding else {
            let positions = self.positions.weight.val().narrow(0, 0, tokens.dims()[1]);
            return first_type
                .into_iter()
                .fold(positions, Tensor::add)
                .unsqueeze();
        };
        // A text may spell out the token for padding, which is not counted.
        let counts = tokens.clone().not_equal_elem(padding as i32).int();
        let positions = (counts.clone().cumsum(1) * counts).add_scalar(padding as i32);
        (first_type.into_iter()).fold(self.positions.forward(positions), |sum, first| {
            sum + first.unsqueeze::<3>()
        })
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
        let context = width(shape);
        let tokens = tokens_of(input, rows, context)?;
        let texts = tokens.chunks_exact(context);
        let step = if is_cpu(device) { 1 } else { GPU_LENGTH_STEP };
        let longest = texts
            .clone()
            .map(length)
            .max()
            .unwrap_or(0)
            .max(1)
            .next_multiple_of(step)
            .min(context);
        let tokens: Vec<i32> = texts.flat_map(|text| &text[..longest]).copied().collect();
        Ok(Tokens(Tensor::from_data(
            TensorData::new(tokens, [rows, longest]),
            device,
        )))
    }
}

impl Net for TextEncoder {
    type Input = Tokens;

    fn forward(&self, Tokens(tokens): Tokens, _pass: &mut Pass) -> Tensor<2> {
        let is_padding = tokens.clone().equal_elem(NO_TOKEN);
        let places = self.places(&tokens);
        let x = self.words.forward(tokens.clamp_min(0)) + places;
        let mut x = dropout(&self.dropout, self.embeddings_norm.forward(x));
        for layer in &self.layers {
            x = layer.forward(x, Some(&is_padding), &self.dropout);
        }
        let [rows, length, width] = x.dims();
        let pooled = match self.settings.pooling {
            Pooling::Mean => {
                let is_token = is_padding.bool_not().float().reshape([rows, length, 1]);
                let sums = (x * is_token.clone()).sum_dim(1);
                sums / is_token.sum_dim(1).clamp_min(1.0)
            }
            Pooling::Cls => x.narrow(1, 0, 1),
            Pooling::Max => (x - is_padding.float().reshape([rows, length, 1]) * 1e9).max_dim(1),
        };
        pooled.reshape([rows, width])
    }
}

impl Body for TextEncoder {
    fn published_name(&self, path: &str) -> String {
        published_name(self.family, path)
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
        let mut rest = &texts[..];
        let mut features = vec![Vec::new(); texts.len()];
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
