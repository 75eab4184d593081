//! The right side of a matrix product, and its copy in the order in which the product reads it.

use std::array::from_fn;
use std::cell::Cell;
use std::ops::Range;

use super::lines::{Cache, Line, prefetch, transpose};
use super::matmul::{BLOCK_DEPTH, Number};
use super::vector::{LANES, vectorized};

/// Rows that are copied together, panel by panel, while the next ones are prefetched.
const ROWS_TOGETHER: usize = 8;

/// A part of a row-major matrix, or the transpose of that part. It has `depth` rows and `width`
/// columns.
#[derive(Clone, Copy)]
pub(super) struct DenseMatrix<'a, T = f32> {
    values: &'a [T],
    /// The distance between two stored rows.
    stride: usize,
    pub depth: usize,
    pub width: usize,
    pub is_transposed: bool,
}

impl<'a, T> DenseMatrix<'a, T> {
    /// A row-major matrix with `width` columns.
    pub fn of(values: &'a [T], width: usize) -> Self {
        DenseMatrix {
            values,
            stride: width,
            depth: values.len() / width,
            width,
            is_transposed: false,
        }
    }

    /// The transpose of a row-major matrix with `depth` columns.
    pub fn of_transposed(values: &'a [T], depth: usize) -> Self {
        DenseMatrix::of(values, depth).transposed()
    }

    pub fn transposed(self) -> Self {
        DenseMatrix {
            depth: self.width,
            width: self.depth,
            is_transposed: !self.is_transposed,
            ..self
        }
    }

    pub fn columns(self, columns: Range<usize>) -> Self {
        let step = if self.is_transposed { self.stride } else { 1 };
        DenseMatrix {
            values: &self.values[columns.start * step..],
            width: columns.len(),
            ..self
        }
    }

    pub fn rows(self, rows: Range<usize>) -> Self {
        self.transposed().columns(rows).transposed()
    }

    /// The rows of one block of the sums.
    pub fn block(self, block: usize) -> Self {
        let first = block * BLOCK_DEPTH;
        let end = self.depth.min(first + BLOCK_DEPTH);
        self.rows(first..end)
    }

    /// Values that are neighbours in memory: a row, or a column if the matrix is transposed.
    #[inline(always)]
    pub fn stored(&self, index: usize) -> &'a [T] {
        let length = if self.is_transposed {
            self.depth
        } else {
            self.width
        };
        &self.values[index * self.stride..][..length]
    }
}

/// Cuts `block` into panels of [`LANES`] columns, and calls `work` with the lines of one panel
/// after the other. Zeros fill up the last panel.
pub(super) fn with_panels(block: DenseMatrix<'_>, work: impl FnOnce(&[Line])) {
    thread_local! {
        /// The same memory each time is still in the cache, and need not be cleared.
        static MEMORY: Cell<Vec<Line>> = const { Cell::new(Vec::new()) };
    }
    let mut memory = MEMORY.take();
    let length = block.depth * block.width.div_ceil(LANES);
    memory.resize(length.max(memory.len()), Line::default());
    pack(block, &mut memory[..length]);
    work(&memory[..length]);
    MEMORY.set(memory);
}

/// Calls `work` with a copy of `block` in f32.
pub(super) fn with_widened<T: Number>(
    block: DenseMatrix<'_, T>,
    work: impl FnOnce(DenseMatrix<'_>),
) {
    thread_local! {
        static MEMORY: Cell<Vec<f32>> = const { Cell::new(Vec::new()) };
    }
    let mut memory = MEMORY.take();
    let length = block.depth * block.width;
    memory.resize(length.max(memory.len()), 0.0);
    let stored = block.stored(0).len();
    vectorized(
        #[inline(always)]
        || {
            for (index, copy) in memory[..length].chunks_mut(stored).enumerate() {
                let pairs = copy.iter_mut().zip(block.stored(index));
                pairs.for_each(|(copy, value)| *copy = value.widen());
            }
        },
    );
    let copy = DenseMatrix::of(&memory[..length], stored);
    work(if block.is_transposed {
        copy.transposed()
    } else {
        copy
    });
    MEMORY.set(memory);
}

fn pack(block: DenseMatrix<'_>, lines: &mut [Line]) {
    vectorized(
        #[inline(always)]
        || {
            if block.is_transposed {
                pack_columns(block, lines)
            } else {
                pack_rows(block, lines)
            }
        },
    );
}

#[inline(always)]
fn pack_rows(block: DenseMatrix<'_>, lines: &mut [Line]) {
    for first in (0..block.depth).step_by(ROWS_TOGETHER) {
        let rows = first..block.depth.min(first + ROWS_TOGETHER);
        for (column, lines) in (0..).step_by(LANES).zip(lines.chunks_mut(block.depth)) {
            for (row, line) in rows.clone().zip(&mut lines[rows.clone()]) {
                let values = &block.values[row * block.stride + column..];
                prefetch(values, ROWS_TOGETHER * block.stride, Cache::Second);
                line.read_from(&values[..LANES.min(block.width - column)]);
            }
        }
    }
}

#[inline(always)]
fn pack_columns(block: DenseMatrix<'_>, lines: &mut [Line]) {
    static ZEROS: [f32; BLOCK_DEPTH] = [0.0; BLOCK_DEPTH];
    for (first, lines) in (0..).step_by(LANES).zip(lines.chunks_mut(block.depth)) {
        let columns: [&[f32]; LANES] = from_fn(|lane| {
            if first + lane < block.width {
                block.stored(first + lane)
            } else {
                &ZEROS[..block.depth]
            }
        });
        let (squares, rest) = lines.as_chunks_mut::<LANES>();
        for (row, line) in (squares.len() * LANES..).zip(rest) {
            line.0 = columns.map(|column| column[row]);
        }
        for (index, lines) in squares.iter_mut().enumerate() {
            let mut square = [&[0.0; LANES]; LANES];
            for (values, column) in square.iter_mut().zip(columns) {
                *values = &column.as_chunks().0[index];
                // The same values of the next panel.
                prefetch(*values, LANES * block.stride, Cache::Second);
            }
            transpose(square, lines);
        }
    }
}
