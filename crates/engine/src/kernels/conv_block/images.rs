//! The two passes of a block over some images, one image at a time. The channels of the
//! convolution's output, called `z`, are padded to a whole number of vectors.

use pulp::{Simd, WithSimd};

use super::product::multiply;
use crate::kernels::lines::Line;
use crate::kernels::matmul::Matrix;
use crate::kernels::vector::LANES;

/// Where the windows of a convolution are, in an image with zeros around it.
pub(super) struct Windows {
    /// The offset of each window, and those of the values within a window.
    starts: Vec<usize>,
    terms: Vec<usize>,
    /// The number of values in a line of the image, without and with the zeros.
    line: usize,
    padded_line: usize,
    /// The offset of the first pixel.
    origin: usize,
    padded_length: usize,
}

impl Windows {
    pub fn new([height, width]: [usize; 2], kernel: usize, channels: usize) -> Windows {
        let padded_line = (width + kernel - 1) * channels;
        let lines = |count: usize| (0..count).map(move |line| line * padded_line);
        let pixels = |line: usize| (0..width).map(move |pixel| line + pixel * channels);
        Windows {
            starts: lines(height).flat_map(pixels).collect(),
            terms: lines(kernel)
                .flat_map(|line| line..line + kernel * channels)
                .collect(),
            line: width * channels,
            padded_line,
            origin: kernel / 2 * (padded_line + channels),
            padded_length: (height + kernel - 1) * padded_line,
        }
    }

    /// A row for each window of an image.
    ///
    /// - `padded`: empty, or the memory of an earlier call.
    fn of<'a>(&'a self, image: &[f32], padded: &'a mut Vec<f32>) -> Matrix<'a> {
        padded.resize(self.padded_length, 0.0);
        let lines = padded[self.origin..].chunks_mut(self.padded_line);
        for (padded, line) in lines.zip(image.chunks(self.line)) {
            padded[..self.line].copy_from_slice(line);
        }
        Matrix {
            values: padded,
            rows: &self.starts,
            columns: &self.terms,
        }
    }
}

/// A convolution that keeps the size of its images, and max pooling of 2 by 2 pixels.
pub(super) struct Layers {
    /// Height and width.
    pub sides: [usize; 2],
    pub inputs: usize,
    pub windows: Windows,
    /// A row for each value of a window.
    pub weights: Vec<Line>,
    /// One for each channel of `z`.
    pub bias: Vec<f32>,
}

impl Layers {
    pub fn pixels(&self) -> usize {
        self.sides[0] * self.sides[1]
    }

    /// The number of values of a pooled image.
    pub fn pooled_length(&self) -> usize {
        (self.sides[0] / 2) * (self.sides[1] / 2) * self.bias.len()
    }

    pub fn weight_count(&self) -> usize {
        self.windows.terms.len() * self.bias.len()
    }

    fn convolve<S: Simd>(&self, simd: S, windows: Matrix<'_>, z: &mut [S::f32s]) {
        let weights = vectors::<S>(&bytemuck::cast_slice(&self.weights)[..self.weight_count()]);
        multiply(simd, windows, weights, Some(vectors::<S>(&self.bias)), z);
    }

    /// The first of the four pixels that are pooled, for each pooled pixel.
    fn corners(&self) -> Vec<usize> {
        let [height, width] = self.sides;
        let of_line = |y: usize| (0..width / 2).map(move |x| 2 * (y * width + x));
        (0..height / 2).flat_map(of_line).collect()
    }

    /// The pixels that the pooling leaves out, because a side is odd.
    fn edge(&self) -> Vec<usize> {
        let [height, width] = self.sides;
        let is_left_out = |at: &usize| at / width >= height / 2 * 2 || at % width >= width / 2 * 2;
        (0..self.pixels()).filter(is_left_out).collect()
    }
}

/// Memory for so many values, which begins with a cache line.
pub(super) fn aligned(length: usize) -> Vec<Line> {
    vec![Line::default(); length.div_ceil(LANES)]
}

#[inline(always)]
fn vectors<S: Simd>(values: &[f32]) -> &[S::f32s] {
    S::as_simd_f32s(values).0
}

#[inline(always)]
fn vectors_mut<S: Simd>(lines: &mut [Line], length: usize) -> &mut [S::f32s] {
    S::as_mut_simd_f32s(&mut bytemuck::cast_slice_mut(lines)[..length]).0
}

/// Convolves and pools images.
pub(super) struct Forward<'a> {
    pub layers: &'a Layers,
    pub images: &'a [f32],
    /// For each channel: 1 if the largest value is taken, and -1 for the smallest.
    pub signs: &'a [f32],
    pub keeps_z: bool,
    pub pooled: &'a mut [f32],
}

pub(super) struct ForwardResult {
    /// For each channel, the sum of `z` and that of its squares.
    pub sums: Vec<[f64; 2]>,
    /// Empty unless it is kept.
    pub z: Vec<Line>,
}

