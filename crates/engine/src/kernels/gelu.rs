//! The activation function GELU.

use burn::tensor::{Tensor, activation};

#[cfg(feature = "gpu")]
use super::gpu;
use super::operation::{has_kernels, operation};
use super::vector::{CHUNK, exp, generate};
use crate::device::half::in_f32;

/// `burn::tensor::activation::gelu(x)`.
pub fn gelu<const D: usize>(x: Tensor<D>) -> Tensor<D> {
    #[cfg(feature = "gpu")]
    if gpu::fits(&x) {
        return gpu::gelu::gelu(x);
    }

    if !has_kernels(&x) {
        return in_f32(x, activation::gelu);
    }

    let shape = x.dims();
    operation([x.into_dispatch()], shape, |[x]| {
        let y = generate(
            x.len(),
            CHUNK,
            #[inline(always)]
            |start, y| {
                for (y, x) in y.iter_mut().zip(&x[start..]) {
                    *y = x * normal(*x).0;
                }
            },
        );
        let backward = move |dy: &[f32], _| {
            let dx = generate(
                x.len(),
                CHUNK,
                #[inline(always)]
                |start, dx| {
                    for ((dx, x), dy) in dx.iter_mut().zip(&x[start..]).zip(&dy[start..]) {
                        let (probability, density) = normal(*x);
                        *dx = dy * x.mul_add(density, probability);
                    }
                },
            );
            [Some(dx)]
        };
        (y, backward)
    })
}

/// The distribution function and the density of the standard normal distribution.
///
/// Source: Abramowitz and Stegun, "Handbook of Mathematical Functions", formula 26.2.17, whose
/// error is below 7.5e-8.
#[inline(always)]
fn normal(x: f32) -> (f32, f32) {
    let density = exp(-0.5 * x * x) * 0.398_942_3;
    let t = 1.0 / x.abs().mul_add(0.231_641_9, 1.0);
    let mut series = 1.330_274_5_f32;
    for coefficient in [-1.821_255_9, 1.781_477_9, -0.356_563_78, 0.319_381_53] {
        series = series.mul_add(t, coefficient);
    }
    let tail = density * series * t;
    (if x < 0.0 { tail } else { 1.0 - tail }, density)
}
