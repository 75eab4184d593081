//! Max pooling of images.

use burn::nn::PaddingConfig2d;
use burn::nn::pool::MaxPool2d;
use burn::tensor::Tensor;

use super::operation::{channels_first, channels_last, has_kernels, operation};
use super::vector::{CHUNK, LANES, generate, generate_with};

/// `layer.forward(x)`. burn computes it with `Same` padding, dilation or `ceil_mode`.
pub fn max_pool2d(layer: &MaxPool2d, x: Tensor<4>) -> Tensor<4> {
    let [images, channels, height, width] = x.dims();
    let padding = match layer.padding {
        PaddingConfig2d::Valid => [[0; 2]; 2],
        PaddingConfig2d::Explicit(top, left, bottom, right) => [[top, bottom], [left, right]],
        PaddingConfig2d::Same => return layer.forward(x),
    };

    let windows = [(0, height), (1, width)].map(|(axis, size)| {
        windows(
            size,
            layer.kernel_size[axis],
            layer.stride[axis],
            padding[axis],
        )
    });

    let is_plain = has_kernels(&x) && layer.dilation == [1; 2] && !layer.ceil_mode;
    let ([Some(rows), Some(columns)], true) = (windows, is_plain) else {
        return layer.forward(x);
    };

    let sides = [rows.len(), columns.len()];
    let mut pool = Pool {
        offsets: Vec::new(),
        window: layer.kernel_size.iter().product(),
        channels,
        image: height * width * channels,
    };

    for ys in &rows {
        for xs in &columns {
            for y in ys {
                pool.offsets
                    .extend(xs.iter().map(|x| (y * width + x) * channels));
            }
        }
    }

    let shape = [images, sides[0], sides[1], channels];
    let x = [channels_last(x).into_dispatch()];
    channels_first(operation(x, shape, |[x]| {
        let (y, winners) = pool.forward(&x);
        (y, move |dy: &[f32], _| [Some(pool.backward(dy, &winners))])
    }))
}

/// The coordinates of the pixels in each window along one axis. Padding never wins, so the nearest
/// pixel takes its place. `None` if there is no window, or one that only has padding.
fn windows(
    size: usize,
    kernel: usize,
    stride: usize,
    [before, after]: [usize; 2],
) -> Option<Vec<Vec<usize>>> {
    let last = (before + size + after).checked_sub(kernel)?;
    let pixel = |at: usize| at.saturating_sub(before).min(size.saturating_sub(1));
    let starts = (0..=last).step_by(stride);
    let windows = starts.map(|start| (start..start + kernel).map(pixel).collect());
    (before.max(after) < kernel).then(|| windows.collect())
}

struct Pool {
    /// The offset in an image of each pixel of each window.
    offsets: Vec<usize>,
    /// Number of pixels in a window.
    window: usize,
    channels: usize,
    /// Number of values in an image of the input.
    image: usize,
}

impl Pool {
    /// Number of values in an image of the output.
    fn pooled(&self) -> usize {
        self.offsets.len() / self.window * self.channels
    }

    /// Number of images that a thread processes at a time.
    fn chunk(&self) -> usize {
        CHUNK.div_ceil(self.image)
    }

    /// Returns the maxima, and for each chunk of images the index of each maximum in its window.
    fn forward(&self, x: &[f32]) -> (Vec<f32>, Vec<Vec<u32>>) {
        generate_with(
            x.len() / self.image * self.pooled(),
            self.chunk() * self.pooled(),
            #[inline(always)]
            |start, y: &mut [f32]| {
                let images = x.chunks(self.image).skip(start / self.pooled());
                let mut winners = vec![0; y.len()];
                let mut at = 0;
                for image in images.take(y.len() / self.pooled()) {
                    for window in self.offsets.chunks_exact(self.window) {
                        let mut channel = 0;
                        while channel < self.channels {
                            let x = &image[channel..];
                            let y = &mut y[at..];
                            let winners = &mut winners[at..];
                            let done = match self.channels - channel {
                                LANES.. => maxima::<LANES>(window, x, y, winners),
                                8.. => maxima::<8>(window, x, y, winners),
                                _ => maxima::<1>(window, x, y, winners),
                            };
                            channel += done;
                            at += done;
                        }
                    }
                }
                winners
            },
        )
    }

    fn backward(&self, dy: &[f32], winners: &[Vec<u32>]) -> Vec<f32> {
        let chunk = self.chunk() * self.image;
        generate(
            dy.len() / self.pooled() * self.image,
            chunk,
            #[inline(always)]
            |start, dx: &mut [f32]| {
                let dy = dy[start / self.image * self.pooled()..].chunks_exact(self.channels);
                let mut pixels = dy.zip(winners[start / chunk].chunks_exact(self.channels));
                for image in dx.chunks_mut(self.image) {
                    for (window, (dy, winners)) in
                        self.offsets.chunks_exact(self.window).zip(&mut pixels)
                    {
                        // Each pixel of the window gets an addition, because vectors cannot add to
                        // the winners alone.
                        for (index, offset) in (0..).zip(window) {
                            let dx = &mut image[*offset..][..self.channels];
                            for ((dx, dy), winner) in dx.iter_mut().zip(dy).zip(winners) {
                                *dx += if *winner == index { *dy } else { 0.0 };
                            }
                        }
                    }
                }
            },
        )
    }
}

/// Finds the maxima of `N` channels in a window, and returns `N`. Of equal values the first wins,
/// and NaN wins against all.
#[inline(always)]
fn maxima<const N: usize>(
    window: &[usize],
    x: &[f32],
    y: &mut [f32],
    winners: &mut [u32],
) -> usize {
    let mut best = [f32::NEG_INFINITY; N];
    let mut winner = [0; N];
    for (index, offset) in (0..).zip(window) {
        let x = &x[*offset..][..N];
        for lane in 0..N {
            let wins = (x[lane] > best[lane]) | x[lane].is_nan();
            best[lane] = if wins { x[lane] } else { best[lane] };
            winner[lane] = if wins { index } else { winner[lane] };
        }
    }
    y[..N].copy_from_slice(&best);
    winners[..N].copy_from_slice(&winner);
    N
}
