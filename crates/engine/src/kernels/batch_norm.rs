//! Batch normalisation.

use burn::tensor::{Tensor, TensorData, module};

#[cfg(feature = "gpu")]
use super::gpu::{self, norm::Over};
use super::operation::{channels_first, channels_last, has_kernels, operation};
use super::vector::{chunk_of_rows, column_sums, generate, map_tasks};

/// Loops run over at least this many values, because there may be fewer channels than a vector has
/// lanes.
const RUN_MIN: usize = 256;

/// `burn::tensor::module::batch_norm_train`. Returns the output, and the mean and the biased
/// variance of each channel without autodiff.
pub(crate) fn batch_norm_train<const D: usize>(
    x: Tensor<D>,
    gamma: Tensor<1>,
    beta: Tensor<1>,
    epsilon: f64,
) -> (Tensor<D>, [Tensor<1>; 2]) {
    #[cfg(feature = "gpu")]
    if gpu::fits(&x) {
        let (y, statistics) =
            gpu::norm::normalize(channels_last(x), Over::Batch, [gamma, beta], epsilon);
        return (
            channels_first(y),
            statistics.map(|values| values.flatten(0, 1)),
        );
    }
    if !has_kernels(&x) {
        let result = module::batch_norm_train(x, gamma, beta, epsilon);
        let statistics = [result.mean, result.variance].map(Tensor::inner);
        return (result.output, statistics);
    }
    let (y, statistics) = normalize(channels_last(x), [gamma, beta], epsilon as f32);
    (channels_first(y), statistics)
}

/// `burn::tensor::module::batch_norm` with the same bits, for a tensor without autodiff.
///
/// - `parameters`: gamma, beta, and the running mean and variance.
pub(crate) fn batch_norm_inference<const D: usize>(
    x: Tensor<D>,
    parameters: [Tensor<1>; 4],
    epsilon: f64,
) -> Tensor<D> {
    let [gamma, beta, mean, variance] = parameters;
    if !has_kernels(&x) {
        return module::batch_norm(x, gamma, beta, mean, variance, epsilon);
    }

    let x = channels_last(x);
    let shape = x.dims();
    let channels = Channels(shape[D - 1]);
    let deviation = variance.add_scalar(epsilon).sqrt();
    let [gamma, beta, mean, deviation] = [gamma, beta, mean, deviation].map(Tensor::into_dispatch);
    let inputs = [x.into_dispatch(), gamma, beta, mean, deviation];
    channels_first(operation(inputs, shape, |[x, parameters @ ..]| {
        let y = channels.normalized(&x, &parameters.map(|values| channels.each(|c| values[c])));
        (y, |_: &[f32], _| Default::default())
    }))
}

/// The channels are the last dimension of `x`.
fn normalize<const D: usize>(
    x: Tensor<D>,
    parameters: [Tensor<1>; 2],
    epsilon: f32,
) -> (Tensor<D>, [Tensor<1>; 2]) {
    let shape = x.dims();
    let device = x.device().inner();
    let channels = Channels(shape[D - 1]);
    let count = (x.shape().num_elements() / channels.0) as f32;
    let mut statistics = [Vec::new(), Vec::new()];
    let [gamma, beta] = parameters.map(Tensor::into_dispatch);
    let y = operation(
        [x.into_dispatch(), gamma, beta],
        shape,
        |[x, gamma, beta]| {
            let zeros = channels.each(|_| 0.0);
            let [sums, _] = channels.sums([&x, &x], &zeros, |x, _| [x, 0.0]);
            let mean = channels.each(|c| sums[c] / count);
            let [squares, _] = channels.sums([&x, &x], &mean, |x, _| [x * x, 0.0]);
            let variance = channels.each(|c| squares[c] / count);
            let scale = channels.each(|c| 1.0 / (variance[c] + epsilon).sqrt());
            let factor = channels.each(|c| scale[c] * gamma[c]);
            let y = channels.affine(
                [&x, &x],
                &mean,
                [&factor, &zeros, &channels.each(|c| beta[c])],
            );
            statistics = [&mean, &variance].map(|values| values[..channels.0].to_vec());
            let backward = move |dy: &[f32], _| {
                let [dbeta, products] = channels.sums([&x, dy], &mean, |x, dy| [dy, x * dy]);
                let dgamma: Vec<f32> = products.iter().zip(&scale).map(|(a, b)| a * b).collect();
                let slope = channels.each(|c| -factor[c] * scale[c] * dgamma[c] / count);
                let shift = channels.each(|c| -factor[c] * dbeta[c] / count);
                let dx = channels.affine([&x, dy], &mean, [&slope, &factor, &shift]);
                [dx, dgamma, dbeta].map(Some)
            };
            (y, backward)
        },
    );

    let tensor = |values| Tensor::from_data(TensorData::new(values, [channels.0]), &device);
    (y, statistics.map(tensor))
}

