//! Multiplies the columns of a matrix by factors, with the bits of burn's broadcast product.

use burn::tensor::{DType, Tensor};

use super::operation::{has_kernels, operation};
use super::vector::{LANES, chunk_of_rows, generate};
use crate::numbers::threads::threads;

/// Multiplies each column by its factor.
pub(crate) fn scale_columns(x: Tensor<2>, factors: Tensor<1>) -> Tensor<2> {
    #[cfg(feature = "gpu")]
    if super::gpu::fits(&x) {
        return super::gpu::dense::scale_columns(x, factors);
    }
    if !has_kernels(&x) || x.dtype() != DType::F32 {
        return x * factors.unsqueeze();
    }

    let shape = x.dims();
    operation(
        [x.into_dispatch(), factors.into_dispatch()],
        shape,
        |[x, factors]| {
            let y = scaled(&x, &factors);
            let backward = move |dy: &[f32], _| {
                [scaled(dy, &factors), column_products(dy, &x, factors.len())].map(Some)
            };
            (y, backward)
        },
    )
}

fn scaled(x: &[f32], factors: &[f32]) -> Vec<f32> {
    let width = factors.len();
    generate(
        x.len(),
        chunk_of_rows(width),
        #[inline(always)]
        |start, y: &mut [f32]| {
            for (y, x) in y.chunks_mut(width).zip(x[start..].chunks(width)) {
                for ((y, x), factor) in y.iter_mut().zip(x).zip(factors) {
                    *y = x * factor;
                }
            }
        },
    )
}

/// The dot product of each column of `a` with the same column of `b`, added from top to bottom.
fn column_products(a: &[f32], b: &[f32], width: usize) -> Vec<f32> {
    generate(
        width,
        width.div_ceil(threads()).next_multiple_of(LANES),
        #[inline(always)]
        |first, sums: &mut [f32]| {
            // A copy, because two threads must not write to one cache line for each row.
            let mut own = sums.to_vec();
            for (a, b) in a[first..].chunks(width).zip(b[first..].chunks(width)) {
                for ((sum, a), b) in own.iter_mut().zip(a).zip(b) {
                    *sum += a * b;
                }
            }
            sums.copy_from_slice(&own);
        },
    )
}
