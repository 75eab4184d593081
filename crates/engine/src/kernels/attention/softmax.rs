//! The softmax of a tile and its gradient. A tile has one line for each key and one lane for each
//! query, so each sum goes down the lines.
//!
//! The vectors are explicit here. From loops over lines and lanes, the compiler makes vectors that
//! gather one lane of several lines.

use pulp::{Arch, Simd, WithSimd};

use crate::kernels::lines::Line;
use crate::kernels::vector::{LANES, exp};

/// Replaces the scores by their softmax.
pub(super) fn softmax(scores: &mut [Line]) {
    Arch::new().dispatch(Softmax(scores));
}

/// Replaces the gradient of the softmax's `weights` by the gradient of the scores, multiplied by
/// `scale`.
pub(super) fn softmax_gradient(gradient: &mut [Line], weights: &[Line], scale: f32) {
    Arch::new().dispatch(Gradient {
        gradient,
        weights,
        scale,
    });
}

/// One vector of a line.
#[inline(always)]
fn vector<S: Simd>(line: &mut Line, index: usize) -> &mut S::f32s {
    &mut bytemuck::cast_slice_mut(std::slice::from_mut(line))[index]
}

struct Softmax<'a>(&'a mut [Line]);

impl WithSimd for Softmax<'_> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) {
        let Softmax(lines) = self;
        for index in 0..LANES / S::F32_LANES {
            let mut largest = simd.splat_f32s(f32::NEG_INFINITY);
            for line in &mut *lines {
                let score = *vector::<S>(line, index);
                largest = simd.select_f32s(simd.greater_than_f32s(score, largest), score, largest);
            }
            for line in &mut *lines {
                let score = vector::<S>(line, index);
                *score = simd.sub_f32s(*score, largest);
            }
        }
        for value in bytemuck::cast_slice_mut(lines) {
            *value = exp(*value);
        }
        for index in 0..LANES / S::F32_LANES {
            let mut sum = simd.splat_f32s(0.0);
            for line in &mut *lines {
                sum = simd.add_f32s(sum, *vector::<S>(line, index));
            }
            let factor = simd.div_f32s(simd.splat_f32s(1.0), sum);
            for line in &mut *lines {
                let weight = vector::<S>(line, index);
                *weight = simd.mul_f32s(*weight, factor);
            }
        }
    }
}

struct Gradient<'a> {
    gradient: &'a mut [Line],
    weights: &'a [Line],
    scale: f32,
}

impl WithSimd for Gradient<'_> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) {
        let scale = simd.splat_f32s(self.scale);
        for index in 0..LANES / S::F32_LANES {
            let mut mean = simd.splat_f32s(0.0);
            for (line, weights) in self.gradient.iter_mut().zip(self.weights) {
                let weight = S::as_simd_f32s(&weights.0).0[index];
                mean = simd.mul_add_f32s(*vector::<S>(line, index), weight, mean);
            }
            for (line, weights) in self.gradient.iter_mut().zip(self.weights) {
                let gradient = vector::<S>(line, index);
                let weight = S::as_simd_f32s(&weights.0).0[index];
                let centered = simd.sub_f32s(*gradient, mean);
                *gradient = simd.mul_f32s(simd.mul_f32s(centered, weight), scale);
            }
        }
    }
}

/// Vectors of each width are emulated, so that this also covers AVX-512 and NEON.
#[test]
fn the_bits_are_the_same_with_any_vectors() {
    fn both_passes(simd: impl Simd) -> Vec<f32> {
        let line = |at: usize| {
            Line(std::array::from_fn(|lane| {
                ((at * LANES + lane) as f32).sin() * 9.0
            }))
        };
        let mut lines: Vec<Line> = (0..42).map(line).collect();
        let (weights, gradient) = lines.split_at_mut(21);
        simd.vectorize(Softmax(weights));
        simd.vectorize(Gradient {
            gradient,
            weights,
            scale: 0.3,
        });
        bytemuck::cast_slice(&lines).to_vec()
    }
    let expected = both_passes(pulp::Scalar512b);
    assert_eq!(both_passes(pulp::Scalar256b), expected);
    assert_eq!(both_passes(pulp::Scalar128b), expected);
}
