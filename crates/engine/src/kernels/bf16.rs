//! The matrix product in bf16, with sums in f32.
//!
//! AVX-512's `vdpbf16ps` multiplies pairs of bf16, which take the 32 bits of one f32. So both sides
//! are packed as pairs, and run through the loops of the product in f32. The instruction adds the
//! product of the upper halves first, and each pair has its earlier term there. The bits are
//! therefore those of the product in f32, except that the instruction treats subnormal numbers as
//! zero. Other processors pack the same pairs, and multiply them in f32.

mod instruction;
#[cfg(test)]
mod tests;

use std::ops::Range;

use burn::tensor::bf16;

use super::matmul::{BLOCK_DEPTH, Matrix, Number, offsets};
use super::panels::{DenseMatrix, with_panels};
use super::tiles::{GROUP_ROWS, Operands};
use super::vector::vectorized;

/// Pairs in a block of the sum.
const BLOCK_PAIRS: usize = BLOCK_DEPTH / 2;
/// Fewer neighbouring values are copied faster one by one.
const RUN_MIN: usize = 8;

#[inline(always)]
pub(super) fn widen(value: bf16) -> f32 {
    f32::from_bits(u32::from(value.to_bits()) << 16)
}

/// Rounds to the nearest bf16, and ties to the even one. Unlike `bf16::from_f32`, it has no
/// branches.
#[inline(always)]
pub(super) fn round(value: f32) -> bf16 {
    let bits = value.to_bits();
    let nearest = bits.wrapping_add(0x7fff + ((bits >> 16) & 1));
    let quiet = bits | 0x40_0000;
    bf16::from_bits((if value.is_nan() { quiet } else { nearest } >> 16) as u16)
}

/// Two successive terms of a sum, in the bits of an f32.
#[inline(always)]
fn pair(first: bf16, second: bf16) -> f32 {
    f32::from_bits((u32::from(first.to_bits()) << 16) | u32::from(second.to_bits()))
}

/// The terms of a [`pair`].
#[inline(always)]
fn halves(pair: f32) -> [f32; 2] {
    let bits = pair.to_bits();
    [
        f32::from_bits(bits & 0xffff_0000),
        f32::from_bits(bits << 16),
    ]
}

/// Makes a pair of each two values in a row. A last single value gets a zero.
#[inline(always)]
fn pair_up<'a>(values: &[bf16], mut pairs: impl Iterator<Item = &'a mut f32>) {
    let (whole, rest) = values.as_chunks::<2>();
    for ([first, second], to) in whole.iter().zip(&mut pairs) {
        *to = pair(*first, *second);
    }
    if let ([last], Some(to)) = (rest, pairs.next()) {
        *to = pair(*last, bf16::ZERO);
    }
}

/// Makes a pair of the values at each position of two rows.
#[inline(always)]
fn interleave(first: &[bf16], second: &[bf16], pairs: &mut [f32]) {
    for ((to, first), second) in pairs.iter_mut().zip(first).zip(second) {
        *to = pair(*first, *second);
    }
}

impl Number for bf16 {
    #[inline(always)]
    fn widen(self) -> f32 {
        widen(self)
    }

    fn round(value: f32) -> bf16 {
        round(value)
    }

    fn multiply(
        left: Matrix<'_, bf16>,
        right: DenseMatrix<'_, bf16>,
        bias: &[f32],
        output: &mut [&mut [bf16]],
    ) {
        let mut sums = bias.repeat(output.len());
        let mut sums: Vec<&mut [f32]> = sums.chunks_mut(bias.len()).collect();
        vectorized(
            #[inline(always)]
            || {
                add_product(left, right, &mut sums, &instruction::add_block);
                for (output, sums) in output.iter_mut().zip(&sums) {
                    for (output, sum) in output.iter_mut().zip(sums.iter()) {
                        *output = round(*sum);
                    }
                }
            },
        );
    }
}

