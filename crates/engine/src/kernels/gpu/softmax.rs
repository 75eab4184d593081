//! The softmax over the last dimension, and its logarithm. The input must be in f32.

use burn::tensor::Tensor;

use crate::device::ordered::{Reduction, sum_dim};
use crate::kernels::operation::gpu::{operation, plain};

pub(in crate::kernels) fn softmax<const D: usize>(x: Tensor<D>) -> Tensor<D> {
    operation([x.into_dispatch()], |[x]| {
        let powers = below_maximum(plain::<D>(x)).exp();
        let y = powers.clone() / sum_dim(powers, D - 1);
        let output = y.clone();
        let backward = move |dy: Tensor<D>, _| {
            let mean = sum_dim(dy.clone() * y.clone(), D - 1);
            [Some(((dy - mean) * y.clone()).into_dispatch())]
        };
        (output, backward)
    })
}

pub(in crate::kernels) fn log_softmax<const D: usize>(x: Tensor<D>) -> Tensor<D> {
    operation([x.into_dispatch()], |[x]| {
        let shifted = below_maximum(plain::<D>(x));
        let y = shifted.clone() - sum_dim(shifted.exp(), D - 1).log();
        let output = y.clone();
        let backward = move |dy: Tensor<D>, _| {
            let total = sum_dim(dy.clone(), D - 1);
            [Some((dy - y.clone().exp() * total).into_dispatch())]
        };
        (output, backward)
    })
}

fn below_maximum<const D: usize>(x: Tensor<D>) -> Tensor<D> {
    x.clone() - Reduction::Max.in_stages(x, D - 1)
}