impl WithSimd for Forward<'_> {
    type Output = ForwardResult;

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) -> ForwardResult {
        let layers = self.layers;
        let images = self.images.chunks(layers.pixels() * layers.inputs);
        let signs = vectors::<S>(self.signs);
        let count = signs.len();
        let below = layers.sides[1] * count;
        let corners = layers.corners();
        let edge = layers.edge();

        let stored = if self.keeps_z { images.len() } else { 1 };
        let z_length = stored * layers.pixels() * self.signs.len();
        let mut all_z = aligned(z_length);
        let mut padded = Vec::new();
        let mut sums = vec![[0.0; 2]; self.signs.len()];
        let mut moments = Moments::<S>::new(simd, count);
        let pooled = self.pooled.chunks_mut(layers.pooled_length());
        for (index, (image, pooled)) in images.zip(pooled).enumerate() {
            let of_image = layers.pixels() * count;
            let z = &mut vectors_mut::<S>(&mut all_z, z_length)[index % stored * of_image..];
            let z = &mut z[..of_image];
            layers.convolve(simd, layers.windows.of(image, &mut padded), z);

            moments.begin(&z[..count]);
            let pooled = S::as_mut_simd_f32s(pooled).0.chunks_exact_mut(count);
            for (corner, pooled) in corners.iter().zip(pooled) {
                let (a, b) = z[corner * count..][..2 * count].split_at(count);
                let (c, d) = z[corner * count + below..][..2 * count].split_at(count);
                for at in 0..count {
                    let four = [a[at], b[at], c[at], d[at]];
                    moments.add(at, four);
                    pooled[at] = extreme(simd, four, signs[at]);
                }
            }
            for pixel in &edge {
                for at in 0..count {
                    moments.add(at, [z[pixel * count + at]]);
                }
            }
            moments.add_to(&mut sums, layers.pixels());
        }

        if !self.keeps_z {
            all_z = Vec::new();
        }
        ForwardResult { sums, z: all_z }
    }
}

/// The largest value, or the smallest one if `sign` is -1. NaN wins against all.
#[inline(always)]
fn extreme<S: Simd>(simd: S, values: [S::f32s; 4], sign: S::f32s) -> S::f32s {
    let mut best = simd.mul_f32s(values[0], sign);
    for value in &values[1..] {
        let value = simd.mul_f32s(*value, sign);
        let larger = simd.select_f32s(simd.greater_than_f32s(value, best), value, best);
        best = simd.select_f32s(simd.equal_f32s(value, value), larger, value);
    }
    simd.mul_f32s(best, sign)
}

/// The sums of an image's values and of their squares, for each channel. They are taken around one
/// of the values, because the squares would otherwise round a small variance away.
struct Moments<S: Simd> {
    simd: S,
    /// For each vector of channels: the centre, and the two sums.
    sums: Vec<[S::f32s; 3]>,
}

impl<S: Simd> Moments<S> {
    #[inline(always)]
    fn new(simd: S, count: usize) -> Moments<S> {
        let sums = vec![[simd.splat_f32s(0.0); 3]; count];
        Moments { simd, sums }
    }

    #[inline(always)]
    fn begin(&mut self, centres: &[S::f32s]) {
        let zero = self.simd.splat_f32s(0.0);
        for (sums, centre) in self.sums.iter_mut().zip(centres) {
            *sums = [*centre, zero, zero];
        }
    }

    #[inline(always)]
    fn add<const N: usize>(&mut self, at: usize, values: [S::f32s; N]) {
        let simd = self.simd;
        let [centre, sum, squares] = &mut self.sums[at];
        let mut new_sum = simd.sub_f32s(values[0], *centre);
        let mut new_squares = simd.mul_f32s(new_sum, new_sum);
        for value in &values[1..] {
            let distance = simd.sub_f32s(*value, *centre);
            new_sum = simd.add_f32s(new_sum, distance);
            new_squares = simd.mul_add_f32s(distance, distance, new_squares);
        }
        *sum = simd.add_f32s(*sum, new_sum);
        *squares = simd.add_f32s(*squares, new_squares);
    }

    /// - `count`: the number of values of each channel.
    fn add_to(&self, totals: &mut [[f64; 2]], count: usize) {
        let count = count as f64;
        for (sums, totals) in self.sums.iter().zip(totals.chunks_mut(S::F32_LANES)) {
            let lanes: &[f32] = bytemuck::cast_slice(sums);
            for (lane, total) in totals.iter_mut().enumerate() {
                let [centre, sum, squares] =
                    [0, 1, 2].map(|part| f64::from(lanes[part * S::F32_LANES + lane]));
                total[0] += sum + count * centre;
                total[1] += squares + centre * (2.0 * sum + count * centre);
            }
        }
    }
}

