//! GELU in f32. burn computes the exact function, but the gradient of an approximation.

use std::f32::consts::FRAC_1_SQRT_2;

use burn::tensor::{FloatDType, Tensor};

use crate::kernels::operation::gpu::{operation, plain};

/// Of the standard normal distribution.
const DENSITY_AT_ZERO: f32 = 0.398_942_3;

pub(in crate::kernels) fn gelu<const D: usize>(x: Tensor<D>) -> Tensor<D> {
    let format = x.dtype();
    operation([x.into_dispatch()], |[x]| {
        let x = plain::<D>(x);
        let wide = x.clone().cast(FloatDType::F32);
        let y = (probability(wide.clone()) * wide).cast(format);
        let backward = move |dy: Tensor<D>, _| {
            let x = x.clone().cast(FloatDType::F32);
            let density = x
                .clone()
                .square()
                .mul_scalar(-0.5)
                .exp()
                .mul_scalar(DENSITY_AT_ZERO);
            let slope = probability(x.clone()) + x * density;
            let dx = dy.cast(FloatDType::F32) * slope;
            [Some(dx.cast(format).into_dispatch())]
        };
        (y, backward)
    })
}

/// The distribution function of the standard normal distribution.
fn probability<const D: usize>(x: Tensor<D>) -> Tensor<D> {
    let erf = x.mul_scalar(FRAC_1_SQRT_2).erf();
    erf.add_scalar(1.0).mul_scalar(0.5)
}
