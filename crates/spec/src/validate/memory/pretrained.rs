//! Counts what a pretrained network has on a GPU. It follows the layers in the engine's
//! `pretrained` and `kernels/gpu`.

use super::VALUE_BYTES;
use crate::network::{Architecture, Embeddings, Encoder, Family, NetworkInput, Resnet};
use crate::spec::{DataSpec, Precision};

/// A GPU computes the features of about this many tokens, or pixels, at a time.
const TOKENS_AT_ONCE: f64 = 4_096.0;
const PIXELS_AT_ONCE: f64 = 32.0 * 224.0 * 224.0;
const STEM_CHANNELS: f64 = 64.0;

/// The sizes of a network without its head. Each text counts as `data.text.context` tokens.
pub(super) struct Body {
    pub parameters: f64,
    /// What the forward pass of one row keeps for the backward pass.
    pub kept_bytes: f64,
    /// The largest tensor of one row.
    pub largest_bytes: f64,
    /// Number of rows whose features are computed at a time, if only the head is trained.
    pub rows_at_once: f64,
}

impl Body {
    /// `None` if the data has no column that the network can read.
    pub fn of(architecture: &Architecture, data: &DataSpec, precision: Precision) -> Option<Body> {
        let product_bytes = match precision {
            Precision::F32 => VALUE_BYTES,
            Precision::Bf16 | Precision::F16 => VALUE_BYTES / 2.0,
        };
        let size = match architecture.input() {
            NetworkInput::Images(usual) => data.image.as_ref()?.size.unwrap_or(usual.size),
            NetworkInput::Text { .. } => data.text.as_ref()?.context,
        };
        let size = f64::from(size.max(1));
        Some(match architecture {
            Architecture::Resnet(sizes) | Architecture::TransformersResnet(sizes) => {
                resnet(sizes, size, product_bytes)
            }
            Architecture::Bert(bert) => encoder(&bert.into(), size, product_bytes),
            Architecture::Encoder(sizes) => encoder(sizes, size, product_bytes),
            Architecture::Decoder(_) => return None,
        })
    }
}

/// - `size`: the tokens of a text, or the side of an image.
/// - `product_bytes`: those of a value that a matrix product takes or gives.
fn encoder(sizes: &Encoder, size: f64, product_bytes: f64) -> Body {
    let [layers, heads, width, inner] =
        [sizes.layers, sizes.heads, sizes.width, sizes.inner_width].map(f64::from);
    let (tokens, embeddings, rows_at_once) = match &sizes.embeddings {
        Embeddings::Text(text) => {
            let tables = [text.vocabulary, text.positions, text.token_types].map(f64::from);
            (size, tables.iter().sum(), TOKENS_AT_ONCE / size)
        }
        Embeddings::Image(image) => {
            let [patch, grid] = [image.patch, image.grid].map(f64::from);
            let tokens = 1.0 + (size / patch).floor().powi(2);
            let embeddings = 3.0 * patch * patch + grid * grid + 3.0;
            (tokens, embeddings, PIXELS_AT_ONCE / (size * size))
        }
    };

    let is_half = product_bytes < VALUE_BYTES;
    // The softmax keeps its result in f32, and dropout its mask. The next product keeps its input,
    // if that is another tensor.
    let score_bytes = match (sizes.attention_dropout > 0.0, is_half) {
        (true, _) => 2.0 * VALUE_BYTES + product_bytes,
        (false, true) => VALUE_BYTES + product_bytes,
        (false, false) => VALUE_BYTES,
    };

    let (masks, scales) = match sizes.family {
        Family::Dinov2 => (0.0, 2.0),
        _ if sizes.dropout == 0.0 => (0.0, 0.0),
        Family::Distilbert => (1.0, 0.0),
        Family::Bert | Family::Roberta | Family::Vit => (2.0, 0.0),
    };

    // In 16 bits, the layers for queries, keys and values each round their input.
    let inputs = if is_half { 3.0 } else { 1.0 };
    // Queries, keys, values, and the inputs of two more dense layers; in f32, those of both
    // normalisations.
    let width_bytes = (inputs + 5.0 + masks) * product_bytes + (2.0 + scales) * VALUE_BYTES;

    // GELU's input and output.
    let inner_bytes = 2.0 * product_bytes;
    let token_bytes = heads * tokens * score_bytes + width * width_bytes + inner * inner_bytes;
    let layer = width * (4.0 * width + 2.0 * inner + 9.0 + scales) + inner;
    Body {
        parameters: layers * layer + (embeddings + 2.0) * width,
        kept_bytes: layers * tokens * token_bytes,
        largest_bytes: tokens * (heads * tokens).max(inner) * VALUE_BYTES,
        rows_at_once: rows_at_once.ceil(),
    }
}