/// For each channel, the gradient of `z` is `slope * (z - mean) + shift`, plus `factor` times the
/// gradient of the output where the pooling has taken `z`.
pub(super) struct Coefficients {
    pub mean: Vec<f32>,
    pub slope: Vec<f32>,
    pub shift: Vec<f32>,
    pub factor: Vec<f32>,
}

/// The convolution that turns the gradient of `z` into that of the images.
pub(super) struct Transposed {
    pub windows: Windows,
    pub weights: Vec<Line>,
    /// The channels of the images, padded like those of `z`.
    pub channels: usize,
}

/// Computes the gradient of the weights, which it returns.
pub(super) struct Backward<'a> {
    pub layers: &'a Layers,
    pub images: &'a [f32],
    /// If this is empty, `z` is computed again.
    pub z: &'a [Line],
    pub pooled: &'a [f32],
    pub dy: &'a [f32],
    pub coefficients: &'a Coefficients,
    /// Gets the gradient of the images, if that is needed.
    pub dx: Option<(&'a Transposed, &'a mut [f32])>,
}

impl WithSimd for Backward<'_> {
    type Output = Vec<Line>;

    #[inline(always)]
    fn with_simd<S: Simd>(mut self, simd: S) -> Vec<Line> {
        let layers = self.layers;
        let z_length = layers.pixels() * layers.bias.len();
        let corners = layers.corners();
        let edge = layers.edge();
        let mut dz = aligned(z_length);
        let mut dweights = aligned(layers.weight_count());
        let mut padded = Vec::new();
        let mut padded_dz = Vec::new();

        let images = self.images.chunks(layers.pixels() * layers.inputs);
        for (index, image) in images.enumerate() {
            let windows = layers.windows.of(image, &mut padded);
            if self.z.is_empty() {
                layers.convolve(simd, windows, vectors_mut::<S>(&mut dz, z_length));
            } else {
                let z = &bytemuck::cast_slice::<_, f32>(self.z)[index * z_length..][..z_length];
                bytemuck::cast_slice_mut(&mut dz)[..z_length].copy_from_slice(z);
            }

            let dz = vectors_mut::<S>(&mut dz, z_length);
            self.replace_by_gradient(simd, index, [&corners, &edge], dz);
            let sums = vectors_mut::<S>(&mut dweights, layers.weight_count());
            multiply(simd, windows.transposed(), dz, None, sums);

            if let Some((transposed, dx)) = &mut self.dx {
                let length = layers.pixels() * transposed.channels;
                let dx = S::as_mut_simd_f32s(&mut dx[index * length..][..length]).0;
                let count = transposed.windows.terms.len() * transposed.channels;
                let weights = vectors::<S>(&bytemuck::cast_slice(&transposed.weights)[..count]);
                let dz = bytemuck::cast_slice(dz);
                let windows = transposed.windows.of(dz, &mut padded_dz);
                multiply(simd, windows, weights, None, dx);
            }
        }
        dweights
    }
}

impl Backward<'_> {
    /// - `z`: that of the image with this index.
    #[inline(always)]
    fn replace_by_gradient<S: Simd>(
        &self,
        simd: S,
        index: usize,
        [corners, edge]: [&[usize]; 2],
        z: &mut [S::f32s],
    ) {
        let mean = vectors::<S>(&self.coefficients.mean);
        let count = mean.len();
        let slope = &vectors::<S>(&self.coefficients.slope)[..count];
        let shift = &vectors::<S>(&self.coefficients.shift)[..count];
        let factor = &vectors::<S>(&self.coefficients.factor)[..count];
        let zero = simd.splat_f32s(0.0);
        let below = self.layers.sides[1] * count;

        let start = index * self.layers.pooled_length();
        let pooled = vectors::<S>(&self.pooled[start..]).chunks_exact(count);
        let dy = vectors::<S>(&self.dy[start..]).chunks_exact(count);
        for ((corner, pooled), dy) in corners.iter().zip(pooled).zip(dy) {
            let (upper, lower) = z[corner * count..].split_at_mut(below);
            let (a, b) = upper[..2 * count].split_at_mut(count);
            let (c, d) = lower[..2 * count].split_at_mut(count);
            for at in 0..count {
                // Of equal values, the first one was taken.
                let mut left = simd.mul_f32s(dy[at], factor[at]);
                for z in [&mut a[at], &mut b[at], &mut c[at], &mut d[at]] {
                    let is_taken = simd.equal_f32s(*z, pooled[at]);
                    let own = simd.add_f32s(simd.select_f32s(is_taken, left, zero), shift[at]);
                    left = simd.select_f32s(is_taken, zero, left);
                    *z = simd.mul_add_f32s(simd.sub_f32s(*z, mean[at]), slope[at], own);
                }
            }
        }

        for pixel in edge {
            for (at, z) in z[pixel * count..][..count].iter_mut().enumerate() {
                *z = simd.mul_add_f32s(simd.sub_f32s(*z, mean[at]), slope[at], shift[at]);
            }
        }
    }
}
