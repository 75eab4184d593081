//! The matrix product of dense layers and convolutions, and its division among threads. The product
//! reads its left side through two tables of offsets, so a convolution needs no unfolded copy of
//! its images. General libraries cannot do that.
//!
//! A thread computes a rectangle of the output. For each block of terms, the thread packs its part
//! of the right side, which then stays in the second-level cache while all rows of the rectangle
//! are multiplied with it.
//!
//! Source for the tiles and panels: Goto and van de Geijn 2008, "Anatomy of high-performance matrix
//! multiplication".

#[cfg(test)]
mod tests;

use std::ops::Range;

use burn::tensor::{DType, Element, bf16};
use bytemuck::Pod;

use super::panels::{DenseMatrix, with_panels, with_widened};
use super::tiles::{Operands, TILE_COLUMNS, TILE_ROWS, add_block};
use super::vector::{column_sums, generate, generate_rectangles, map_tasks};
use crate::numbers::threads::threads;

/// Terms of a sum that are added in registers. Changing this changes the last digits of results.
pub(super) const BLOCK_DEPTH: usize = 256;
/// The largest rectangle, in rows and columns. A block of the right side then takes 384 KB.
const RECTANGLE_MAX: [usize; 2] = [64 * TILE_ROWS, 12 * TILE_COLUMNS];
/// Packing a value takes about as long as so many multiply-adds.
const PACKING_COST: usize = 20;
/// Smaller products, in multiplications, take less time than handing a part to another thread.
const PARALLEL_MIN: usize = 1 << 20;
/// Threads share the terms of a product whose result has at most so many values, and whose sums
/// have at least so many blocks.
const SMALL_RESULT_MAX: usize = 40_000;
const DEEP_BLOCKS_MIN: usize = 8;
/// The values of the blocks' products that a thread computes before they are added.
const PARTIAL_VALUES_MAX: usize = 1 << 18;
/// The values of the result to which a thread adds at a time.
const ADDED_CHUNK: usize = 2_048;

/// A matrix whose value in row `i` and column `j` is `values[rows[i] + columns[j]]`.
#[derive(Clone, Copy)]
pub(super) struct Matrix<'a, T = f32> {
    pub values: &'a [T],
    pub rows: &'a [usize],
    pub columns: &'a [usize],
}

/// `count` offsets, `stride` apart.
pub(super) fn offsets(count: usize, stride: usize) -> Vec<usize> {
    (0..count).map(|index| index * stride).collect()
}

/// Calls `work` with the row-major matrix that has `width` columns.
pub(super) fn with_rows<V, T>(
    values: &[V],
    width: usize,
    work: impl FnOnce(Matrix<'_, V>) -> T,
) -> T {
    work(Matrix {
        values,
        rows: &offsets(values.len() / width, width),
        columns: &offsets(width, 1),
    })
}

impl<T> Matrix<'_, T> {
    pub fn transposed(self) -> Self {
        Matrix {
            rows: self.columns,
            columns: self.rows,
            ..self
        }
    }

    /// Whether more values are neighbours in memory down a column than along a row. A copy is
    /// fastest in that direction.
    pub fn is_by_column(&self) -> bool {
        let first_run = |offsets: &[usize]| {
            let neighbours = offsets.iter().zip(offsets[0]..);
            neighbours.take_while(|(a, b)| **a == *b).count()
        };
        first_run(self.rows) > first_run(self.columns)
    }
}

/// A number format that products read and write. Sums are always made in f32.
pub(super) trait Number: Element + Pod {
    fn widen(self) -> f32;

    fn round(value: f32) -> Self;

    /// Computes the product on this thread, and adds `bias` to each row. Each row of `output`
    /// begins as the rounded bias.
    fn multiply(
        left: Matrix<'_, Self>,
        right: DenseMatrix<'_, Self>,
        bias: &[f32],
        output: &mut [&mut [Self]],
    );
}

impl Number for f32 {
    #[inline(always)]
    fn widen(self) -> f32 {
        self
    }

    fn round(value: f32) -> f32 {
        value
    }

