//! The matrix product of all kernels. It reads its left side through two tables of offsets, so a convolution needs no unfolded copy of
//! its images, and a transposed matrix no copy at all. General libraries cannot do the first.
//!
//! Source for the tiles and panels: Goto and van de Geijn 2008, "Anatomy of high-performance matrix multiplication".

use pulp::{Arch, Simd, WithSimd};

use super::panels::{BLOCK_DEPTH, Line, Packed, Panels};
use super::vector::{LANES, generate};

/// Rows of a tile. With 16 columns, its sums take 12 of the 16 registers of AVX2.
pub(super) const TILE_ROWS: usize = 6;
/// Panels that are used for all rows before the next ones. They take 256 KB, and stay in the second-level cache.
const BLOCK_PANELS: usize = 16;
/// Maximum number of rows that a thread computes at a time.
const BLOCK_ROWS: usize = 32 * TILE_ROWS;
/// Columns that are so many values apart compete for the same places in the caches. If several panels need them, they are gathered first.
const SCATTERED_MIN: usize = 128;
/// Smaller products, in multiplications, take less time than waking a thread.
const PARALLEL_MIN: usize = 1 << 20;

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

impl<T> Matrix<'_, T> {
    pub fn transposed(self) -> Self {
        Matrix {
            rows: self.columns,
            columns: self.rows,
            ..self
        }
    }
}

/// The row-major product, computed on all threads, with `bias` added to each row.
pub(super) fn product<P: Packed>(
    left: Matrix<'_, P::Value>,
    right: &P,
    bias: Option<&[f32]>,
) -> Vec<P::Value> {
    let (rows, width) = (left.rows.len(), right.width());
    let blocks = match rows * width * left.columns.len() < PARALLEL_MIN {
        true => 1,
        false => (rows.div_ceil(BLOCK_ROWS)).next_multiple_of(rayon::current_num_threads()),
    };
    let block = rows.div_ceil(blocks).next_multiple_of(TILE_ROWS);
    generate(
        rows * width,
        block * width,
        #[inline(always)]
        |start, output: &mut [P::Value]| {
            let rows = &left.rows[start / width..][..output.len() / width];
            right.multiply(Matrix { rows, ..left }, bias, output);
        },
    )
}

/// Adds `bias` to each row.
#[inline(always)]
pub(super) fn add_bias(bias: Option<&[f32]>, output: &mut [f32]) {
    let Some(bias) = bias else { return };
    for row in output.chunks_exact_mut(bias.len()) {
        row.iter_mut()
            .zip(bias)
            .for_each(|(value, bias)| *value += bias);
    }
}

/// Adds the product to the row-major `output`, on this thread. The result is the same bits with any instruction set.
#[inline(never)]
pub(super) fn add_product(left: Matrix<'_>, right: &Panels, output: &mut [f32]) {
    let operands = Operands {
        left,
        right: &right.lines,
        width: right.width,
        output,
    };
    Arch::new().dispatch(AddProduct(Fused, operands));
}

/// What the innermost loop does with a vector of each side.
pub(super) trait Step: Copy {
    fn add<S: Simd>(self, simd: S, left: S::f32s, right: S::f32s, sums: S::f32s) -> S::f32s;
}

/// A fused multiply-add in f32.
#[derive(Clone, Copy)]
struct Fused;

impl Step for Fused {
    #[inline(always)]
    fn add<S: Simd>(self, simd: S, left: S::f32s, right: S::f32s, sums: S::f32s) -> S::f32s {
        simd.mul_add_f32s(left, right, sums)
    }
}

/// The loops of a product. They only move the values of both sides, whose 32 bits mean what the [`Step`] makes of them.
pub(super) struct AddProduct<'a, T>(pub T, pub Operands<'a>);

pub(super) struct Operands<'a> {
    pub left: Matrix<'a>,
    /// As in [`Panels`].
    pub right: &'a [Line],
    pub width: usize,
    pub output: &'a mut [f32],
}