fn resnet(sizes: &Resnet, image_side: f64, product_bytes: f64) -> Body {
    let halved = |side: f64| (side / 2.0).ceil();
    // With the factor and the bias of its normalisation.
    let conv = |kernel: f64, inputs: f64, outputs: f64| (kernel * kernel * inputs + 2.0) * outputs;
    let mut parameters = conv(7.0, 3.0, STEM_CHANNELS);
    let stem = STEM_CHANNELS * halved(image_side).powi(2);
    let mut side = halved(halved(image_side));
    let mut inputs = STEM_CHANNELS;
    let pooled = inputs * side * side;
    // The values that pass a ReLU.
    let mut activated = pooled;

    for (stage, (blocks, inner)) in sizes.blocks.into_iter().zip(sizes.channels).enumerate() {
        let inner = f64::from(inner);
        let outputs = inner * f64::from(sizes.expansion());
        for block in 0..blocks {
            let input_side = side;
            let has_stride = stage > 0 && block == 0;
            if has_stride {
                side = halved(side);
            }
            if has_stride || inputs != outputs {
                parameters += conv(1.0, inputs, outputs);
            }
            if sizes.bottleneck {
                parameters += conv(1.0, inputs, inner) + conv(1.0, inner, outputs);
                activated += inner * input_side * input_side;
            } else {
                parameters += conv(3.0, inputs, inner);
            }
            parameters += conv(3.0, inner, inner);
            activated += (inner + outputs) * side * side;
            inputs = outputs;
        }
    }

    // ReLU keeps its input, and the next convolution its output. The pooling keeps its input, and
    // an index for each output.
    let kept = 3.0 * image_side * image_side + stem + 2.0 * activated;
    Body {
        parameters,
        kept_bytes: kept * product_bytes + pooled * VALUE_BYTES,
        largest_bytes: stem * product_bytes,
        rows_at_once: (PIXELS_AT_ONCE / (image_side * image_side)).ceil(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::{Bert, ImageEmbeddings, ImagePreprocessing};

    /// The counts are those of transformers 5.27 in f32, with eager attention and without a pooler:
    /// the parameters, and the storage that PyTorch's `saved_tensors_hooks` sees for one row.
    #[test]
    fn encoders_keep_what_they_keep_in_pytorch() {
        let bert = Encoder::from(&Bert {
            layers: 12,
            heads: 12,
            width: 768,
            inner_width: 3_072,
            vocabulary: 30_522,
            positions: 512,
            token_types: 2,
            epsilon: 1e-12,
            dropout: 0.1,
            attention_dropout: 0.1,
        });

        let of_images = |family, heads: u32| Encoder {
            family,
            heads,
            width: 64 * heads,
            inner_width: 256 * heads,
            dropout: 0.0,
            attention_dropout: 0.0,
            embeddings: Embeddings::Image(match family {
                Family::Vit => patches(16),
                _ => patches(14),
            }),
            ..bert.clone()
        };

        for (sizes, size, parameters, kept_bytes) in [
            (&bert, 512.0, 108_891_648.0, 795_983_872.0),
            (
                &of_images(Family::Vit, 12),
                224.0,
                85_798_656.0,
                139_796_008.0,
            ),
            (
                &of_images(Family::Dinov2, 6),
                224.0,
                21_628_800.0,
                105_336_808.0,
            ),
        ] {
            let body = encoder(sizes, size, VALUE_BYTES);
            assert!(
                (body.parameters - parameters).abs() < 0.5,
                "{}",
                body.parameters
            );
            assert!(
                (body.kept_bytes / kept_bytes - 1.0).abs() < 0.02,
                "{}",
                body.kept_bytes
            );
        }
    }

    fn patches(patch: u32) -> ImageEmbeddings {
        ImageEmbeddings {
            patch,
            grid: 224 / patch,
            preprocessing: ImagePreprocessing::plain(224),
        }
    }

    #[test]
    fn resnets_have_the_parameters_of_pytorch() {
        for (blocks, bottleneck, parameters) in [
            ([2; 4], false, 11_176_512),
            ([3, 4, 6, 3], true, 23_508_032),
        ] {
            let sizes = Resnet {
                blocks,
                channels: [64, 128, 256, 512],
                bottleneck,
                preprocessing: ImagePreprocessing::plain(224),
            };
            assert_eq!(
                resnet(&sizes, 224.0, VALUE_BYTES).parameters as u64,
                parameters
            );
        }
    }
}