    fn multiply(left: Matrix<'_>, right: DenseMatrix<'_>, _: &[f32], output: &mut [&mut [f32]]) {
        add_product(left, right, output, &add_block);
    }
}

/// Packs the right side block by block, and calls `add` with each block.
fn add_product(
    left: Matrix<'_>,
    right: DenseMatrix<'_>,
    output: &mut [&mut [f32]],
    add: &dyn Fn(Operands<'_, '_>),
) {
    for (block, columns) in left.columns.chunks(BLOCK_DEPTH).enumerate() {
        let left = Matrix { columns, ..left };
        with_panels(right.block(block), |right| {
            add(Operands {
                left,
                right,
                output,
            })
        });
    }
}

/// Adds the product to a row-major matrix, on this thread.
pub(super) fn add_product_to(left: Matrix<'_>, right: DenseMatrix<'_>, output: &mut [f32]) {
    let mut rows: Vec<&mut [f32]> = output.chunks_mut(right.width).collect();
    add_product(left, right, &mut rows, &add_block);
}

/// The right side of a product in f32. bf16 loses nothing when it is widened.
#[derive(Clone, Copy)]
pub(super) enum Weights<'a> {
    F32(DenseMatrix<'a>),
    Bf16(DenseMatrix<'a, bf16>),
}

impl Weights<'_> {
    pub fn depth(self) -> usize {
        match self {
            Weights::F32(matrix) => matrix.depth,
            Weights::Bf16(matrix) => matrix.depth,
        }
    }

    pub fn transposed(self) -> Self {
        match self {
            Weights::F32(matrix) => Weights::F32(matrix.transposed()),
            Weights::Bf16(matrix) => Weights::Bf16(matrix.transposed()),
        }
    }
}

/// Like [`product`] for each term, in one pass over the result, which has this shape.
pub(super) fn sum_of_products(
    shape: [usize; 2],
    terms: &[(Matrix<'_>, Weights<'_>)],
    bias: Option<&[f32]>,
) -> Vec<f32> {
    let depth: usize = terms.iter().map(|(_, right)| right.depth()).sum();
    let first = column_sums(bias.into_iter(), shape[1]);
    let multiply = |rows: Range<usize>, columns: Range<usize>, output: &mut [&mut [f32]]| {
        for (left, right) in terms {
            let left = Matrix {
                rows: &left.rows[rows.clone()],
                ..*left
            };
            match right {
                Weights::F32(right) => {
                    add_product(left, right.columns(columns.clone()), output, &add_block)
                }
                Weights::Bf16(right) => {
                    let right = right.columns(columns.clone());
                    for (block, columns) in left.columns.chunks(BLOCK_DEPTH).enumerate() {
                        let left = Matrix { columns, ..left };
                        with_widened(right.block(block), |right| {
                            add_product(left, right, output, &add_block)
                        });
                    }
                }
            }
        }
    };
    generate_rectangles(
        shape[0],
        &first,
        rectangle(shape, threads_for(shape, depth)),
        &multiply,
    )
}

fn threads_for(shape: [usize; 2], depth: usize) -> usize {
    if shape[0] * shape[1] * depth < PARALLEL_MIN {
        1
    } else {
        threads()
    }
}

/// The row-major product, computed on all threads, with `bias` added to each row. The result has
/// the same bits with any instruction set and any number of threads.
pub(super) fn product<T: Number>(
    left: Matrix<'_, T>,
    right: DenseMatrix<'_, T>,
    bias: Option<&[f32]>,
) -> Vec<T> {
    let shape = [left.rows.len(), right.width];
    let threads = threads_for(shape, right.depth);
    // Each sum starts at zero, which turns a bias of -0 into 0.
    let bias = column_sums(bias.into_iter(), right.width);
    let first: Vec<T> = bias.iter().copied().map(T::round).collect();
    let multiply = |rows: Range<usize>, columns: Range<usize>, output: &mut [&mut [T]]| {
        let rows = &left.rows[rows];
        let right = right.columns(columns.clone());
        T::multiply(Matrix { rows, ..left }, right, &bias[columns], output);
    };
    generate_rectangles(shape[0], &first, rectangle(shape, threads), &multiply)
}

