//! The products within attention. They are too small to pay for packing, so they read lines where
//! these are. Each result is a column of lines, and its sums have the order of
//! [`crate::kernels::matmul::product`].

use pulp::{Arch, Simd, WithSimd};

use crate::kernels::lines::Line;
use crate::kernels::matmul::BLOCK_DEPTH;
use crate::kernels::vector::{LANES, unrolled};

/// The lines of an output must be a multiple of this number.
pub(super) const ROWS: usize = 8;

/// Adds `left[term / LANES * stride + row].0[term % LANES] *
/// right[term]` to `output[row]`, for each term of `right`.
pub(super) fn add_by_lines(left: &[Line], stride: usize, right: &[Line], output: &mut [Line]) {
    Arch::new().dispatch(Product::<false> {
        left,
        stride,
        right,
        output,
    });
}

/// Adds `left[term].0[row] * right[term]` to `output[row]`, for each term of `right`.
pub(super) fn add_by_lanes(left: &[Line], right: &[Line], output: &mut [Line]) {
    let stride = LANES;
    Arch::new().dispatch(Product::<true> {
        left,
        stride,
        right,
        output,
    });
}

struct Product<'a, const BY_LANES: bool> {
    left: &'a [Line],
    /// The lines of `left` from one piece of [`LANES`] terms to the next.
    stride: usize,
    right: &'a [Line],
    output: &'a mut [Line],
}

impl<const BY_LANES: bool> WithSimd for Product<'_, BY_LANES> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) {
        // At least eight sums, so that no multiply-add waits for the one before it.
        if const { S::F32_LANES == 16 } {
            self.run::<S, ROWS, 1>(simd);
        } else if const { S::F32_LANES == 8 } {
            self.run::<S, 4, 2>(simd);
        } else if const { S::F32_LANES == 4 } {
            self.run::<S, 4, 4>(simd);
        } else {
            unreachable!("the kernels need vectors");
        }
    }
}

impl<const BY_LANES: bool> Product<'_, BY_LANES> {
    /// Computes `R` rows at a time. A line has `V` vectors.
    #[inline(always)]
    fn run<S: Simd, const R: usize, const V: usize>(self, simd: S) {
        for (block, right) in self.right.chunks(BLOCK_DEPTH).enumerate() {
            let left = &self.left[block * BLOCK_DEPTH / LANES * self.stride..];
            for (tile, output) in self.output.as_chunks_mut::<R>().0.iter_mut().enumerate() {
                let mut sums = [[simd.splat_f32s(0.0); V]; R];
                if BY_LANES {
                    assert!(tile < LANES / R);
                    for (left, right) in left[..right.len()].iter().zip(right) {
                        add_term(
                            simd,
                            #[inline(always)]
                            |row| left.0[tile * R + row],
                            right,
                            &mut sums,
                        );
                    }
                } else {
                    for (piece, right) in right.chunks(LANES).enumerate() {
                        let left = &left[piece * self.stride + tile * R..][..R];
                        for (term, right) in right.iter().enumerate() {
                            add_term(
                                simd,
                                #[inline(always)]
                                |row| left[row].0[term % LANES],
                                right,
                                &mut sums,
                            );
                        }
                    }
                }

                unrolled::<R>(
                    #[inline(always)]
                    |row| {
                        let (output, _) = S::as_mut_simd_f32s(&mut output[row].0);
                        for vector in 0..V {
                            output[vector] = simd.add_f32s(output[vector], sums[row][vector]);
                        }
                    },
                );
            }
        }
    }
}

#[inline(always)]
fn add_term<S: Simd, const R: usize, const V: usize>(
    simd: S,
    left: impl Fn(usize) -> f32,
    right: &Line,
    sums: &mut [[S::f32s; V]; R],
) {
    let right = right.vectors::<S, V>();
    unrolled::<R>(
        #[inline(always)]
        |row| {
            let value = simd.splat_f32s(left(row));
            for vector in 0..V {
                sums[row][vector] = simd.mul_add_f32s(value, right[vector], sums[row][vector]);
            }
        },
    );
}

/// Vectors of each width are emulated, so that this also covers AVX-512 and NEON.
#[test]
fn the_bits_are_those_of_the_large_product_with_any_vectors() {
    use crate::kernels::matmul::{Matrix, offsets, product};
    use crate::kernels::panels::DenseMatrix;

    fn check<const BY_LANES: bool>(rows: &[usize], columns: &[usize], stride: usize) {
        let line = |at: usize| {
            Line(std::array::from_fn(|lane| {
                ((at * LANES + lane) as f32).sin()
            }))
        };
        let left: Vec<Line> = (0..1_000).map(line).collect();
        let right = &left[7..][..columns.len()];
        let values = bytemuck::cast_slice(&left);
        let dense = DenseMatrix::of(bytemuck::cast_slice(right), LANES);
        let expected: Vec<f32> = product(
            Matrix {
                values,
                rows,
                columns,
            },
            dense,
            None,
        );

        let ways: [fn(Product<'_, BY_LANES>); 4] = [
            |task| task.with_simd(pulp::Scalar128b),
            |task| task.with_simd(pulp::Scalar256b),
            |task| task.with_simd(pulp::Scalar512b),
            |task| Arch::new().dispatch(task),
        ];
        for run in ways {
            let output = &mut vec![Line::default(); rows.len()];
            run(Product {
                left: &left,
                stride,
                right,
                output,
            });
            assert_eq!(bytemuck::cast_slice::<_, f32>(output), expected);
        }
    }
    for terms in [1, 16, 21, 300] {
        check::<true>(&offsets(LANES, 1), &offsets(terms, LANES), LANES);
        let columns = (0..terms).map(|term| term / LANES * 32 * LANES + term % LANES);
        check::<false>(&offsets(24, LANES), &columns.collect::<Vec<_>>(), 32);
    }
}
