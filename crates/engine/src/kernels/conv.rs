//! Convolutions of images. Each of the three passes is a matrix product whose left side is read
//! from the padded images in place: a row is a position of the window, and a column is a pixel and
//! channel inside the window.

#[cfg(feature = "gpu")]
mod unfolded;

use burn::backend::{DispatchTensor, TensorMetadata};
use burn::nn::PaddingConfig2d;
use burn::nn::conv::Conv2d;
use burn::tensor::ops::ConvOptions;
use burn::tensor::{DType, FloatDType, Tensor, bf16, module};
use bytemuck::Pod;

use super::matmul::{Matrix, Number, deep_product, offsets, product, sum_rows};
use super::operation::{
    Values, bias_or_zeros, channels_first, channels_last, flat, has_kernels, on_tensors,
};
use super::panels::DenseMatrix;
use super::vector::{chunk_of_rows, generate, map_tasks};
use crate::device::half::{in_f32, layer_in_f32};
use crate::device::is_cpu;

/// `layer.forward(x)`. burn computes it with groups, with `Same` padding unless the stride and
/// dilation are 1, and on a GPU with a dilation.
pub fn conv2d(layer: &Conv2d, x: Tensor<4>) -> Tensor<4> {
    let Some(conv) = Conv::of(layer, x.dims()).filter(|conv| conv.has_kernels(&x)) else {
        return layer_in_f32(layer, x, Conv2d::forward);
    };
    let bias = bias_or_zeros(layer.bias.as_ref(), conv.outputs, x.device());
    convolve(conv, x, layer.weight.val().permute([2, 3, 1, 0]), bias)
}

/// A convolution with a square kernel of an odd size, and with the padding that keeps the size of
/// the images if the stride is 1.
///
/// - `weight`: shape `[kernel height, kernel width, channels in, channels out]`. The kernel reads
///   it in this order, so it needs no copy.
pub(crate) fn padded_conv2d(
    x: Tensor<4>,
    weight: Tensor<4>,
    bias: Tensor<1>,
    stride: usize,
) -> Tensor<4> {
    let [images, _, height, width] = x.dims();
    let [kernel, _, inputs, outputs] = weight.dims();
    let axes = [height, width].map(|size| Axis {
        size,
        padding: [kernel / 2; 2],
        kernel,
        stride,
        dilation: 1,
    });
    let conv = Conv {
        images,
        inputs,
        outputs,
        axes,
    };
    if conv.has_kernels(&x) {
        return convolve(conv, x, weight, bias);
    }
    let options = ConvOptions::new([stride; 2], [kernel / 2; 2], [1; 2], 1);
    let weight = weight.permute([3, 2, 0, 1]).cast(FloatDType::F32);
    let bias = Some(bias.cast(FloatDType::F32));
    in_f32(x, |x| module::conv2d(x, weight, bias, options))
}

/// - `weight`: as in [`padded_conv2d`].
fn convolve(conv: Conv, x: Tensor<4>, weight: Tensor<4>, bias: Tensor<1>) -> Tensor<4> {
    #[cfg(feature = "gpu")]
    if !is_cpu(&x.device()) {
        return channels_first(unfolded::convolve(conv, channels_last(x), weight, bias));
    }
    let tensors = [
        channels_last(x).into_dispatch(),
        weight.into_dispatch(),
        bias.into_dispatch(),
    ];
    channels_first(
        match [&tensors[0], &tensors[1]].map(TensorMetadata::dtype) {
            [DType::BF16, DType::BF16] => on_cpu::<bf16>(conv, tensors),
            _ => on_cpu::<f32>(conv, tensors),
        },
    )
}

/// - `tensors`: the images, the weights and the bias. The images and the result have the channels
///   last.
fn on_cpu<T: Number>(conv: Conv, tensors: [DispatchTensor; 3]) -> Tensor<4> {
    let [height, width] = conv.axes.map(|axis| axis.outputs());
    let shape = [conv.images, height, width, conv.outputs];
    let format = tensors[0].dtype();
    on_tensors(tensors, shape, format, |[x, weight, bias]| {
        let [x, weight] = [x, weight].map(Values::<T>::of);
        let bias = Values::<f32>::of(bias);
        let x = Padded::new(&x, conv.inputs, conv.axes.map(|a| (a.size, a.padding)));
        let rows = x.positions(conv.axes.map(|a| offsets(a.outputs(), a.stride)));
        let columns = x.window(conv.axes.map(|a| offsets(a.kernel, a.dilation)));
        let weights = DenseMatrix::of(&weight, conv.outputs);
        let y = product(x.matrix(&rows, &columns), weights, Some(&bias));
        let backward = move |dy, [needs_x, needs_weight, needs_bias]: [bool; 3]| {
            let dy = Values::<T>::of(dy);
            let windows = x.matrix(&rows, &columns).transposed();
            let dweight = needs_weight
                .then(|| flat(deep_product(windows, DenseMatrix::of(&dy, conv.outputs))));
            let dbias = needs_bias.then(|| flat(sum_rows(&dy, conv.outputs)));
            let dx = needs_x.then(|| flat(conv.input_gradient(&dy, &weight)));
            [dx, dweight, dbias]
        };
        (flat(y), backward)
    })
}

