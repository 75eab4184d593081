//! Normalisation by the mean and the variance of a row or of a channel, in f32. The channels are
//! the last dimension.

use burn::tensor::{FloatDType, Tensor};

use super::as_rows;
use crate::device::ordered::sum_dim;
use crate::kernels::operation::gpu::{operation, plain};

/// Which values have a mean and a variance in common.
#[derive(Clone, Copy)]
pub(in crate::kernels) enum Over {
    /// Each run of this many values.
    Runs(usize),
    /// Each channel.
    Batch,
}

/// Returns the output, and the means and the biased variances without autodiff. `parameters` are
/// gamma and beta.
pub(in crate::kernels) fn normalize<const D: usize>(
    x: Tensor<D>,
    over: Over,
    parameters: [Tensor<1>; 2],
    epsilon: f64,
) -> (Tensor<D>, [Tensor<2>; 2]) {
    let shape = x.dims();
    let format = x.dtype();
    let channels = shape[D - 1];
    let count = x.shape().num_elements();
    let by_channel = [count / channels, channels];
    let (by_group, dim) = match over {
        Over::Runs(width) => ([count / width, width], 1),
        Over::Batch => (by_channel, 0),
    };
    let size = by_group[dim] as f32;
    let mean_of = move |values: Tensor<2>| sum_dim(values, dim).div_scalar(size);
    let [gamma, beta] = parameters.map(|values| values.cast(FloatDType::F32).into_dispatch());

    let mut statistics = None;
    let y = operation([x.into_dispatch(), gamma, beta], |[x, gamma, beta]| {
        let [gamma, beta] = [gamma, beta].map(|values| plain::<1>(values).unsqueeze::<2>());
        let x = plain::<D>(x).reshape(by_group);
        let mean = mean_of(x.clone());
        let centered = x.clone().cast(FloatDType::F32) - mean.clone();
        let variance = mean_of(centered.clone().square());
        let scale = move |variance: &Tensor<2>| variance.clone().add_scalar(epsilon).sqrt().recip();
        let y = (centered * scale(&variance)).reshape(by_channel) * gamma.clone() + beta;
        let y = y.cast(format).reshape(shape);
        statistics = Some([mean.clone(), variance.clone()]);
        let backward = move |dy: Tensor<D>, _| {
            let dy = as_rows(dy);
            let dbeta = sum_dim(dy.clone(), 0);
            let dy = dy.cast(FloatDType::F32);
            let normed = (x.clone().cast(FloatDType::F32) - mean.clone()) * scale(&variance);
            let dgamma = sum_dim(dy.clone() * normed.clone().reshape(by_channel), 0);
            let dnormed = (dy * gamma.clone()).reshape(by_group);
            let [shift, slope] = match over {
                Over::Runs(_) => [
                    mean_of(dnormed.clone()),
                    mean_of(dnormed.clone() * normed.clone()),
                ],
                Over::Batch => {
                    [&dbeta, &dgamma].map(|sums| (sums.clone() * gamma.clone()).div_scalar(size))
                }
            };
            let dx = (dnormed - shift - normed * slope) * scale(&variance);
            let dx = dx.cast(format).reshape(shape).into_dispatch();
            let [dgamma, dbeta] =
                [dgamma, dbeta].map(|sums| sums.reshape([channels]).into_dispatch());
            [dx, dgamma, dbeta].map(Some)
        };
        (y, backward)
    });
    (y, statistics.expect("the forward pass has run"))
}
