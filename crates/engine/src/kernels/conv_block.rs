//! A block of a `cnn` as one operation: a convolution that keeps the size of its images, batch
//! normalisation, and max pooling of 2 by 2 pixels.
//!
//! Separate layers would each pass over the output of the convolution, which for a batch is far
//! larger than the cache. Here each image is pooled as soon as it is convolved. The normalisation
//! can wait, because it keeps the order of a channel's values, or reverses it if gamma is negative.

mod images;
mod product;

use std::borrow::Cow;

use burn::nn::conv::Conv2d;
use burn::tensor::{DType, Tensor, TensorData};
use pulp::{Arch, Simd, WithSimd};

use self::images::{
    Backward, Coefficients, Forward, ForwardResult, Layers, Transposed, Windows, aligned,
};
use super::batch_norm::Channels;
use super::lines::Line;
use super::operation::{bias_or_zeros, channels_first, channels_last, has_kernels, operation};
use super::vector::{column_sums, generate_with};
use crate::numbers::threads;

/// A batch is divided into so many tasks. Changing this changes the last digits of results.
const TASKS: usize = 16;
/// Each image reads all weights, so more than these would not stay in the cache.
const WEIGHTS_MAX: usize = 1 << 19;
/// With so few terms, computing a convolution again takes less time than keeping its output.
const RECOMPUTED_TERMS_MAX: usize = 32;

/// The normalisation between the convolution and the pooling.
pub(crate) struct Normalization {
    pub gamma: Tensor<1>,
    pub beta: Tensor<1>,
    /// The mean and the standard deviation. `None` takes those of the batch.
    pub fixed: Option<[Vec<f32>; 2]>,
    /// Is added to the variance of the batch.
    pub epsilon: f32,
}

impl Normalization {
    /// One that changes nothing.
    pub fn none(layer: &Conv2d) -> Normalization {
        let weight = layer.weight.val();
        let [channels, ..] = weight.dims();
        let device = weight.device().inner();
        Normalization {
            gamma: Tensor::ones([channels], &device),
            beta: Tensor::zeros([channels], &device),
            fixed: Some([vec![0.0; channels], vec![1.0; channels]]),
            epsilon: 0.0,
        }
    }
}

/// Whether [`conv_block`] can compute with these images.
pub(crate) fn has_conv_block(layer: &Conv2d, x: &Tensor<4>) -> bool {
    let weight = layer.weight.val();
    has_kernels(x)
        && [x.dtype(), weight.dtype()] == [DType::F32; 2]
        && weight.shape().num_elements() <= WEIGHTS_MAX
}

/// Also returns the mean and the biased variance of the batch, unless they are fixed.
///
/// - `layer`: has a square kernel of an odd size. Its padding and its stride are not read.
/// - `x`: has at least 2 by 2 pixels.
pub(crate) fn conv_block(
    layer: &Conv2d,
    norm: Normalization,
    x: Tensor<4>,
) -> (Tensor<4>, Vec<Tensor<1>>) {
    let [images, inputs, height, width] = x.dims();
    let [outputs, _, kernel, _] = layer.weight.val().dims();
    let keeps_z = x.device().is_autodiff() && kernel * kernel * inputs > RECOMPUTED_TERMS_MAX;
    let device = x.device().inner();
    let tensors = [
        channels_last(x).into_dispatch(),
        layer.weight.val().permute([2, 3, 1, 0]).into_dispatch(),
        bias_or_zeros(layer.bias.as_ref(), outputs, device.clone()).into_dispatch(),
        norm.gamma.into_dispatch(),
        norm.beta.into_dispatch(),
    ];

    let padding = Padding::of(outputs);
    let shape = [images, height / 2, width / 2, outputs];
    let mut statistics = Vec::new();
    let y = operation(tensors, shape, |[x, weights, bias, gamma, beta]| {
        let block = Block {
            layers: Layers {
                sides: [height, width],
                inputs,
                windows: Windows::new([height, width], kernel, inputs),
                weights: lines_of(&padding.add(&weights)),
                bias: padding.add(&bias).into_owned(),
            },
            kernel,
            padding,
            images,
            gamma: padding.add(&gamma).into_owned(),
        };
        let (pooled, parts) = block.convolve_and_pool(&x, keeps_z);

        let is_fixed = norm.fixed.is_some();
        let [mean, deviation] = if let Some(fixed) = norm.fixed {
            let [mean, mut deviation] = fixed.map(|values| padding.add(&values).into_owned());
            deviation[outputs..].fill(1.0);
            [mean, deviation]
        } else {
            let [mean, variance] = block.statistics(&parts);
            statistics = vec![mean[..outputs].to_vec(), variance[..outputs].to_vec()];
            let deviation = |variance: f32| (variance + norm.epsilon).sqrt();
            [mean, variance.into_iter().map(deviation).collect()]
        };

        let channels = Channels(padding.padded);
        let parameters = [&block.gamma[..], &padding.add(&beta), &mean, &deviation];
        let y = channels.normalized(&pooled, &parameters.map(|of| channels.each(|c| of[c])));
        let saved = Saved {
            pooled,
            parts,
            mean,
            deviation,
            is_fixed,
        };
        let backward = move |dy: &[f32], [needs_x, ..]: [bool; 5]| {
            block.gradients(&x, &saved, &padding.add(dy), needs_x)
        };
        (padding.remove(y), backward)
    });

    let tensor = |values| Tensor::from_data(TensorData::new(values, [outputs]), &device);
    let statistics = statistics.into_iter().map(tensor).collect();
    (channels_first(y), statistics)
}

