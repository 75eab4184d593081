//! The dense layer.

use burn::nn::Linear;
use burn::tensor::Tensor;

#[cfg(feature = "gpu")]
use super::gpu;
use super::matmul::{Matrix, offsets, product};
use super::operation::{bias_or_zeros, has_kernels, operation};
use super::panels::Panels;
use crate::device::half::{is_half, layer_in_f32};

/// With fewer rows, packing the weights takes longer than burn's product.
const ROWS_MIN: usize = 8;

/// `layer.forward(x)`. burn computes it for fewer than 8 rows. If the weights have 16 bits, `x` is rounded to them.
pub fn linear<const D: usize>(layer: &Linear, x: Tensor<D>) -> Tensor<D> {
    let weight = layer.weight.val();
    let x = if is_half(&weight) {
        x.cast(weight.dtype())
    } else {
        x
    };
    let ([inputs, outputs], mut shape) = (weight.dims(), x.dims());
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
    operation(tensors, shape, |[x, weight, bias]| {
        let y = with_rows(&x, inputs, |x| {
            product(x, &Panels::of(&weight, outputs), Some(&bias))
        });
        let backward = move |dy: &[f32], [needs_x, needs_weight, needs_bias]: [bool; 3]| {
            let panels = Panels::of(dy, outputs);
            let dx = |dy: Matrix<'_>| product(dy, &Panels::of_transposed(&weight, outputs), None);
            let dweight = |x: Matrix<'_>| product(x.transposed(), &panels, None);
            let dweight = needs_weight.then(|| with_rows(&x, inputs, dweight));
            let dbias = needs_bias.then(|| panels.column_sums());
            drop(panels);
            [needs_x.then(|| with_rows(dy, outputs, dx)), dweight, dbias]
        };
        (y, backward)
    })
}

/// Multiplies each column by its factor.
pub(crate) fn scale_columns(x: Tensor<2>, factors: Tensor<1>) -> Tensor<2> {
    #[cfg(feature = "gpu")]
    if gpu::fits(&x) {
        return gpu::dense::scale_columns(x, factors);
    }
    x * factors.unsqueeze()
}

/// Calls `work` with the row-major matrix that has `width` columns.
fn with_rows<T>(values: &[f32], width: usize, work: impl FnOnce(Matrix<'_>) -> T) -> T {
    work(Matrix {
        values,
        rows: &offsets(values.len() / width, width),
        columns: &offsets(width, 1),
    })
}
