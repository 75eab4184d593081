//! The Newton-Schulz iteration of Muon, which brings the singular values of a matrix near 1.
//!
//! Source: Jordan et al. 2024, <https://kellerjordan.github.io/posts/muon/>.

#[cfg(feature = "gpu")]
use burn::tensor::Tensor;

use super::matmul::{product, with_rows};
use super::panels::DenseMatrix;
use super::vector::vectorized;
#[cfg(feature = "gpu")]
use crate::device::ordered;
use crate::numbers::flat::sum_of_squares;

const STEPS: usize = 5;
/// A step replaces `x` by `(a + b * s + c * s * s) * x`, where `s` is `x` times its transpose.
const COEFFICIENTS: [f32; 3] = [3.4445, -4.775, 2.0315];
const NORM_MIN: f32 = 1e-7;

/// - `x`: row-major, with `rows` rows.
pub(crate) fn orthogonalize(mut x: Vec<f32>, rows: usize) -> Vec<f32> {
    let [a, b, c] = COEFFICIENTS;
    let columns = x.len() / rows;
    let side = rows.min(columns);
    let norm = (sum_of_squares(&x).sqrt() as f32).max(NORM_MIN);
    x.iter_mut().for_each(|value| *value /= norm);

    for _ in 0..STEPS {
        // Of the two squares, the smaller one gives the same result with less work.
        let square = with_rows(&x, columns, |left| {
            if rows <= columns {
                product(left, DenseMatrix::of_transposed(&x, columns), None)
            } else {
                product(left.transposed(), DenseMatrix::of(&x, columns), None)
            }
        });
        let mut factor = times(&square, side, &square, side);
        vectorized(
            #[inline(always)]
            || {
                for (factor, square) in factor.iter_mut().zip(&square) {
                    *factor = b * square + c * *factor;
                }
            },
        );
        let diagonal = factor.iter_mut().step_by(side + 1);
        diagonal.for_each(|value| *value += a);
        x = if rows <= columns {
            times(&factor, side, &x, columns)
        } else {
            times(&x, columns, &factor, side)
        };
    }
    x
}

/// The product of two row-major matrices, each of which is followed by its width.
fn times(left: &[f32], depth: usize, right: &[f32], width: usize) -> Vec<f32> {
    with_rows(left, depth, |left| {
        product(left, DenseMatrix::of(right, width), None)
    })
}

/// [`orthogonalize`] on a GPU.
#[cfg(feature = "gpu")]
pub(crate) fn orthogonalize_tensor(x: Tensor<2>) -> Tensor<2> {
    let [a, b, c] = COEFFICIENTS;
    let [rows, columns] = x.dims();
    if rows > columns {
        return orthogonalize_tensor(x.transpose()).transpose();
    }

    let norm = ordered::sum(x.clone().square()).sqrt().clamp_min(NORM_MIN);
    let mut x = x / norm.unsqueeze::<2>();
    for _ in 0..STEPS {
        let square = x.clone().matmul(x.clone().transpose());
        let fourth = square.clone().matmul(square.clone());
        let factor = square.mul_scalar(b) + fourth.mul_scalar(c);
        x = x.clone().mul_scalar(a) + factor.matmul(x);
    }
    x
}
