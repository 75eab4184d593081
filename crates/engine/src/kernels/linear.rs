//! The dense layer.

use std::ops::Range;

use burn::backend::flex::FlexTensor;
use burn::backend::{DispatchTensor, TensorMetadata};
use burn::nn::Linear;
use burn::tensor::{DType, Tensor, bf16};

use super::cast::cast;
#[cfg(feature = "gpu")]
use super::gpu;
use super::matmul::{BLOCK_DEPTH, Matrix, Number, deep_product, product, sum_rows, with_rows};
use super::operation::{Values, bias_or_zeros, flat, has_kernels, on_tensors};
use super::panels::DenseMatrix;
use super::shard_sums::ShardSums;
use super::vector::has_vectors;
use crate::device::half::{is_half, layer_in_f32};

/// With fewer rows, packing the weights takes longer than burn's product.
const ROWS_MIN: usize = 8;

/// `layer.forward(x)`. burn computes it for fewer than 8 rows. If the weights have 16 bits, `x` is
/// rounded to them.
pub fn linear<const D: usize>(layer: &Linear, x: Tensor<D>) -> Tensor<D> {
    let weight = layer.weight.val();
    let x = if is_half(&weight) {
        cast(x, weight.dtype().into())
    } else {
        x
    };
    let [inputs, outputs] = weight.dims();
    let mut shape = x.dims();
    #[cfg(feature = "gpu")]
    if gpu::fits(&x) && shape[D - 1] == inputs && x.dtype() == weight.dtype() {
        let bias = bias_or_zeros(layer.bias.as_ref(), outputs, x.device()).cast(x.dtype());
        return gpu::dense::linear(x, weight, bias);
    }
    let rows: usize = shape[..D - 1].iter().product();
    if !has_kernels(&x) || !has_kernels(&weight) || shape[D - 1] != inputs || rows < ROWS_MIN {
        return layer_in_f32(layer, x, Linear::forward);
    }
    shape[D - 1] = outputs;
    let bias = bias_or_zeros(layer.bias.as_ref(), outputs, x.device()).into_dispatch();
    let tensors = [x.into_dispatch(), weight.into_dispatch(), bias];
    match [&tensors[0], &tensors[1]].map(TensorMetadata::dtype) {
        [DType::BF16, DType::BF16] => dense::<bf16, D>(tensors, inputs, shape, parameter_gradients),
        _ => dense::<f32, D>(tensors, inputs, shape, parameter_gradients),
    }
}

/// Whether [`linear_of_shards`] can compute a virtual shard with so many rows.
pub(crate) fn can_fuse_shard(rows: usize) -> bool {
    has_vectors() && (ROWS_MIN..=BLOCK_DEPTH).contains(&rows)
}

/// [`linear`] in f32 on the CPU, for the rows of all virtual shards of a subtree. The gradients
/// have the bits of a separate pass for each shard, added along the tree.
///
/// - `shards`: the rows of each shard.
pub(crate) fn linear_of_shards(layer: &Linear, x: Tensor<2>, shards: &[Range<usize>]) -> Tensor<2> {
    let weight = layer.weight.val();
    let [inputs, outputs] = weight.dims();
    let shape = [x.dims()[0], outputs];
    let bias = bias_or_zeros(layer.bias.as_ref(), outputs, x.device()).into_dispatch();
    let tensors = [x.into_dispatch(), weight.into_dispatch(), bias];

    let sums = ShardSums::new(shards);
    dense::<f32, 2>(tensors, inputs, shape, move |x, dy, _, _| {
        // The bias is the weight of an input that is always 1.
        let ones = vec![1.0; shape[0]];
        [x, &ones].map(|x| Some(flat(sums.weight_gradient(x, dy))))
    })
}

/// The gradients of the weights and of the bias, as far as they are needed.
fn parameter_gradients<T: Number>(
    x: &[T],
    dy: &[T],
    [inputs, outputs]: [usize; 2],
    [needs_weight, needs_bias]: [bool; 2],
) -> [Option<FlexTensor>; 2] {
    let dweight = |x: Matrix<'_, T>| deep_product(x.transposed(), DenseMatrix::of(dy, outputs));
    [
        needs_weight.then(|| flat(with_rows(x, inputs, dweight))),
        needs_bias.then(|| flat(sum_rows(dy, outputs))),
    ]
}

/// - `gradients`: as [`parameter_gradients`].
/// - `tensors`: the input, the weights and the bias. `shape`: that of the output.
fn dense<T: Number, const D: usize>(
    tensors: [DispatchTensor; 3],
    inputs: usize,
    shape: [usize; D],
    gradients: impl Fn(&[T], &[T], [usize; 2], [bool; 2]) -> [Option<FlexTensor>; 2]
    + Send
    + Sync
    + 'static,
) -> Tensor<D> {
    let outputs = shape[D - 1];
    let format = tensors[0].dtype();
    on_tensors(tensors, shape, format, |[x, weight, bias]| {
        let [x, weight] = [x, weight].map(Values::<T>::of);
        let bias = Values::<f32>::of(bias);
        let y = with_rows(&x, inputs, |x| {
            product(x, DenseMatrix::of(&weight, outputs), Some(&bias))
        });
        let backward = move |dy, [needs_x, needs_weight, needs_bias]: [bool; 3]| {
            let dy = Values::<T>::of(dy);
            let dx =
                |dy: Matrix<'_, T>| product(dy, DenseMatrix::of_transposed(&weight, outputs), None);
            let [dweight, dbias] =
                gradients(&x, &dy, [inputs, outputs], [needs_weight, needs_bias]);
            let dx = needs_x.then(|| flat(with_rows(&dy, outputs, dx)));
            [dx, dweight, dbias]
        };
        (flat(y), backward)
    })
}