/// All values for channels are padded.
struct Block {
    layers: Layers,
    kernel: usize,
    padding: Padding,
    images: usize,
    gamma: Vec<f32>,
}

/// What the backward pass needs.
struct Saved {
    /// Before the normalisation.
    pooled: Vec<f32>,
    /// One for each task.
    parts: Vec<ForwardResult>,
    mean: Vec<f32>,
    deviation: Vec<f32>,
    is_fixed: bool,
}

impl Block {
    fn images_per_task(&self) -> usize {
        self.images.div_ceil(TASKS)
    }

    fn convolve_and_pool(&self, x: &[f32], keeps_z: bool) -> (Vec<f32>, Vec<ForwardResult>) {
        let layers = &self.layers;
        let signs: Vec<f32> = self.gamma.iter().map(|g| 1f32.copysign(*g)).collect();
        let of_pooled = layers.pooled_length();
        let of_image = layers.pixels() * layers.inputs;
        generate_with(
            self.images * of_pooled,
            self.images_per_task() * of_pooled,
            |start, pooled: &mut [f32]| {
                let images = &x[start / of_pooled * of_image..];
                Arch::new().dispatch(Forward {
                    layers,
                    images: &images[..pooled.len() / of_pooled * of_image],
                    signs: &signs,
                    keeps_z,
                    pooled,
                })
            },
        )
    }

    /// The mean and the biased variance of each channel.
    fn statistics(&self, parts: &[ForwardResult]) -> [Vec<f32>; 2] {
        let count = (self.images * self.layers.pixels()) as f64;
        let of_channel = |channel: usize| {
            let sum = |of: usize| parts.iter().map(|part| part.sums[channel][of]).sum::<f64>();
            let mean = sum(0) / count;
            // Unlike `max`, this keeps NaN.
            let variance = (sum(1) / count - mean * mean).abs();
            (mean as f32, variance as f32)
        };
        let both: (Vec<f32>, Vec<f32>) = (0..self.gamma.len()).map(of_channel).unzip();
        both.into()
    }

    /// Those of the images, the weights, the bias, gamma and beta.
    fn gradients(
        &self,
        x: &[f32],
        saved: &Saved,
        dy: &[f32],
        needs_x: bool,
    ) -> [Option<Vec<f32>>; 5] {
        let channels = Channels(self.gamma.len());
        let each = |value: &dyn Fn(usize) -> f32| (0..channels.0).map(value).collect::<Vec<_>>();
        let mean = channels.each(|c| saved.mean[c]);
        let [dbeta, products] = channels.sums([&saved.pooled, dy], &mean, |z, dy| [dy, z * dy]);
        let dgamma = each(&|c| products[c] / saved.deviation[c]);
        let factor = each(&|c| self.gamma[c] / saved.deviation[c]);

        // Through the statistics of the batch, each value changes all outputs, and the bias none.
        let (share, dbias) = if saved.is_fixed {
            (0.0, each(&|c| factor[c] * dbeta[c]))
        } else {
            let count = self.images * self.layers.pixels();
            (1.0 / count as f32, each(&|_| 0.0))
        };
        let coefficients = Coefficients {
            mean: saved.mean.clone(),
            slope: each(&|c| -factor[c] * dgamma[c] / saved.deviation[c] * share),
            shift: each(&|c| -factor[c] * dbeta[c] * share),
            factor,
        };

        let (dx, dweights) = self.convolution_gradients(x, saved, dy, &coefficients, needs_x);
        let [dweights, dbias, dgamma, dbeta] =
            [dweights, dbias, dgamma, dbeta].map(|values| Some(self.padding.remove(values)));
        [dx, dweights, dbias, dgamma, dbeta]
    }

