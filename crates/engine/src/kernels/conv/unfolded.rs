//! Convolutions on a GPU. Each of the three passes copies the windows of images to the rows of a
//! matrix (unfolding) and multiplies it. Matrix products add in f32 and can use tensor cores.
//! Without autotune, burn's own convolution does neither.
//!
//! Only the shapes decide how the work is divided, so the bits are repeatable. Images have the
//! channels last.

use std::ops::Range;

use burn::tensor::Tensor;

use super::{Axis, Conv};
use crate::kernels::gpu::dense::{self, column_sums, product};
use crate::kernels::operation::gpu::{operation, plain};

/// Maximum number of values that are unfolded at a time, unless one line of windows has more.
const PIECE_VALUES: usize = 1 << 24;
/// Maximum number of windows in one product, unless one line has more.
const PIECE_ROWS: usize = 1 << 18;

/// - `weight`: shape `[kernel height, kernel width, channels in, channels out]`. The dilation must
///   be 1.
pub(super) fn convolve(conv: Conv, x: Tensor<4>, weight: Tensor<4>, bias: Tensor<1>) -> Tensor<4> {
    let format = x.dtype();
    let inputs = [
        x.into_dispatch(),
        weight.cast(format).into_dispatch(),
        bias.cast(format).into_dispatch(),
    ];
    operation(inputs, |[x, weight, bias]| {
        let [x, weight] = [x, weight].map(plain::<4>);
        let windows = Windows {
            images: x,
            axes: conv.axes.map(Steps::forward),
        };
        let matrix = weight.clone().reshape([windows.width(), conv.outputs]);
        let bias = plain::<1>(bias);
        let y = windows.map(|piece| product(piece, matrix.clone(), Some(bias.clone())));
        let backward = move |dy: Tensor<4>, [needs_x, needs_weight, needs_bias]: [bool; 3]| {
            let rows = dy.clone().flatten::<2>(0, 2);
            let dweight = needs_weight.then(|| weight_gradient(&windows, &rows));
            let dbias = needs_bias.then(|| column_sums(rows, format));
            let dx = needs_x.then(|| input_gradient(conv, dy, weight.clone()));
            [
                dx.map(Tensor::into_dispatch),
                dweight.map(|sums| sums.cast(format).reshape(weight.dims()).into_dispatch()),
                dbias.map(Tensor::into_dispatch),
            ]
        };
        (y, backward)
    })
}

/// Shape `[values in a window, channels out]`, in f32.
///
/// - `dy`: one row for each window.
fn weight_gradient(windows: &Windows, dy: &Tensor<2>) -> Tensor<2> {
    let mut first = 0;
    let sums = windows.pieces().map(|piece| {
        let [rows, _] = piece.dims();
        let dy = dy.clone().narrow(0, first, rows);
        first += rows;
        dense::weight_gradient(piece, dy)
    });
    sums.reduce(Tensor::add).expect("there is a piece")
}

/// A convolution of the output's gradient with the mirrored kernel. With a stride, the pixels of
/// the padded input form cells of that size. The places in a cell meet different weights, so they
/// are treated like channels, and a window yields a whole cell.
fn input_gradient(conv: Conv, dy: Tensor<4>, weight: Tensor<4>) -> Tensor<4> {
    let Conv {
        images,
        inputs,
        outputs,
        axes,
    } = conv;

    let windows = Windows {
        images: dy,
        axes: axes.map(Steps::backward),
    };
    let [down, across] = windows.axes;

    // If the kernel is smaller than the stride, the other places of a cell meet no weight.
    let [high, wide] = axes.map(|axis| axis.stride.min(axis.kernel));
    let whole_cells = [down.kernel * high, across.kernel * wide, inputs, outputs];
    let mut weight = frame(weight, [0; 4], whole_cells).reshape([
        down.kernel,
        high,
        across.kernel,
        wide,
        inputs,
        outputs,
    ]);
    if down.kernel * across.kernel > 1 {
        weight = weight.flip([0, 2]);
    }

    let matrix = weight
        .permute([0, 2, 5, 1, 3, 4])
        .reshape([windows.width(), high * wide * inputs]);
    let cells = windows.map(|piece| product(piece, matrix.clone(), None));
    let strides = axes.map(|axis| axis.stride);
    if strides == [1; 2] {
        return cells;
    }

    let cells = cells
        .reshape([images, down.count, across.count, high, wide, inputs])
        .swap_dims(2, 3);
    let shape = [
        images,
        down.count,
        strides[0],
        across.count,
        strides[1],
        inputs,
    ];
    let pixels = frame(cells, [0; 6], shape).reshape([
        images,
        down.count * strides[0],
        across.count * strides[1],
        inputs,
    ]);

    let [top, left] = axes.map(|axis| (axis.padding[0] % axis.stride) as isize);
    frame(
        pixels,
        [0, top, left, 0],
        [images, axes[0].size, axes[1].size, inputs],
    )
}

