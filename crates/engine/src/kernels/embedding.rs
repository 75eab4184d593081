//! The embedding of bytes.

use burn::nn::Embedding;
use burn::tensor::{Int, Tensor};

/// `layer.forward(tokens)` for a small table in f32. On a GPU, burn's gradient has one thread for each column, which adds all tokens.
pub(crate) fn byte_embedding(layer: &Embedding, tokens: Tensor<2, Int>) -> Tensor<3> {
    #[cfg(feature = "gpu")]
    {
        let table = layer.weight.val();
        let is_long = tokens.shape().num_elements() > crate::device::ordered::SHORT;
        if is_long && super::gpu::fits(&table) && table.device().is_autodiff() {
            return super::gpu::dense::embedding(table, tokens);
        }
    }
    layer.forward(tokens)
}