/// The number of channels.
#[derive(Clone, Copy)]
pub(super) struct Channels(pub usize);

impl Channels {
    /// The length of a loop: a multiple of the channels.
    fn run(self) -> usize {
        RUN_MIN.next_multiple_of(self.0)
    }

    /// One value per channel, repeated to the length of a run.
    pub fn each(self, value: impl Fn(usize) -> f32) -> Vec<f32> {
        (0..self.run()).map(|at| value(at % self.0)).collect()
    }

    /// For each channel, the sums of the two values that `terms` computes from `x - mean` and
    /// `other`.
    #[inline(always)]
    pub fn sums(
        self,
        [x, other]: [&[f32]; 2],
        mean: &[f32],
        terms: impl Fn(f32, f32) -> [f32; 2] + Sync,
    ) -> [Vec<f32>; 2] {
        let run = self.run();
        let chunk = chunk_of_rows(8 * self.run());
        let parts = map_tasks(
            x.chunks(chunk).zip(other.chunks(chunk)),
            #[inline(always)]
            |_, (x, other)| {
                let mut first = vec![0.0; run];
                let mut second = vec![0.0; run];
                for (x, other) in x.chunks(run).zip(other.chunks(run)) {
                    let sums = first.iter_mut().zip(&mut second);
                    for (((x, mean), other), sums) in x.iter().zip(mean).zip(other).zip(sums) {
                        let [a, b] = terms(x - mean, *other);
                        *sums.0 += a;
                        *sums.1 += b;
                    }
                }
                [first, second]
            },
        );
        [0, 1].map(|of| column_sums(parts.iter().map(|part| &part[of][..]), self.0))
    }

    /// `(x - mean) / deviation * gamma + beta`, rounded after each operation.
    pub fn normalized(self, x: &[f32], [gamma, beta, mean, deviation]: &[Vec<f32>; 4]) -> Vec<f32> {
        let run = self.run();
        generate(
            x.len(),
            chunk_of_rows(run),
            #[inline(always)]
            |start, y: &mut [f32]| {
                for (y, x) in y.chunks_mut(run).zip(x[start..].chunks(run)) {
                    for (((y, x), mean), deviation) in y.iter_mut().zip(x).zip(mean).zip(deviation)
                    {
                        *y = (x - mean) / deviation;
                    }
                    for ((y, gamma), beta) in y.iter_mut().zip(gamma).zip(beta) {
                        *y = *y * gamma + beta;
                    }
                }
            },
        )
    }

    /// `a * (x - mean) + b * other + c`, with a mean and coefficients for each channel.
    fn affine(self, [x, other]: [&[f32]; 2], mean: &[f32], [a, b, c]: [&[f32]; 3]) -> Vec<f32> {
        let run = self.run();
        generate(
            x.len(),
            chunk_of_rows(run),
            #[inline(always)]
            |start, y| {
                for (start, y) in (start..).step_by(run).zip(y.chunks_mut(run)) {
                    let length = y.len();
                    let x = &x[start..][..length];
                    let other = &other[start..][..length];
                    let mean = &mean[..length];
                    let a = &a[..length];
                    let b = &b[..length];
                    let c = &c[..length];
                    for at in 0..length {
                        y[at] = (x[at] - mean[at]).mul_add(a[at], other[at].mul_add(b[at], c[at]));
                    }
                }
            },
        )
    }
}
