//! Self-attention from burn's operations, for where [`super::attention`] has no kernel. Unlike
//! burn's layer, it computes the softmax in f32, and takes an input in f32 also if the weights have
//! 16 bits.

use burn::nn::attention::MultiHeadAttention;
use burn::tensor::activation::quiet_softmax;
use burn::tensor::{Bool, Tensor};

use super::linear::linear;
use super::softmax::softmax;
use crate::device::half::in_f32;

/// - `x`: shape `[rows, positions, width]`.
/// - `is_hidden`: the scores that are masked. Its shape is broadcast to
///   `[rows, heads, queries, keys]`.
pub(crate) fn plain_attention(
    layer: &MultiHeadAttention,
    x: Tensor<3>,
    is_hidden: Option<Tensor<4, Bool>>,
) -> Tensor<3> {
    let [rows, positions, width] = x.dims();
    let [query, key, value] = [&layer.query, &layer.key, &layer.value].map(|dense| {
        let heads = linear(dense, x.clone()).reshape([rows, positions, layer.n_heads, layer.d_k]);
        heads.swap_dims(1, 2)
    });
    let weights = in_f32(query.matmul(key.transpose()), |scores| {
        let mut scores = scores.div_scalar((layer.d_k as f32).sqrt());
        if let Some(is_hidden) = is_hidden {
            scores = scores.mask_fill(is_hidden, layer.min_float);
        }
        let weights = if layer.quiet_softmax {
            quiet_softmax(scores, 3)
        } else {
            softmax(scores)
        };
        layer.dropout.forward(weights)
    });
    let context = weights.matmul(value).swap_dims(1, 2);
    linear(&layer.output, context.reshape([rows, positions, width]))
}