/// [`product`] for the gradient of weights, whose sums run over all rows of a batch.
///
/// A small result has too few rectangles for the threads, and each rectangle packs the long sides
/// again. So threads take blocks of terms instead, whose products are then added in their order.
pub(super) fn deep_product<T: Number>(left: Matrix<'_, T>, right: DenseMatrix<'_, T>) -> Vec<T> {
    let threads = threads();
    let length = left.rows.len() * right.width;
    let blocks = right.depth.div_ceil(BLOCK_DEPTH);
    // In 16 bits, the product of each block would be rounded.
    if threads == 1
        || length > SMALL_RESULT_MAX
        || blocks < DEEP_BLOCKS_MIN
        || T::dtype() != DType::F32
    {
        return product(left, right, None);
    }

    let no_bias = vec![0.0; right.width];
    let multiply = |first: usize, output: &mut [T]| {
        let right = right.block(first);
        let columns = &left.columns[first * BLOCK_DEPTH..][..right.depth];
        let mut rows: Vec<&mut [T]> = output.chunks_mut(right.width).collect();
        T::multiply(Matrix { columns, ..left }, right, &no_bias, &mut rows);
    };

    let mut sums = vec![T::zeroed(); length];
    let at_once = threads * (PARTIAL_VALUES_MAX / length);
    for first in (0..blocks).step_by(at_once) {
        let count = at_once.min(blocks - first);
        let parts = generate(count * length, length, |start, part| {
            multiply(first + start / length, part)
        });
        map_tasks(
            sums.chunks_mut(ADDED_CHUNK),
            #[inline(always)]
            |chunk, sums| {
                for part in parts.chunks(length) {
                    for (sum, term) in sums.iter_mut().zip(&part[chunk * ADDED_CHUNK..]) {
                        *sum = T::round(sum.widen() + term.widen());
                    }
                }
            },
        );
    }
    sums
}

/// The rows and columns of the output that a thread computes at a time.
///
/// Both sides are packed once for each rectangle, which favours large squares. Small rectangles
/// keep all threads busy until the end. So the longer side is cut again and again, and the size
/// with the shortest estimated time wins.
fn rectangle(shape: [usize; 2], threads: usize) -> [usize; 2] {
    let tile = [TILE_ROWS, TILE_COLUMNS];
    let sides = |cuts: [usize; 2]| {
        [0, 1].map(|axis| {
            shape[axis]
                .div_ceil(cuts[axis])
                .next_multiple_of(tile[axis])
        })
    };
    let count = |sides: [usize; 2]| shape[0].div_ceil(sides[0]) * shape[1].div_ceil(sides[1]);
    let time = |[rows, columns]: [usize; 2]| {
        count([rows, columns]).div_ceil(threads)
            * (rows * columns + PACKING_COST * (rows + columns))
    };
    let mut cuts = [0, 1].map(|axis| shape[axis].div_ceil(RECTANGLE_MAX[axis]));
    let mut best = sides(cuts);
    let mut last = sides(cuts);
    let count_max = count(best) + 2 * (threads - 1);
    while last != tile && count(last) < count_max {
        let cuts_columns = last[1] > last[0].max(TILE_COLUMNS);
        cuts[usize::from(cuts_columns)] += 1;
        last = sides(cuts);
        if time(last) < time(best) {
            best = last;
        }
    }
    best
}

/// The sum of each column of a row-major matrix, in the order in which a product adds its terms.
pub(super) fn sum_rows<T: Number>(values: &[T], width: usize) -> Vec<f32> {
    let blocks = map_tasks(
        values.chunks(BLOCK_DEPTH * width),
        #[inline(always)]
        |_, block| {
            let mut sums = vec![0.0; width];
            for row in block.chunks_exact(width) {
                let pairs = sums.iter_mut().zip(row);
                pairs.for_each(|(sum, value)| *sum += value.widen());
            }
            sums
        },
    );
    column_sums(blocks.iter().map(Vec::as_slice), width)
}
