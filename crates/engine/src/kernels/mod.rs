//! Fast layers, each with its own backward pass.
//!
//! Each function computes what burn's layer of the same name does. On a GPU, it combines burn's
//! operations. It calls burn's layer on a processor without AVX2 or NEON, and with the options that
//! the function names. Results do not depend on the number of threads: each sum has an order that
//! only the shapes determine. In half precision, sums are made in f32.
//!
//! The layers of `llama`, `packed_attention` and `published_linear` exist only for such a processor
//! and for GPUs.
//!
//! Images have the shape `[rows, channels, height, width]`, as in burn, but the results are stored
//! with the channels last. The next layer reads them without a copy.

mod add;
mod attention;
mod batch_norm;
mod bf16;
#[cfg(any(feature = "gpu", test))]
mod blocks;
mod cast;
mod conv;
mod conv_block;
mod dots;
mod dropout;
mod embedding;
mod flatten;
mod gelu;
#[cfg(feature = "gpu")]
mod gpu;
mod layer_norm;
mod linear;
mod lines;
mod llama;
mod matmul;
mod operation;
mod orthogonal;
mod packed_attention;
mod panels;
mod plain_attention;
mod pool;
mod published_linear;
mod relu;
mod scale;
mod shard_sums;
mod softmax;
#[cfg(test)]
mod tests;
mod tiles;
mod vector;

pub(crate) use add::{add, branch};
pub use attention::{Mask, self_attention};
pub(crate) use batch_norm::{batch_norm_inference, batch_norm_train};
pub(crate) use cast::{cast, cast_parameters};
pub use conv::conv2d;
pub(crate) use conv::padded_conv2d;
pub(crate) use conv_block::{Normalization, conv_block, has_conv_block};
pub use dropout::dropout;
pub(crate) use dropout::{DropoutMask, dropout_of_shards};
pub(crate) use embedding::byte_embedding;
pub(crate) use flatten::flatten_images;
pub use gelu::gelu;
pub use layer_norm::{group_norm, layer_norm};
pub use linear::linear;
pub(crate) use linear::{can_fuse_shard, linear_of_shards};
pub(crate) use llama::{Rotation, rms_norm, select_rows, swiglu};
pub(crate) use operation::has_kernels;
pub(crate) use orthogonal::orthogonalize;
#[cfg(feature = "gpu")]
pub(crate) use orthogonal::orthogonalize_tensor;
pub(crate) use packed_attention::{Heads, KeptKeys, PackedAttention};
pub(crate) use plain_attention::plain_attention;
pub use pool::max_pool2d;
pub(crate) use published_linear::{
    Adapter, Bits, FrozenLayer, FrozenValues, add_adapter, frozen_linear, tensor_linear,
};
pub(crate) use relu::relu_of_sum;
pub(crate) use scale::scale_columns;
pub use softmax::log_softmax;
pub(crate) use softmax::softmax;
pub(crate) use vector::{argmax, has_vectors, vectorized};
