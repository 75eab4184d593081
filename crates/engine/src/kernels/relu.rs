//! The activation function ReLU, also of a sum. Images keep the channels last.

use burn::tensor::{Tensor, activation};

use super::operation::{Values, channels_first, channels_last, has_kernels, operation};
use super::vector::{CHUNK, generate};

/// ReLU of the sum of one or more tensors of the same shape, which is `[rows, features]` or that of
/// images.
pub(crate) fn relu_of_sum<const N: usize, const D: usize>(terms: [Tensor<D>; N]) -> Tensor<D> {
    if !has_kernels(&terms[0]) {
        let sum = terms[1..]
            .iter()
            .cloned()
            .fold(terms[0].clone(), Tensor::add);
        return activation::relu(sum);
    }

    let terms = terms.map(channels_last);
    let shape = terms[0].dims();
    channels_first(operation(
        terms.map(Tensor::into_dispatch),
        shape,
        |terms| {
            let y = of_sums(&terms, |_, sums| {
                // Unlike `max`, this keeps NaN.
                sums.iter_mut()
                    .for_each(|sum| *sum = if *sum < 0.0 { 0.0 } else { *sum });
            });
            let backward = move |dy: &[f32], needs: [bool; N]| {
                let dx = || {
                    of_sums(&terms, |start, sums| {
                        for (sum, dy) in sums.iter_mut().zip(&dy[start..]) {
                            *sum = if *sum <= 0.0 { 0.0 } else { *dy };
                        }
                    })
                };
                needs.map(|is_needed| is_needed.then(dx))
            };
            (y, backward)
        },
    ))
}

/// Adds the terms chunk by chunk. `change` gets the position of a chunk, and its sums.
#[inline(always)]
fn of_sums(terms: &[Values], change: impl Fn(usize, &mut [f32]) + Sync) -> Vec<f32> {
    generate(
        terms[0].len(),
        CHUNK,
        #[inline(always)]
        |start, sums: &mut [f32]| {
            for term in terms {
                sums.iter_mut()
                    .zip(&term[start..])
                    .for_each(|(sum, x)| *sum += x);
            }
            change(start, sums);
        },
    )
}
