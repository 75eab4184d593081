//! The softmax, and its logarithm for cross-entropy losses.

use burn::tensor::{Tensor, activation};

#[cfg(feature = "gpu")]
use super::gpu;
use super::operation::{has_kernels, operation};
use super::vector::{chunk_of_rows, exp, generate, generate_with, maximum, sum};
use crate::device::half::in_f32;

/// `burn::tensor::activation::softmax` over the last dimension of a tensor in f32.
pub(crate) fn softmax<const D: usize>(x: Tensor<D>) -> Tensor<D> {
    #[cfg(feature = "gpu")]
    if gpu::fits(&x) {
        return gpu::softmax::softmax(x);
    }
    activation::softmax(x, D - 1)
}

/// `burn::tensor::activation::log_softmax` over the last dimension.
pub fn log_softmax<const D: usize>(x: Tensor<D>) -> Tensor<D> {
    #[cfg(feature = "gpu")]
    if gpu::fits(&x) {
        return in_f32(x, gpu::softmax::log_softmax);
    }

    if !has_kernels(&x) {
        return in_f32(x, |x| activation::log_softmax(x, D - 1));
    }

    let shape = x.dims();
    let width = shape[D - 1];
    let chunk = chunk_of_rows(shape[D - 1]);
    operation([x.into_dispatch()], shape, |[x]| {
        // For each row, the maximum and the logarithm of the sum of the exponentials.
        let (y, shifts) = generate_with(
            x.len(),
            chunk,
            #[inline(always)]
            |start, y| {
                let mut shifts = Vec::with_capacity(y.len() / width);
                for (y, x) in y.chunks_mut(width).zip(x[start..].chunks(width)) {
                    let largest = maximum(x);
                    for (y, x) in y.iter_mut().zip(x) {
                        *y = exp(x - largest);
                    }
                    let log_sum = libm::logf(sum(y));
                    for (y, x) in y.iter_mut().zip(x) {
                        *y = x - largest - log_sum;
                    }
                    shifts.push((largest, log_sum));
                }
                shifts
            },
        );
        let backward = move |dy: &[f32], _| {
            let dx = generate(
                x.len(),
                chunk,
                #[inline(always)]
                |start, dx| {
                    let rows = x[start..].chunks(width).zip(dy[start..].chunks(width));
                    let rows = dx.chunks_mut(width).zip(rows).zip(&shifts[start / chunk]);
                    for ((dx, (x, dy)), (largest, log_sum)) in rows {
                        let total = sum(dy);
                        for ((dx, x), dy) in dx.iter_mut().zip(x).zip(dy) {
                            *dx = dy - exp(x - largest - log_sum) * total;
                        }
                    }
                },
            );
            [Some(dx)]
        };
        (y, backward)
    })
}