impl<T: Step> WithSimd for AddProduct<'_, T> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) {
        // As many sums as the registers hold.
        match S::F32_LANES {
            16 => self.run::<S, 1, 4>(simd),
            8 => self.run::<S, 2, 1>(simd),
            4 => self.run::<S, 4, 1>(simd),
            _ => unreachable!("the kernels need vectors"),
        }
    }
}

impl<T: Step> AddProduct<'_, T> {
    /// - `V`: the vectors in a line. `P`: the panels in a tile.
    #[inline(always)]
    fn run<S: Simd, const V: usize, const P: usize>(self, simd: S) {
        let AddProduct(step, operands) = self;
        let Matrix {
            values,
            rows,
            columns,
        } = operands.left;
        let width = operands.width;
        let panels = width.div_ceil(LANES);
        let is_scattered = matches!(columns, [a, b, ..] if a.abs_diff(*b) >= SCATTERED_MIN);
        let mut gathered = (is_scattered && panels >= 4).then(Gathered::new);
        for (block, columns) in columns.chunks(BLOCK_DEPTH).enumerate() {
            let span = columns.iter().max().map_or(0, |last| last + 1);
            let lines = |panel: usize| {
                &operands.right[block * BLOCK_DEPTH * panels + panel * columns.len()..]
                    [..columns.len()]
            };
            for first in (0..panels).step_by(BLOCK_PANELS) {
                let end = panels.min(first + BLOCK_PANELS);
                let outputs = operands.output.chunks_mut(TILE_ROWS * width);
                for (rows, output) in rows.chunks(TILE_ROWS).zip(outputs) {
                    // The last tile repeats its last row. With equal lengths, one check of bounds serves all rows.
                    let mut left = [&values[rows[rows.len() - 1]..][..span]; TILE_ROWS];
                    for (row, left) in left.iter_mut().enumerate() {
                        *left = &values[rows[row.min(rows.len() - 1)]..][..span];
                    }
                    let (left, columns) = match &mut gathered {
                        Some(gathered) => gathered.copy(left, columns),
                        None => (left, columns),
                    };
                    let mut panel = first;
                    while panel + P <= end {
                        let right = std::array::from_fn(|next| lines(panel + next));
                        let sums = tile::<S, V, P>(simd, step, left, columns, right);
                        add_tile(simd, &sums, &mut output[panel * LANES..], width, panel);
                        panel += P;
                    }
                    if P > 2 && panel + 2 <= end {
                        let right = [lines(panel), lines(panel + 1)];
                        let sums = tile::<S, V, 2>(simd, step, left, columns, right);
                        add_tile(simd, &sums, &mut output[panel * LANES..], width, panel);
                        panel += 2;
                    }
                    if P > 1 && panel < end {
                        let sums = tile::<S, V, 1>(simd, step, left, columns, [lines(panel)]);
                        add_tile(simd, &sums, &mut output[panel * LANES..], width, panel);
                    }
                }
            }
        }
    }
}

/// A copy of the left side of a tile, column by column.
struct Gathered {
    values: Vec<[f32; TILE_ROWS]>,
    columns: Vec<usize>,
}

impl Gathered {
    fn new() -> Gathered {
        Gathered {
            // With one more column, all rows can have the same length.
            values: vec![[0.0; TILE_ROWS]; BLOCK_DEPTH + 1],
            columns: offsets(BLOCK_DEPTH, TILE_ROWS),
        }
    }

    /// Returns the rows and the columns of the copy.
    #[inline(always)]
    fn copy(
        &mut self,
        rows: [&[f32]; TILE_ROWS],
        columns: &[usize],
    ) -> ([&[f32]; TILE_ROWS], &[usize]) {
        for (values, column) in self.values.iter_mut().zip(columns) {
            for (value, row) in values.iter_mut().zip(rows) {
                *value = row[*column];
            }
        }
        let values = self.values.as_flattened();
        let mut rows = [&values[..BLOCK_DEPTH * TILE_ROWS]; TILE_ROWS];
        for (index, row) in rows.iter_mut().enumerate() {
            *row = &values[index..][..BLOCK_DEPTH * TILE_ROWS];
        }
        (rows, &self.columns[..columns.len()])
    }
}

