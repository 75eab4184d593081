//! Max pooling of images.

use burn::nn::PaddingConfig2d;
use burn::nn::pool::MaxPool2d;
use burn::tensor::Tensor;

use super::operation::{channels_first, channels_last, has_kernels, operation};
use super::vector::{CHUNK, generate, map_tasks};

/// Number of channels that are compared together.
const GROUP: usize = 8;

/// `layer.forward(x)`. burn computes it with padding, dilation or `ceil_mode`.
pub fn max_pool2d(layer: &MaxPool2d, x: Tensor<4>) -> Tensor<4> {
    let [images, channels, height, width] = x.dims();
    let ([kernel_height, kernel_width], [down, across]) = (layer.kernel_size, layer.stride);
    let is_plain = layer.padding == PaddingConfig2d::Valid && layer.dilation == [1; 2];
    let fits = kernel_height <= height && kernel_width <= width;
    if !has_kernels(&x) || !is_plain || layer.ceil_mode || !fits {
        return layer.forward(x);
    }
    let sides = [
        (height - kernel_height) / down + 1,
        (width - kernel_width) / across + 1,
    ];
    let grid = |[rows, columns]: [usize; 2], [down, across]: [usize; 2]| {
        let offset = |at: usize| (at / columns * down * width + at % columns * across) * channels;
        (0..rows * columns).map(offset).collect()
    };
    let pool = Pool {
        starts: grid(sides, layer.stride),
        window: grid(layer.kernel_size, [1, 1]),
        channels,
        image: height * width * channels,
    };
    let shape = [images, sides[0], sides[1], channels];
    let x = [channels_last(x).into_dispatch()];
    channels_first(operation(x, shape, |[x]| {
        let (y, winners) = pool.forward(&x);
        (y, move |dy: &[f32], _| [Some(pool.backward(dy, &winners))])
    }))
}

struct Pool {
    /// The offset of each window in an image.
    starts: Vec<usize>,
    /// The offset of each pixel in a window.
    window: Vec<usize>,
    channels: usize,
    /// Number of values in an image of the input.
    image: usize,
}

impl Pool {
    /// Number of values in an image of the output.
    fn pooled(&self) -> usize {
        self.starts.len() * self.channels
    }

    /// Number of images that a thread processes at a time.
    fn chunk(&self) -> usize {
        CHUNK.div_ceil(self.image)
    }

    /// Returns the maxima, and the index of each in its window.
    fn forward(&self, x: &[f32]) -> (Vec<f32>, Vec<u32>) {
        let length = x.len() / self.image * self.pooled();
        let (mut y, mut winners) = (vec![0.0; length], vec![0; length]);
        let chunk = self.chunk() * self.pooled();
        let outputs = y.chunks_mut(chunk).zip(winners.chunks_mut(chunk));
        map_tasks(
            x.chunks(self.chunk() * self.image).zip(outputs),
            #[inline(always)]
            |_, (x, (y, winners))| {
                let mut at = 0;
                for image in x.chunks(self.image) {
                    for start in &self.starts {
                        let mut channel = 0;
                        while channel < self.channels {
                            let x = &image[start + channel..];
                            let (y, winners) = (&mut y[at..], &mut winners[at..]);
                            let done = match channel + GROUP <= self.channels {
                                true => self.maxima::<GROUP>(x, y, winners),
                                false => self.maxima::<1>(x, y, winners),
                            };
                            (channel, at) = (channel + done, at + done);
                        }
                    }
                }
            },
        );
        (y, winners)
    }

    /// Finds the maxima of `N` channels in a window, and returns `N`. Of equal values the first wins, and NaN wins against all.
    #[inline(always)]
    fn maxima<const N: usize>(&self, x: &[f32], y: &mut [f32], winners: &mut [u32]) -> usize {
        let (mut best, mut winner) = ([f32::NEG_INFINITY; N], [0; N]);
        for (index, offset) in (0..).zip(&self.window) {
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

    fn backward(&self, dy: &[f32], winners: &[u32]) -> Vec<f32> {
        let length = dy.len() / self.pooled() * self.image;
        generate(
            length,
            self.chunk() * self.image,
            |start, dx: &mut [f32]| {
                let first = start / self.image * self.pooled();
                let mut pixels = (dy[first..].chunks_exact(self.channels))
                    .zip(winners[first..].chunks_exact(self.channels));
                for image in dx.chunks_mut(self.image) {
                    for (start, (dy, winners)) in self.starts.iter().zip(&mut pixels) {
                        for (at, (dy, winner)) in (*start..).zip(dy.iter().zip(winners)) {
                            image[at + self.window[*winner as usize]] += dy;
                        }
                    }
                }
            },
        )
    }
}