#[derive(Clone, Copy)]
struct Conv {
    images: usize,
    /// Channels in.
    inputs: usize,
    /// Channels out.
    outputs: usize,
    /// Height and width.
    axes: [Axis; 2],
}

#[derive(Clone, Copy)]
struct Axis {
    /// Of the input.
    size: usize,
    /// Before and after.
    padding: [usize; 2],
    kernel: usize,
    stride: usize,
    dilation: usize,
}

impl Axis {
    /// Distance between the first and the last pixel of a window.
    fn reach(&self) -> usize {
        (self.kernel - 1) * self.dilation
    }

    fn padded(&self) -> usize {
        self.padding[0] + self.size + self.padding[1]
    }

    /// Size of the output.
    fn outputs(&self) -> usize {
        (self.padded() - 1 - self.reach()) / self.stride + 1
    }

    /// The padding of the output's gradient that contains every window that could cover an input
    /// pixel.
    fn gradient_padding(&self) -> [usize; 2] {
        let before = self.reach().saturating_sub(self.padding[0]) / self.stride;
        let last = (self.padding[0] + self.size - 1) / self.stride;
        [before, (last + 1).saturating_sub(self.outputs())]
    }

    /// The weights that were multiplied with the input pixel `first`: their index, and the
    /// coordinate of the product in the padded gradient. For the pixel one stride further, the
    /// weights are the same and the coordinates are one higher.
    fn weights_for(&self, first: usize) -> (Vec<usize>, Vec<usize>) {
        let pixel = first + self.padding[0] + self.gradient_padding()[0] * self.stride;
        let weights = (0..self.kernel).filter_map(|index| {
            let start = pixel.checked_sub(index * self.dilation)?;
            (start % self.stride == 0).then_some((index, start / self.stride))
        });
        weights.unzip()
    }
}

impl Conv {
    /// `None` if there is no kernel for the layer, or the images do not fit it.
    fn of(layer: &Conv2d, [images, channels, height, width]: [usize; 4]) -> Option<Conv> {
        let [outputs, inputs, kernel_height, kernel_width] = layer.weight.val().dims();
        let kernel = [kernel_height, kernel_width];
        let padding = match layer.padding {
            PaddingConfig2d::Valid => [[0; 2]; 2],
            PaddingConfig2d::Explicit(top, left, bottom, right) => [[top, bottom], [left, right]],
            PaddingConfig2d::Same if layer.stride == [1; 2] && layer.dilation == [1; 2] => {
                kernel.map(|side| [(side - 1) / 2, side / 2])
            }
            PaddingConfig2d::Same => return None,
        };
        let axes = [0, 1].map(|axis| Axis {
            size: [height, width][axis],
            padding: padding[axis],
            kernel: kernel[axis],
            stride: layer.stride[axis],
            dilation: layer.dilation[axis],
        });
        let fits = channels == inputs && axes.iter().all(|axis| axis.reach() < axis.padded());
        (fits && layer.groups == 1).then_some(Conv {
            images,
            inputs,
            outputs,
            axes,
        })
    }

    /// Whether [`convolve`] can compute with these images.
    fn has_kernels(&self, x: &Tensor<4>) -> bool {
        if is_cpu(&x.device()) {
            return has_kernels(x);
        }
        !x.dims().contains(&0) && self.axes.iter().all(|axis| axis.dilation == 1)
    }

