//! The product of a few rows with weights that are read in place, as for each generated token.

use pulp::{Arch, Simd, WithSimd};

use super::matmul::Number;
use super::panels::{DenseMatrix, with_widened};
use super::vector::{generate, unrolled};

/// The outputs that a thread computes at a time.
const OUTPUTS_OF_TASK: usize = 64;
/// The weights of so many outputs are widened, and then stay in the first-level cache.
const OUTPUTS_TOGETHER: usize = 4;

/// - `weights`: shape `[outputs, inputs]`. The result has the shape `[outputs, rows]`.
pub(super) fn product_by_output<T: Number>(x: &[f32], weights: DenseMatrix<'_, T>) -> Vec<f32> {
    let rows = x.len() / weights.width;
    let of_task = |start: usize, sums: &mut [f32]| {
        let firsts = (start / rows..).step_by(OUTPUTS_TOGETHER);
        for (first, sums) in firsts.zip(sums.chunks_mut(OUTPUTS_TOGETHER * rows)) {
            with_widened(weights.rows(first..first + sums.len() / rows), |weights| {
                Arch::new().dispatch(Dots { weights, x, sums });
            });
        }
    };
    generate(weights.depth * rows, OUTPUTS_OF_TASK * rows, of_task)
}

/// Of up to [`OUTPUTS_TOGETHER`] rows of weights with each row of `x`.
struct Dots<'a> {
    weights: DenseMatrix<'a>,
    x: &'a [f32],
    sums: &'a mut [f32],
}

impl WithSimd for Dots<'_> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(mut self, simd: S) {
        // AVX2 has half as many registers as the others.
        if const { S::F32_LANES == 8 } {
            self.tiles::<S, 2>(simd);
        } else {
            self.tiles::<S, 4>(simd);
        }
    }
}

impl Dots<'_> {
    #[inline(always)]
    fn tiles<S: Simd, const R: usize>(&mut self, simd: S) {
        let rows = self.x.len() / self.weights.width;
        for tile in 0..rows / R {
            self.tile::<S, R>(simd, tile * R, rows);
        }
        for row in rows / R * R..rows {
            self.tile::<S, 1>(simd, row, rows);
        }
    }

    /// Computes the sums of `R` rows, from the row `first` on.
    #[inline(always)]
    fn tile<S: Simd, const R: usize>(&mut self, simd: S, first: usize, rows: usize) {
        let DenseMatrix { depth, width, .. } = self.weights;
        let weights: [_; OUTPUTS_TOGETHER] =
            std::array::from_fn(|output| S::as_simd_f32s(self.weights.stored(output % depth)));
        let x: [_; R] =
            std::array::from_fn(|row| S::as_simd_f32s(&self.x[(first + row) * width..][..width]));

        let mut sums = [[simd.splat_f32s(0.0); R]; OUTPUTS_TOGETHER];
        for index in 0..width / S::F32_LANES {
            unrolled::<OUTPUTS_TOGETHER>(
                #[inline(always)]
                |output| {
                    let weights = weights[output].0[index];
                    for (sum, (x, _)) in sums[output].iter_mut().zip(&x) {
                        *sum = simd.mul_add_f32s(weights, x[index], *sum);
                    }
                },
            );
        }

        for (output, (sums, (_, last_weights))) in (0..depth).zip(sums.into_iter().zip(weights)) {
            for (row, (sum, (_, last_x))) in (first..).zip(sums.into_iter().zip(x)) {
                let rest: f32 = last_weights.iter().zip(last_x).map(|(a, b)| a * b).sum();
                self.sums[output * rows + row] = simd.reduce_sum_f32s(sum) + rest;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sum_has_all_its_terms() {
        // Small whole numbers, whose sums are exact in any order.
        let numbers = |count: usize, step: usize| -> Vec<f32> {
            (0..count).map(|at| (at * step % 13) as f32 - 6.0).collect()
        };
        for [rows, inputs, outputs] in [[1, 3, 1], [2, 16, 4], [5, 53, 7], [32, 40, 131]] {
            let x = numbers(rows * inputs, 5);
            let weights = numbers(outputs * inputs, 7);
            let dot = |one: &[f32], other: &[f32]| one.iter().zip(other).map(|(a, b)| a * b).sum();
            let expected: Vec<f32> = weights
                .chunks(inputs)
                .flat_map(|weights| x.chunks(inputs).map(move |x| dot(weights, x)))
                .collect();
            let found = product_by_output(&x, DenseMatrix::of(&weights, inputs));
            assert_eq!(found, expected);
        }
    }
}
