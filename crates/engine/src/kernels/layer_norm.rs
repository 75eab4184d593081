//! Layer normalisation of rows, and of whole images.

use burn::module::Param;
use burn::nn::GroupNorm;
use burn::tensor::{Tensor, module};

#[cfg(feature = "gpu")]
use super::gpu::{self, norm::Over};
use super::operation::{channels_first, channels_last, has_kernels, operation};
use super::vector::{chunk_of_rows, column_sums, dot, generate, generate_with, sum};
use crate::device::half::{in_f32, layer_in_f32};

/// What a `LayerNorm` with these parameters computes. It cannot take the layer itself, whose
/// epsilon is private.
pub fn layer_norm<const D: usize>(
    x: Tensor<D>,
    gamma: Tensor<1>,
    beta: Option<Tensor<1>>,
    epsilon: f64,
) -> Tensor<D> {
    let [width] = gamma.dims();
    if can_normalize(&x) && x.dims()[D - 1] == width {
        let beta = beta.unwrap_or_else(|| gamma.zeros_like());
        return normalize(x, width, [gamma, beta], epsilon);
    }
    in_f32(x, |x| {
        let beta = beta.map(|beta| beta.cast(x.dtype()));
        let gamma = gamma.cast(x.dtype());
        module::layer_norm(x, gamma, beta, epsilon)
    })
}

/// `layer.forward(x)`. burn computes it unless the layer has one group and parameters.
pub fn group_norm<const D: usize>(layer: &GroupNorm, x: Tensor<D>) -> Tensor<D> {
    let shape = x.dims();
    let fits =
        D > 2 && shape[1] == layer.num_channels && layer.num_groups == 1 && can_normalize(&x);
    let (Some(gamma), Some(beta), true) = (&layer.gamma, &layer.beta, fits) else {
        return layer_in_f32(layer, x, GroupNorm::forward);
    };
    let width = shape[1..].iter().product();
    let parameters = [gamma, beta].map(Param::val);
    channels_first(normalize(
        channels_last(x),
        width,
        parameters,
        layer.epsilon,
    ))
}

fn can_normalize<const D: usize>(x: &Tensor<D>) -> bool {
    #[cfg(feature = "gpu")]
    if gpu::fits(x) {
        return true;
    }
    has_kernels(x)
}

/// Normalises each run of `width` values. Gamma and beta are repeated to that length.
fn normalize<const D: usize>(
    x: Tensor<D>,
    width: usize,
    parameters: [Tensor<1>; 2],
    epsilon: f64,
) -> Tensor<D> {
    #[cfg(feature = "gpu")]
    if gpu::fits(&x) {
        return gpu::norm::normalize(x, Over::Runs(width), parameters, epsilon).0;
    }
    let shape = x.dims();
    let [channels] = parameters[0].dims();
    let [gamma, beta] = parameters.map(Tensor::into_dispatch);
    operation(
        [x.into_dispatch(), gamma, beta],
        shape,
        |[x, gamma, beta]| {
            let [gamma, beta] = [gamma, beta].map(|values| values.repeat(width / channels));
            let y = forward(&x, &gamma, &beta, epsilon as f32);
            let backward = move |dy: &[f32], _| {
                let (dx, sums) = backward(&x, dy, &gamma, epsilon as f32);
                let total =
                    |of: usize| column_sums(sums.iter().map(|sums| &sums[of][..]), channels);
                [dx, total(0), total(1)].map(Some)
            };
            (y, backward)
        },
    )
}

/// Writes `x` minus its mean to `centered`. Returns 1 divided by the standard deviation.
#[inline(always)]
fn center(x: &[f32], centered: &mut [f32], epsilon: f32) -> f32 {
    let mean = sum(x) / x.len() as f32;
    for (centered, x) in centered.iter_mut().zip(x) {
        *centered = x - mean;
    }
    1.0 / (dot(centered, centered) / x.len() as f32 + epsilon).sqrt()
}

fn forward(x: &[f32], gamma: &[f32], beta: &[f32], epsilon: f32) -> Vec<f32> {
    let width = gamma.len();
    generate(
        x.len(),
        chunk_of_rows(width),
        #[inline(always)]
        |start, y| {
            for (y, x) in y.chunks_mut(width).zip(x[start..].chunks(width)) {
                let scale = center(x, y, epsilon);
                for ((y, gamma), beta) in y.iter_mut().zip(gamma).zip(beta) {
                    *y = (*y * scale).mul_add(*gamma, *beta);
                }
            }
        },
    )
}

/// Returns the gradient of `x`, and for each chunk of rows those of gamma and beta.
fn backward(x: &[f32], dy: &[f32], gamma: &[f32], epsilon: f32) -> (Vec<f32>, Vec<[Vec<f32>; 2]>) {
    let width = gamma.len();
    // With at least 8 rows, the sums of a chunk are smaller than the chunk.
    let chunk = chunk_of_rows(8 * width);
    generate_with(
        x.len(),
        chunk,
        #[inline(always)]
        |start, dx: &mut [f32]| {
            let x = &x[start..];
            let dy = &dy[start..];
            let [mut centered, mut dgamma, mut dbeta] = [(); 3].map(|()| vec![0.0; width]);
            for (dx, (x, dy)) in dx
                .chunks_mut(width)
                .zip(x.chunks(width).zip(dy.chunks(width)))
            {
                let scale = center(x, &mut centered, epsilon);
                for ((dgamma, centered), dy) in dgamma.iter_mut().zip(&centered).zip(dy) {
                    *dgamma = (centered * scale).mul_add(*dy, *dgamma);
                }
                for (((dx, dbeta), gamma), dy) in dx.iter_mut().zip(&mut dbeta).zip(gamma).zip(dy) {
                    *dbeta += dy;
                    *dx = dy * gamma;
                }
                let mean = sum(dx) / width as f32;
                let slope = dot(dx, &centered) * scale * scale / width as f32;
                for (dx, centered) in dx.iter_mut().zip(&centered) {
                    *dx = (*dx - mean - centered * slope) * scale;
                }
            }
            [dgamma, dbeta]
        },
    )
}