/// Where the windows are along one axis.
#[derive(Clone, Copy)]
struct Steps {
    /// The first pixel of the first window. Pixels outside the image are zero.
    start: isize,
    count: usize,
    kernel: usize,
    stride: usize,
}

impl Steps {
    fn forward(axis: Axis) -> Steps {
        Steps {
            start: -(axis.padding[0] as isize),
            count: axis.outputs(),
            kernel: axis.kernel,
            stride: axis.stride,
        }
    }

    /// One window of the output's gradient for each cell that has a pixel of the input.
    fn backward(axis: Axis) -> Steps {
        let first = axis.padding[0] / axis.stride;
        let last = (axis.padding[0] + axis.size - 1) / axis.stride;
        let kernel = axis.kernel.div_ceil(axis.stride);
        Steps {
            start: first as isize + 1 - kernel as isize,
            count: last + 1 - first,
            kernel,
            stride: 1,
        }
    }

    /// Only `count` of the windows, from number `first` on.
    fn part(self, first: usize, count: usize) -> Steps {
        Steps {
            start: self.start + (first * self.stride) as isize,
            count: count.min(self.count - first),
            ..self
        }
    }

    /// From the first pixel of the first window to the end of the last one.
    fn length(self) -> usize {
        (self.count - 1) * self.stride + self.kernel
    }
}

/// The matrix with one row for each window of each image. It is only made in pieces.
struct Windows {
    images: Tensor<4>,
    axes: [Steps; 2],
}

impl Windows {
    /// Number of values in a window.
    fn width(&self) -> usize {
        self.axes[0].kernel * self.axes[1].kernel * self.images.dims()[3]
    }

    /// Whether each pixel is a window, so that nothing has to be copied.
    fn are_pixels(&self) -> bool {
        self.axes
            .iter()
            .all(|axis| axis.kernel == 1 && axis.stride == 1)
    }

    /// The rows in their order. A piece has whole images or, if one is too large, some of its
    /// lines.
    fn pieces(&self) -> impl Iterator<Item = Tensor<2>> {
        let [images, ..] = self.images.dims();
        let [down, across] = self.axes;
        let copied = if self.are_pixels() { 1 } else { self.width() };
        let lines = ((PIECE_VALUES / copied).min(PIECE_ROWS) / across.count).max(1);
        let at_once = (lines / down.count).max(1);
        (0..images).step_by(at_once).flat_map(move |first| {
            let tops = (0..down.count).step_by(lines);
            tops.map(move |top| {
                self.unfold(first..images.min(first + at_once), down.part(top, lines))
            })
        })
    }

    fn unfold(&self, images: Range<usize>, down: Steps) -> Tensor<2> {
        let [.., channels] = self.images.dims();
        let [_, across] = self.axes;
        let start = [images.start as isize, down.start, across.start, 0];
        let shape = [images.len(), down.length(), across.length(), channels];
        let pixels = frame(self.images.clone(), start, shape);
        let shape = [images.len() * down.count * across.count, self.width()];
        if self.are_pixels() {
            return pixels.reshape(shape);
        }
        pixels
            .unfold::<5, _>(1, down.kernel, down.stride)
            .unfold::<6, _>(2, across.kernel, across.stride)
            .permute([0, 1, 2, 4, 5, 3])
            .reshape(shape)
    }

    /// Images with one pixel for each window. `work` computes their channels from a piece.
    fn map(&self, work: impl Fn(Tensor<2>) -> Tensor<2>) -> Tensor<4> {
        let mut results: Vec<_> = self.pieces().map(work).collect();
        let rows = if results.len() == 1 {
            results.remove(0)
        } else {
            Tensor::cat(results, 0)
        };
        let [images, ..] = self.images.dims();
        let [_, channels] = rows.dims();
        rows.reshape([images, self.axes[0].count, self.axes[1].count, channels])
    }
}

/// The part of `x` that begins at `start` and has this shape. It has zeros where it is outside of
/// `x`.
fn frame<const D: usize>(x: Tensor<D>, start: [isize; D], shape: [usize; D]) -> Tensor<D> {
    let sizes = x.dims();
    let device = x.device();
    let format = x.dtype();
    let zeros = || Tensor::zeros(shape, (&device, format));
    let inside: [Range<usize>; D] = std::array::from_fn(|d| {
        let clamped = |at: isize| at.clamp(0, sizes[d] as isize) as usize;
        clamped(start[d])..clamped(start[d] + shape[d] as isize)
    });
    if inside.iter().any(Range::is_empty) {
        return zeros();
    }
    let lengths = inside.each_ref().map(ExactSizeIterator::len);
    let part = if lengths == sizes { x } else { x.slice(inside) };
    if lengths == shape {
        return part;
    }
    let place: [Range<usize>; D] = std::array::from_fn(|d| {
        let before = start[d].min(0).unsigned_abs();
        before..before + lengths[d]
    });
    zeros().slice_assign(place, part)
}