    fn convolution_gradients(
        &self,
        x: &[f32],
        saved: &Saved,
        dy: &[f32],
        coefficients: &Coefficients,
        needs_x: bool,
    ) -> (Option<Vec<f32>>, Vec<f32>) {
        let layers = &self.layers;
        let padding = Padding::of(layers.inputs);
        let transposed = needs_x.then(|| self.transposed(padding.padded));
        let of_dx = layers.pixels() * padding.padded;
        let mut dx = needs_x.then(|| vec![0.0; self.images * of_dx]);

        let count = self.images_per_task();
        let mut dx_parts = dx.iter_mut().flat_map(|dx| dx.chunks_mut(count * of_dx));
        let images = x.chunks(count * layers.pixels() * layers.inputs);
        let task = |(index, images): (usize, _)| Backward {
            layers,
            images,
            z: &saved.parts[index].z,
            pooled: &saved.pooled[index * count * layers.pooled_length()..],
            dy: &dy[index * count * layers.pooled_length()..],
            coefficients,
            dx: transposed.as_ref().zip(dx_parts.next()),
        };
        let tasks: Vec<Backward<'_>> = images.enumerate().map(task).collect();
        let parts = threads::map(tasks.into_iter(), &|task| Arch::new().dispatch(task));

        let length = layers.weight_count();
        let parts = parts
            .iter()
            .map(|part| &bytemuck::cast_slice(part)[..length]);
        (dx.map(|dx| padding.remove(dx)), column_sums(parts, length))
    }

    /// Its kernel is turned by half a circle, and its inputs and outputs change places.
    fn transposed(&self, channels: usize) -> Transposed {
        let outputs = self.gamma.len();
        let of_pixel = self.layers.inputs * outputs;
        let weights: &[f32] = bytemuck::cast_slice(&self.layers.weights);
        let pixels = weights[..self.layers.weight_count()].chunks(of_pixel).rev();

        let mut lines = aligned(pixels.len() * outputs * channels);
        let turned: &mut [f32] = bytemuck::cast_slice_mut(&mut lines);
        for (turned, pixel) in turned.chunks_mut(outputs * channels).zip(pixels) {
            for (input, weights) in pixel.chunks(outputs).enumerate() {
                for (turned, weight) in turned.chunks_mut(channels).zip(weights) {
                    turned[input] = *weight;
                }
            }
        }
        Transposed {
            windows: Windows::new(self.layers.sides, self.kernel, outputs),
            weights: lines,
            channels,
        }
    }
}

/// Fills up rows of channels with zeros, to a whole number of this processor's vectors.
#[derive(Clone, Copy)]
struct Padding {
    channels: usize,
    padded: usize,
}

impl Padding {
    fn of(channels: usize) -> Padding {
        struct Lanes;
        impl WithSimd for Lanes {
            type Output = usize;

            fn with_simd<S: Simd>(self, _: S) -> usize {
                S::F32_LANES
            }
        }
        let padded = channels.next_multiple_of(Arch::new().dispatch(Lanes));
        Padding { channels, padded }
    }

    fn add(self, values: &[f32]) -> Cow<'_, [f32]> {
        if self.padded == self.channels {
            return Cow::Borrowed(values);
        }
        Cow::Owned(resize_rows(values, self.channels, self.padded))
    }

    fn remove(self, values: Vec<f32>) -> Vec<f32> {
        if self.padded == self.channels {
            return values;
        }
        resize_rows(&values, self.padded, self.channels)
    }
}

fn resize_rows(values: &[f32], from: usize, to: usize) -> Vec<f32> {
    let kept = from.min(to);
    let mut resized = vec![0.0; values.len() / from * to];
    for (resized, row) in resized.chunks_mut(to).zip(values.chunks(from)) {
        resized[..kept].copy_from_slice(&row[..kept]);
    }
    resized
}

fn lines_of(values: &[f32]) -> Vec<Line> {
    let mut lines = aligned(values.len());
    bytemuck::cast_slice_mut(&mut lines)[..values.len()].copy_from_slice(values);
    lines
}
