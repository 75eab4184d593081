//! The matrix product in bf16, with sums in f32.
//!
//! AVX-512's `vdpbf16ps` multiplies pairs of bf16, which take the 32 bits of one f32. So both sides are packed as pairs, and run through the
//! loops of the product in f32. The instruction adds the product of the upper halves first, and each pair has its earlier term there. The
//! bits are therefore those of the product in f32, except that the instruction treats subnormal numbers as zero. Other processors pack
//! the same pairs, and multiply them in f32.

mod instruction;
#[cfg(test)]
mod tests;

use std::ops::Range;

use burn::tensor::bf16;

use super::matmul::{Matrix, Operands, TILE_ROWS, add_bias, offsets};
use super::panels::{BLOCK_DEPTH, Line, Packed};
use super::vector::{LANES, generate, vectorized};

/// Pairs in a block of the sum.
const BLOCK_PAIRS: usize = BLOCK_DEPTH / 2;
/// Rows of the left side that are stored together, if they are packed column by column: whole tiles, and whole vectors.
const GROUP_ROWS: usize = 8 * TILE_ROWS;
/// Fewer neighbouring values are copied faster one by one.
const RUN_MIN: usize = 8;

#[inline(always)]
pub(super) fn widen(value: bf16) -> f32 {
    f32::from_bits(u32::from(value.to_bits()) << 16)
}

/// Rounds to the nearest bf16, and ties to the even one. Unlike `bf16::from_f32`, it has no branches.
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

/// Like [`super::panels::Panels`], but a line has two rows of the matrix.
pub(super) struct Pairs {
    lines: Vec<Line>,
    width: usize,
}

impl Packed for Pairs {
    type Value = bf16;

    fn of(values: &[bf16], width: usize) -> Pairs {
        let (panels, zeros) = (width.div_ceil(LANES), vec![bf16::ZERO; width]);
        let lines = generate(
            (values.len() / width).div_ceil(2) * panels,
            BLOCK_PAIRS * panels,
            #[inline(always)]
            |start, block: &mut [Line]| {
                let depth = block.len() / panels;
                let rows = values[start / panels * 2 * width..].chunks(2 * width);
                for (index, rows) in rows.take(depth).enumerate() {
                    let (first, second) = rows.split_at(width);
                    let second = if second.is_empty() { &zeros } else { second };
                    let (first, first_rest) = first.as_chunks::<LANES>();
                    let (second, second_rest) = second.as_chunks::<LANES>();
                    for (panel, (first, second)) in first.iter().zip(second).enumerate() {
                        interleave(first, second, &mut block[panel * depth + index].0);
                    }
                    let last = &mut block[(panels - 1) * depth + index].0;
                    interleave(first_rest, second_rest, last);
                }
            },
        );
        Pairs { lines, width }
    }

    fn of_transposed(values: &[bf16], depth: usize) -> Pairs {
        let width = values.len() / depth;
        let panels = width.div_ceil(LANES);
        let lines = generate(
            depth.div_ceil(2) * panels,
            BLOCK_PAIRS * panels,
            |start, block: &mut [Line]| {
                let first = start / panels * 2;
                let terms = first..depth.min(first + BLOCK_DEPTH);
                let parts = block.chunks_mut(block.len() / panels);
                for (part, rows) in parts.zip(values.chunks(depth * LANES)) {
                    for (lane, row) in (0..LANES).zip(rows.chunks_exact(depth)) {
                        let pairs = part.iter_mut().map(|line| &mut line.0[lane]);
                        pair_up(&row[terms.clone()], pairs);
                    }
                }
            },
        );
        Pairs { lines, width }
    }

    fn width(&self) -> usize {
        self.width
    }

    fn column_sums(&self) -> Vec<f32> {
        let panels = self.width.div_ceil(LANES);
        let mut sums = vec![Line::default(); panels];
        vectorized(
            #[inline(always)]
            || {
                for block in self.lines.chunks(BLOCK_PAIRS * panels) {
                    for (sum, part) in sums.iter_mut().zip(block.chunks(block.len() / panels)) {
                        let mut of_part = Line::default();
                        for line in part {
                            for (sum, pair) in of_part.0.iter_mut().zip(line.0) {
                                let [first, second] = halves(pair);
                                *sum = *sum + first + second;
                            }
                        }
                        *sum = sum.plus(of_part);
                    }
                }
            },
        );
        bytemuck::cast_slice(&sums)[..self.width].to_vec()
    }