    /// A convolution of the output's gradient. Pixels that are a stride apart meet the same
    /// weights, so there is one product for each such grid of pixels.
    fn input_gradient<T: Number>(&self, dy: &[T], weight: &[T]) -> Vec<T> {
        let [down, across] = self.axes;
        let sides = self.axes.map(|a| (a.outputs(), a.gradient_padding()));
        let dy = Padded::new(dy, self.outputs, sides);
        let image = down.size * across.size * self.inputs;
        let length = self.images * image;
        let mut dx = Vec::new();
        for top in 0..down.stride.min(down.size) {
            for left in 0..across.stride.min(across.size) {
                let (weight_rows, ys) = down.weights_for(top);
                let (weight_columns, xs) = across.weights_for(left);
                if ys.is_empty() || xs.is_empty() {
                    continue;
                }
                let weights = self.select(weight, &weight_rows, &weight_columns);
                let weights = DenseMatrix::of_transposed(&weights, weights.len() / self.inputs);
                let pixels = [(down, top), (across, left)]
                    .map(|(axis, first)| (first..axis.size).step_by(axis.stride));
                let rows = dy.positions(pixels.clone().map(|pixels| offsets(pixels.len(), 1)));
                let grid = product(dy.matrix(&rows, &dy.window([ys, xs])), weights, None);
                if down.stride == 1 && across.stride == 1 {
                    return grid;
                }

                if dx.is_empty() {
                    dx = generate(length, chunk_of_rows(image), |_, _: &mut [T]| {});
                }
                let pixels = pixels.map(Iterator::collect);
                let places = positions(1, [down.size, across.size], self.inputs, pixels);
                let images = dx
                    .chunks_mut(image)
                    .zip(grid.chunks(places.len() * self.inputs));
                map_tasks(images, |_, (dx, grid)| {
                    for (place, pixel) in places.iter().zip(grid.chunks(self.inputs)) {
                        dx[*place..][..self.inputs].copy_from_slice(pixel);
                    }
                });
            }
        }
        dx.resize(length, T::zeroed());
        dx
    }

    /// The weights in some rows and columns of the kernel, as a matrix with one row for each
    /// channel in.
    fn select<T: Number>(&self, weight: &[T], rows: &[usize], columns: &[usize]) -> Vec<T> {
        let depth = rows.len() * columns.len() * self.outputs;
        let pixels = positions(
            1,
            self.axes.map(|a| a.kernel),
            self.inputs,
            [rows.to_vec(), columns.to_vec()],
        );
        generate(
            self.inputs * depth,
            chunk_of_rows(depth),
            |start, selected: &mut [T]| {
                for (input, row) in (start / depth..).zip(selected.chunks_mut(depth)) {
                    for (part, pixel) in row.chunks_mut(self.outputs).zip(&pixels) {
                        part.copy_from_slice(
                            &weight[(pixel + input) * self.outputs..][..self.outputs],
                        );
                    }
                }
            },
        )
    }
}

/// The offsets of the pixels at the coordinates `ys` and `xs` in each image.
fn positions(
    images: usize,
    [height, width]: [usize; 2],
    channels: usize,
    [ys, xs]: [Vec<usize>; 2],
) -> Vec<usize> {
    let mut offsets = Vec::with_capacity(images * ys.len() * xs.len());
    for image in 0..images {
        for y in &ys {
            let line = (image * height + y) * width;
            offsets.extend(xs.iter().map(|x| (line + x) * channels));
        }
    }
    offsets
}

/// Images with the channels last, and zeros around each.
struct Padded<T> {
    values: Vec<T>,
    images: usize,
    /// Height and width, with the padding.
    sides: [usize; 2],
    channels: usize,
}

impl<T: Pod + Send + Sync> Padded<T> {
    /// - `axes`: the size of the images, and the padding before and after.
    fn new(values: &[T], channels: usize, axes: [(usize, [usize; 2]); 2]) -> Padded<T> {
        let [(height, [top, _]), (width, [left, _])] = axes;
        let sides = axes.map(|(size, [before, after])| before + size + after);
        let images = values.len() / (height * width * channels);
        let line = width * channels;
        let padded_line = sides[1] * channels;
        let image = sides[0] * padded_line;
        let values = generate(
            images * image,
            chunk_of_rows(image),
            |start, padded: &mut [T]| {
                let sources = values.chunks(height * line).skip(start / image);
                for (padded, source) in padded.chunks_mut(image).zip(sources) {
                    let lines = padded.chunks_mut(padded_line).skip(top);
                    for (padded, source) in lines.zip(source.chunks(line)) {
                        padded[left * channels..][..line].copy_from_slice(source);
                    }
                }
            },
        );
        Padded {
            values,
            images,
            sides,
            channels,
        }
    }

    /// The offsets of windows that start at these coordinates.
    fn positions(&self, coordinates: [Vec<usize>; 2]) -> Vec<usize> {
        positions(self.images, self.sides, self.channels, coordinates)
    }

    /// The offsets of all channels of the pixels at these coordinates inside a window.
    fn window(&self, coordinates: [Vec<usize>; 2]) -> Vec<usize> {
        let pixels = positions(1, self.sides, self.channels, coordinates).into_iter();
        pixels.flat_map(|at| at..at + self.channels).collect()
    }

    fn matrix<'a>(&'a self, rows: &'a [usize], columns: &'a [usize]) -> Matrix<'a, T> {
        Matrix {
            values: &self.values,
            rows,
            columns,
        }
    }
}
