//! The product of one image's windows with a narrow matrix. Both fit into the cache, so neither is
//! packed.

use pulp::Simd;

use crate::kernels::matmul::{BLOCK_DEPTH, Matrix};
use crate::kernels::vector::unrolled;

/// Adds `left * right` to each row of `output`, or to `bias` in its place. The terms are added as
/// in [`crate::kernels::matmul::product`], so the bits are the same.
///
/// - `right`, `output`: row-major, with a whole number of vectors in a row.
pub(super) fn multiply<S: Simd>(
    simd: S,
    left: Matrix<'_>,
    right: &[S::f32s],
    mut bias: Option<&[S::f32s]>,
    output: &mut [S::f32s],
) {
    let vectors = right.len() / left.columns.len();
    let blocks = left.columns.chunks(BLOCK_DEPTH);
    for (columns, right) in blocks.zip(right.chunks(BLOCK_DEPTH * vectors)) {
        let left = Matrix { columns, ..left };
        let bias = bias.take();
        for first in (0..vectors).step_by(2) {
            // Enough sums to keep the processor busy, and few enough for the registers of AVX2.
            if first + 1 < vectors {
                add_tiles::<S, 6, 2>(simd, left, right, bias, output, first);
            } else {
                add_tiles::<S, 9, 1>(simd, left, right, bias, output, first);
            }
        }
    }
}

/// Computes `V` vectors of each row from the vector `first` on, for `R` rows at a time.
#[inline(never)]
fn add_tiles<S: Simd, const R: usize, const V: usize>(
    simd: S,
    left: Matrix<'_>,
    right: &[S::f32s],
    bias: Option<&[S::f32s]>,
    output: &mut [S::f32s],
    first: usize,
) {
    let vectors = right.len() / left.columns.len();
    // All rows get the same length, so that one check of bounds serves all values of a term.
    let length = left.columns.last().map_or(0, |last| last + 1);
    simd.vectorize(
        #[inline(always)]
        move || {
            let bias: Option<[S::f32s; V]> =
                bias.and_then(|bias| bias[first..].first_chunk().copied());
            for (rows, output) in left.rows.chunks(R).zip(output.chunks_mut(R * vectors)) {
                // A short last tile repeats its last row, whose further sums are not used.
                let mut values: [&[f32]; R] = [&[]; R];
                unrolled::<R>(
                    #[inline(always)]
                    |row| values[row] = &left.values[rows[row.min(rows.len() - 1)]..][..length],
                );

                let mut sums = [[simd.splat_f32s(0.0); V]; R];
                for (column, right) in left.columns.iter().zip(right.chunks_exact(vectors)) {
                    let right = &right[first..first + V];
                    unrolled::<R>(
                        #[inline(always)]
                        |row| {
                            let left = simd.splat_f32s(values[row][*column]);
                            for at in 0..V {
                                sums[row][at] = simd.mul_add_f32s(left, right[at], sums[row][at]);
                            }
                        },
                    );
                }

                unrolled::<R>(
                    #[inline(always)]
                    |row| {
                        let start = row * vectors + first;
                        let Some(output) = output.get_mut(start..start + V) else {
                            return;
                        };
                        for at in 0..V {
                            let before = match bias {
                                Some(bias) => bias[at],
                                None => output[at],
                            };
                            output[at] = simd.add_f32s(before, sums[row][at]);
                        }
                    },
                );
            }
        },
    );
}