    #[inline(always)]
    fn multiply(&self, left: Matrix<'_, bf16>, bias: Option<&[f32]>, output: &mut [bf16]) {
        let mut sums = vec![0.0; output.len()];
        add_bias(bias, &mut sums);
        self.add_product(left, &mut sums, &instruction::add_product);
        for (output, sum) in output.iter_mut().zip(sums) {
            *output = round(sum);
        }
    }
}

impl Pairs {
    /// Packs the left side block by block, and calls `add` with each.
    #[inline(always)]
    fn add_product(&self, left: Matrix<'_, bf16>, output: &mut [f32], add: &dyn Fn(Operands<'_>)) {
        let blocks = self.lines.chunks(BLOCK_PAIRS * self.width.div_ceil(LANES));
        let pairs = left.columns.len().div_ceil(2).min(BLOCK_PAIRS);
        let mut values = vec![0.0; left.rows.len().next_multiple_of(GROUP_ROWS) * pairs];
        // The copy runs in the direction in which more values are neighbours.
        let is_by_column = first_run(left.rows) > first_run(left.columns);
        let (rows, places) = match is_by_column {
            true => {
                let place = |row| row / GROUP_ROWS * GROUP_ROWS * pairs + row % GROUP_ROWS;
                let rows = (0..left.rows.len()).map(place).collect();
                (rows, offsets(pairs, GROUP_ROWS))
            }
            false => (offsets(left.rows.len(), pairs), offsets(pairs, 1)),
        };
        for (columns, right) in left.columns.chunks(BLOCK_DEPTH).zip(blocks) {
            let block = Matrix { columns, ..left };
            match is_by_column {
                true => pack_columns(block, values.chunks_mut(GROUP_ROWS * pairs)),
                false => pack_rows(block, values.chunks_mut(pairs)),
            }
            add(Operands {
                left: Matrix {
                    values: &values,
                    rows: &rows,
                    columns: &places[..columns.len().div_ceil(2)],
                },
                right,
                width: self.width,
                output: &mut *output,
            });
        }
    }
}

/// The number of offsets at the start that are neighbours.
fn first_run(offsets: &[usize]) -> usize {
    let neighbours = offsets.iter().zip(offsets[0]..);
    neighbours.take_while(|(a, b)| **a == *b).count()
}

/// Reads the values at some offsets, from any position.
struct Reader<'a> {
    offsets: &'a [usize],
    /// The same offsets, if enough of them are neighbours.
    runs: Option<Vec<Range<usize>>>,
}

impl<'a> Reader<'a> {
    fn new(offsets: &'a [usize]) -> Reader<'a> {
        let runs = offsets.chunk_by(|a, b| a + 1 == *b);
        let runs: Vec<_> = runs.map(|run| run[0]..run[0] + run.len()).collect();
        let are_long = runs.len() == 1 || runs.len() * RUN_MIN <= offsets.len();
        let runs = are_long.then_some(runs);
        Reader { offsets, runs }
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
    let (reader, mut buffer) = (Reader::new(block.columns), [bf16::ZERO; BLOCK_DEPTH]);
    for (row, packed) in block.rows.iter().zip(packed) {
        let values = reader.read(&block.values[*row..], &mut buffer);
        pair_up(values, packed.iter_mut());
    }
}

/// Writes the pairs of each [`GROUP_ROWS`] rows to one of `packed`, column by column.
#[inline(always)]
fn pack_columns<'a>(block: Matrix<'_, bf16>, packed: impl Iterator<Item = &'a mut [f32]>) {
    let zeros = [bf16::ZERO; GROUP_ROWS];
    let (mut one, mut other) = (zeros, zeros);
    for (rows, packed) in block.rows.chunks(GROUP_ROWS).zip(packed) {
        let reader = Reader::new(rows);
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