type Sums<S, const V: usize, const P: usize> = [[[<S as Simd>::f32s; V]; P]; TILE_ROWS];

#[inline(always)]
fn tile<S: Simd, const V: usize, const P: usize>(
    simd: S,
    step: impl Step,
    left: [&[f32]; TILE_ROWS],
    columns: &[usize],
    right: [&[Line]; P],
) -> Sums<S, V, P> {
    let mut sums = [[[simd.splat_f32s(0.0); V]; P]; TILE_ROWS];
    for (index, column) in columns.iter().enumerate() {
        let mut lines = [[simd.splat_f32s(0.0); V]; P];
        for (line, panel) in lines.iter_mut().zip(right) {
            line.copy_from_slice(S::as_simd_f32s(&panel[index].0).0);
        }
        for (sums, row) in sums.iter_mut().zip(left) {
            let value = simd.splat_f32s(row[*column]);
            for panel in 0..P {
                for vector in 0..V {
                    let sum = &mut sums[panel][vector];
                    *sum = step.add(simd, value, lines[panel][vector], *sum);
                }
            }
        }
    }
    sums
}

/// - `output`: starts at the first value of the tile, which is in the panel `first`.
#[inline(always)]
fn add_tile<S: Simd, const V: usize, const P: usize>(
    simd: S,
    sums: &Sums<S, V, P>,
    output: &mut [f32],
    width: usize,
    first: usize,
) {
    let is_whole = (first + P) * LANES <= width && output.len() > (TILE_ROWS - 1) * width;
    if !is_whole {
        let sums = *sums;
        let columns = (width - first * LANES).min(P * LANES);
        return add_part(bytemuck::cast_slice(&sums), columns, output, width);
    }
    for (row, sums) in sums.iter().enumerate() {
        let (output, _) = S::as_mut_simd_f32s(&mut output[row * width..][..P * LANES]);
        for (output, sum) in output.iter_mut().zip(sums.as_flattened()) {
            *output = simd.add_f32s(*output, *sum);
        }
    }
}

/// Adds the first `columns` of a tile at the edge of the output.
#[inline(never)]
fn add_part(sums: &[f32], columns: usize, output: &mut [f32], width: usize) {
    for (output, sums) in output
        .chunks_mut(width)
        .zip(sums.chunks(sums.len() / TILE_ROWS))
    {
        let pairs = output.iter_mut().zip(&sums[..columns]);
        pairs.for_each(|(output, sum)| *output += sum);
    }
}

/// Vectors of each width are emulated, so that this also covers AVX-512 and NEON.
#[test]
fn products_are_the_same_bits_with_any_vectors() {
    let numbers = |count| (0..count).map(|i| (i as f32).sin()).collect::<Vec<f32>>();
    for [rows, depth, width] in [
        [1, 1, 1],
        [6, 7, 32],
        [13, 300, 49],
        [7, 3, 290],
        [7, 5, 100],
    ] {
        let (values, right) = (numbers(rows * depth), numbers(depth * width));
        let left = Matrix {
            values: &values,
            rows: &offsets(rows, depth),
            columns: &offsets(depth, 1),
        };
        let panels = Panels::of(&right, width);
        let emulated = |run: fn(AddProduct<'_, Fused>)| {
            let mut result = vec![0.0; rows * width];
            let operands = Operands {
                left,
                right: &panels.lines,
                width,
                output: &mut result,
            };
            run(AddProduct(Fused, operands));
            result
        };
        let found = emulated(|task| task.with_simd(pulp::Scalar256b));
        assert_eq!(found, emulated(|task| task.with_simd(pulp::Scalar128b)));
        assert_eq!(found, emulated(|task| task.with_simd(pulp::Scalar512b)));
        for (at, found) in found.iter().enumerate() {
            let term = |k| values[at / width * depth + k] * right[k * width + at % width];
            let expected: f32 = (0..depth).map(term).sum();
            assert!((found - expected).abs() < 1e-4, "{found} {expected}");
        }
    }
}