/// Packs both sides block by block, and calls `add` with each block.
#[inline(always)]
fn add_product(
    left: Matrix<'_, bf16>,
    right: DenseMatrix<'_, bf16>,
    output: &mut [&mut [f32]],
    add: &dyn Fn(Operands<'_, '_>),
) {
    let pairs = left.columns.len().div_ceil(2).min(BLOCK_PAIRS);
    // A group of rows is stored together, if they are packed column by column.
    let mut values = vec![0.0; left.rows.len().next_multiple_of(GROUP_ROWS) * pairs];
    let is_by_column = left.is_by_column();
    let (rows, places) = if is_by_column {
        let place = |row| row / GROUP_ROWS * GROUP_ROWS * pairs + row % GROUP_ROWS;
        let rows = (0..left.rows.len()).map(place).collect();
        (rows, offsets(pairs, GROUP_ROWS))
    } else {
        (offsets(left.rows.len(), pairs), offsets(pairs, 1))
    };

    let mut right_pairs = vec![0.0; pairs * right.width];
    for (index, columns) in left.columns.chunks(BLOCK_DEPTH).enumerate() {
        let block = Matrix { columns, ..left };
        if is_by_column {
            pack_columns(block, values.chunks_mut(GROUP_ROWS * pairs));
        } else {
            pack_rows(block, values.chunks_mut(pairs));
        }
        let left = Matrix {
            values: &values,
            rows: &rows,
            columns: &places[..columns.len().div_ceil(2)],
        };
        with_panels(pair_rows(right.block(index), &mut right_pairs), |right| {
            add(Operands {
                left,
                right,
                output,
            })
        });
    }
}

/// Makes one row of pairs from each two rows of a block of the right side. The result is stored in
/// `memory`.
#[inline(always)]
fn pair_rows<'a>(block: DenseMatrix<'_, bf16>, memory: &'a mut [f32]) -> DenseMatrix<'a> {
    let depth = block.depth.div_ceil(2);
    let pairs = &mut memory[..depth * block.width];
    if block.is_transposed {
        for (column, pairs) in pairs.chunks_mut(depth).enumerate() {
            pair_up(block.stored(column), pairs.iter_mut());
        }
        return DenseMatrix::of_transposed(pairs, depth);
    }
    let zeros = vec![bf16::ZERO; block.width];
    for (row, pairs) in (0..).step_by(2).zip(pairs.chunks_mut(block.width)) {
        let second = if row + 1 < block.depth {
            block.stored(row + 1)
        } else {
            &zeros
        };
        interleave(block.stored(row), second, pairs);
    }
    DenseMatrix::of(pairs, block.width)
}

/// Reads the values at some offsets, from any position.
struct OffsetReader<'a> {
    offsets: &'a [usize],
    /// The same offsets, if enough of them are neighbours.
    runs: Option<Vec<Range<usize>>>,
}

impl<'a> OffsetReader<'a> {
    fn new(offsets: &'a [usize]) -> OffsetReader<'a> {
        let runs: Vec<_> = offsets
            .chunk_by(|a, b| a + 1 == *b)
            .map(|run| run[0]..run[0] + run.len())
            .collect();
        let are_long = runs.len() == 1 || runs.len() * RUN_MIN <= offsets.len();
        let runs = are_long.then_some(runs);
        OffsetReader { offsets, runs }
    }

    /// The values are copied to `buffer` unless all are neighbours.
    #[inline(always)]
    fn read<'b>(&self, values: &'b [bf16], buffer: &'b mut [bf16]) -> &'b [bf16] {
        match self.runs.as_deref() {
            Some([run]) => return &values[run.clone()],
            Some(runs) => {
                let mut at = 0;
                for run in runs {
                    buffer[at..][..run.len()].copy_from_slice(&values[run.clone()]);
                    at += run.len();
                }
            }
            None => {
                for (to, offset) in buffer.iter_mut().zip(self.offsets) {
                    *to = values[*offset];
                }
            }
        }
        &buffer[..self.offsets.len()]
    }
}

/// Writes the pairs of each row to one of `packed`.
#[inline(always)]
fn pack_rows<'a>(block: Matrix<'_, bf16>, packed: impl Iterator<Item = &'a mut [f32]>) {
    let reader = OffsetReader::new(block.columns);
    let mut buffer = [bf16::ZERO; BLOCK_DEPTH];
    for (row, packed) in block.rows.iter().zip(packed) {
        let values = reader.read(&block.values[*row..], &mut buffer);
        pair_up(values, packed.iter_mut());
    }
}

/// Writes the pairs of each [`GROUP_ROWS`] rows to one of `packed`, column by column.
#[inline(always)]
fn pack_columns<'a>(block: Matrix<'_, bf16>, packed: impl Iterator<Item = &'a mut [f32]>) {
    let zeros = [bf16::ZERO; GROUP_ROWS];
    let mut one = zeros;
    let mut other = zeros;
    for (rows, packed) in block.rows.chunks(GROUP_ROWS).zip(packed) {
        let reader = OffsetReader::new(rows);
        for (columns, packed) in block.columns.chunks(2).zip(packed.chunks_mut(GROUP_ROWS)) {
            let first = reader.read(&block.values[columns[0]..], &mut one);
            let second = match columns.get(1) {
                Some(column) => reader.read(&block.values[*column..], &mut other),
                None => &zeros,
            };
            interleave(first, second, packed);
        }
    }
}
