//! Tiles that read their left side in place, for products with few columns, such as convolutions
//! with few channels.

use std::array::from_fn;

use pulp::Simd;

use super::super::lines::Line;
use super::super::matmul::Matrix;
use super::super::vector::{LANES, unrolled};
use super::{Operands, Step, Tiles};

/// With more panels, a copy of the left side is faster.
const PANELS_MAX: usize = 4;
/// Terms that are spread over more values push each other out of the cache, as those of a wide
/// transposed matrix do.
const SPREAD_MAX: usize = 1 << 14;
/// The rows of a tile. The address of each row needs a register.
const ROWS: usize = 6;

pub(super) fn is_faster(operands: &Operands<'_, '_>) -> bool {
    let terms = operands.left.columns;
    operands.right.len() <= PANELS_MAX * terms.len()
        && terms[0].abs_diff(terms[terms.len() - 1]) <= SPREAD_MAX
}

impl<S: Simd, T: Step, const R: usize, const P: usize, const V: usize> Tiles<S, T, R, P, V> {
    #[inline(always)]
    pub(super) fn add_in_place(self, operands: Operands<'_, '_>) {
        let left = operands.left;
        let terms = operands.left.columns.len();
        let panels = operands.right.chunks(P * terms);
        for (first, right) in (0..).step_by(P * LANES).zip(panels) {
            if right.len() < P * terms {
                self.add_panels::<1>(left, right, operands.output, first);
            } else {
                self.add_panels::<P>(left, right, operands.output, first);
            }
        }
    }

    /// Adds the product with `W` panels to all rows, from the column `first` on.
    #[inline(never)]
    fn add_panels<const W: usize>(
        self,
        left: Matrix<'_>,
        right: &[Line],
        output: &mut [&mut [f32]],
        first: usize,
    ) {
        // All rows get the same length, so that one check of bounds serves all values of a term.
        let length = left.columns.iter().max().map_or(0, |last| last + 1);
        self.step.vectorize(
            self.simd,
            #[inline(always)]
            move || {
                for (rows, output) in left.rows.chunks(ROWS).zip(output.chunks_mut(ROWS)) {
                    // A short last tile repeats its last row, whose further sums are not used.
                    let mut values: [&[f32]; ROWS] = [&[]; ROWS];
                    unrolled::<ROWS>(
                        #[inline(always)]
                        |row| values[row] = &left.values[rows[row.min(rows.len() - 1)]..][..length],
                    );
                    let sums = self.sums::<W>(values, left.columns, right);
                    unrolled::<ROWS>(
                        #[inline(always)]
                        |row| {
                            if let Some(output) = output.get_mut(row) {
                                self.add_row(sums[row], &mut output[first..]);
                            }
                        },
                    );
                }
            },
        );
    }

    #[inline(always)]
    fn sums<const W: usize>(
        self,
        rows: [&[f32]; ROWS],
        columns: &[usize],
        right: &[Line],
    ) -> [[[S::f32s; V]; W]; ROWS] {
        let mut sums = [[[self.simd.splat_f32s(0.0); V]; W]; ROWS];
        // With one panel, both are the same.
        let lines = right.iter().zip(&right[right.len() - columns.len()..]);
        for (column, (one, other)) in columns.iter().zip(lines) {
            let right = [one.vectors::<S, V>(), other.vectors::<S, V>()];
            unrolled::<ROWS>(
                #[inline(always)]
                |row| self.add_term(rows[row][*column], right, &mut sums[row]),
            );
        }
        sums
    }

    /// `output` may be shorter than the sums.
    #[inline(always)]
    fn add_row<const W: usize>(self, sums: [[S::f32s; V]; W], output: &mut [f32]) {
        if output.len() >= W * LANES {
            return self.add_sums(sums, output);
        }
        // A copy, so that the sums of whole rows can stay in registers.
        let sums: [[S::f32s; V]; W] = from_fn(|panel| sums[panel]);
        let sums: &[f32] = bytemuck::cast_slice(sums.as_flattened());
        let pairs = output.iter_mut().zip(sums);
        pairs.for_each(|(output, sum)| *output += sum);
    }
}
