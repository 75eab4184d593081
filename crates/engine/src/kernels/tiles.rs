//! The innermost loops of the matrix product. They add the terms of one block to a tile of the
//! output, whose sums are in registers.
//!
//! The left side of a tile is copied first, so that the loop over the terms finds each value at a
//! constant distance from one address. A narrow product uses each value too seldom to pay for that
//! copy; see [`narrow`].

mod narrow;

use std::slice;

use pulp::{Arch, Simd, WithSimd};

use super::lines::{Cache, Line, prefetch};
use super::matmul::Matrix;
use super::vector::{LANES, unrolled};

/// The rows of the largest tile. The rows of all other tiles divide this number.
pub(super) const TILE_ROWS: usize = 12;
/// The columns of the largest tile: two panels.
pub(super) const TILE_COLUMNS: usize = 2 * LANES;
/// The rows of a tile at the end of the output, if no more are left.
const SHORT_ROWS: usize = 4;
/// A left side that is stored by columns is copied for so many rows at a time, so that whole cache
/// lines are used.
pub(super) const GROUP_ROWS: usize = 4 * TILE_ROWS;
/// Values of the left side that are prefetched together, while [`LANES`] terms are added.
const PREFETCH_VALUES: usize = 4 * LANES;
/// With fewer panels, prefetching the next rows of the left side costs more time than it saves.
const PREFETCH_PANELS_MIN: usize = 5;
/// The right side is prefetched from the second-level cache so many terms ahead.
const PREFETCH_TERMS: usize = 8;

/// One block of a product.
pub(super) struct Operands<'a, 'b> {
    /// Has one column for each term.
    pub left: Matrix<'a>,
    /// As [`super::panels::with_panels`] packs it.
    pub right: &'a [Line],
    /// The rows to which the product is added.
    pub output: &'a mut [&'b mut [f32]],
}

/// Adds the product to the output, on this thread. Each sum starts at zero and gets its terms in
/// their order.
#[inline(never)]
pub(super) fn add_block(operands: Operands<'_, '_>) {
    Arch::new().dispatch(AddBlock(Fused, operands));
}

/// What the innermost loop does with a vector of each side.
pub(super) trait Step: Copy {
    fn add<S: Simd>(self, simd: S, left: S::f32s, right: S::f32s, sums: S::f32s) -> S::f32s;

    /// Runs `work` with the instructions that [`Step::add`] needs.
    #[inline(always)]
    fn vectorize<S: Simd>(self, simd: S, work: impl FnOnce()) {
        simd.vectorize(work);
    }
}

/// A fused multiply-add in f32.
#[derive(Clone, Copy)]
pub(super) struct Fused;

impl Step for Fused {
    #[inline(always)]
    fn add<S: Simd>(self, simd: S, left: S::f32s, right: S::f32s, sums: S::f32s) -> S::f32s {
        simd.mul_add_f32s(left, right, sums)
    }
}

/// The loops of [`add_block`]. They only move the values of both sides, whose 32 bits mean what the
/// [`Step`] makes of them.
pub(super) struct AddBlock<'a, 'b, T>(pub T, pub Operands<'a, 'b>);

impl<T: Step> WithSimd for AddBlock<'_, '_, T> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) {
        let AddBlock(step, operands) = self;
        // As many sums as the registers hold: 24 of 32 with AVX-512 and NEON, and 12 of 16 with
        // AVX2. The constant conditions keep the loops for other vectors from being compiled.
        if const { S::F32_LANES == 16 } {
            Tiles::<S, T, 12, 2, 1> { simd, step }.add(operands);
        } else if const { S::F32_LANES == 8 } {
            Tiles::<S, T, 6, 1, 2> { simd, step }.add(operands);
        } else if const { S::F32_LANES == 4 } {
            Tiles::<S, T, 6, 1, 4> { simd, step }.add(operands);
        } else {
            unreachable!("the kernels need vectors");
        }
    }
}

/// The loops for tiles of `R` rows and `P` panels. A line has `V` vectors.
#[derive(Clone, Copy)]
struct Tiles<S, T, const R: usize, const P: usize, const V: usize> {
    simd: S,
    step: T,
}

/// The copy of the left side for `R` rows.
#[derive(Clone, Copy)]
struct Left<'a, const R: usize> {
    /// Each piece has [`LANES`] terms. The loops get the distances between its rows and between its
    /// terms as constants.
    pieces: &'a [[Line; R]],
    /// The original left side, and the offsets in it that the next copy will read.
    next: (&'a [f32], &'a [usize]),
}

impl<S: Simd, T: Step, const R: usize, const P: usize, const V: usize> Tiles<S, T, R, P, V> {
    #[inline(always)]
    fn add(self, operands: Operands<'_, '_>) {
        if narrow::is_faster(&operands) {
            return self.add_in_place(operands);
        }
        if operands.left.is_by_column() {
            self.add_by_columns(operands.left, operands.right, operands.output);
        } else {
            self.add_by_rows(operands.left, operands.right, operands.output);
        }
    }

    /// Copies the left side row by row: each line of a piece has the terms of one row.
    #[inline(always)]
    fn add_by_rows(self, left: Matrix<'_>, right: &[Line], output: &mut [&mut [f32]]) {
        let Matrix {
            values,
            rows,
            columns,
        } = left;
        let runs: Vec<bool> = columns
            .chunks(LANES)
            .map(|columns| is_run(columns, LANES))
            .collect();
        let mut pieces = vec![[Line::default(); R]; runs.len()];
        let mut next = Vec::new();
        let prefetches = right.len() >= PREFETCH_PANELS_MIN * columns.len();

        for (tile, (own_rows, output)) in rows.chunks(R).zip(output.chunks_mut(R)).enumerate() {
            for ((piece, columns), is_run) in
                pieces.iter_mut().zip(columns.chunks(LANES)).zip(&runs)
            {
                if *is_run {
                    let values = &values[columns[0]..];
                    for (line, row) in piece.iter_mut().zip(own_rows) {
                        line.0.copy_from_slice(&values[*row..*row + LANES]);
                    }
                    continue;
                }
                for (lane, column) in (0..LANES).zip(columns) {
                    let values = &values[*column..];
                    for (line, row) in piece.iter_mut().zip(own_rows) {
                        line.0[lane] = values[*row];
                    }
                }
            }

            next.clear();
            let next_rows = rows.chunks(R).nth(tile + 1).filter(|_| prefetches);
            for row in next_rows.unwrap_or_default() {
                next.extend(columns.chunks(PREFETCH_VALUES).map(|part| row + part[0]));
            }

            let mut left = Left {
                pieces: &pieces,
                next: (values, &next),
            };
            self.add_tiles::<LANES, 1>(&mut left, columns.len(), right, output);
        }
    }

    /// Copies the left side column by column: in a piece, the `R` values of each term are
    /// neighbours.
    #[inline(always)]
    fn add_by_columns(self, left: Matrix<'_>, right: &[Line], output: &mut [&mut [f32]]) {
        let Matrix {
            values,
            rows,
            columns,
        } = left;
        let of_tile = columns.len().div_ceil(LANES);
        let tiles = rows.len().min(GROUP_ROWS).div_ceil(R);
        let mut pieces = vec![[Line::default(); R]; tiles * of_tile];
        let mut next = Vec::new();
        let groups = rows.chunks(GROUP_ROWS).zip(output.chunks_mut(GROUP_ROWS));
        for (group, (own_rows, output)) in groups.enumerate() {
            for (rows, pieces) in own_rows.chunks(R).zip(pieces.chunks_mut(of_tile)) {
                let (terms, _) =
                    bytemuck::cast_slice_mut(pieces.as_flattened_mut()).as_chunks_mut::<R>();
                if is_run(rows, R) {
                    let values = &values[rows[0]..];
                    for (term, column) in terms.iter_mut().zip(columns) {
                        term.copy_from_slice(&values[*column..*column + R]);
                    }
                    continue;
                }
                for (index, row) in (0..R).zip(rows) {
                    let values = &values[*row..];
                    for (term, column) in terms.iter_mut().zip(columns) {
                        term[index] = values[*column];
                    }
                }
            }

            next.clear();
            if let Some(row) = rows.get((group + 1) * GROUP_ROWS) {
                next.extend(columns.iter().map(|column| row + column));
            }

            let mut left = Left {
                pieces: &[],
                next: (values, &next),
            };
            for (pieces, output) in pieces.chunks(of_tile).zip(output.chunks_mut(R)) {
                left.pieces = pieces;
                self.add_tiles::<1, R>(&mut left, columns.len(), right, output);
            }
        }
    }

    /// Adds all tiles of up to `R` rows. In a piece of `left`, rows are `ROW` values apart, and
    /// terms `TERM`.
    #[inline(always)]
    fn add_tiles<const ROW: usize, const TERM: usize>(
        self,
        left: &mut Left<'_, R>,
        terms: usize,
        right: &[Line],
        output: &mut [&mut [f32]],
    ) {
        for (first, right) in (0..).step_by(P * LANES).zip(right.chunks(P * terms)) {
            let (tile, rows, columns): (Tile<Self, R>, _, _) = if right.len() < P * terms {
                (Self::add_tile::<R, 1, ROW, TERM>, R, LANES)
            } else if output.len() <= SHORT_ROWS {
                (
                    Self::add_tile::<SHORT_ROWS, P, ROW, TERM>,
                    SHORT_ROWS,
                    P * LANES,
                )
            } else {
                (Self::add_tile::<R, P, ROW, TERM>, R, P * LANES)
            };
            if output.len() == rows && first + columns <= output[0].len() {
                tile(self, left, right, output, first);
            } else {
                // The tile reaches over the edge of the output.
                let mut sums = [[0.0; TILE_COLUMNS]; R];
                let mut sum_rows = sums.each_mut().map(|row| &mut row[..]);
                tile(self, left, right, &mut sum_rows, 0);
                for (output, sums) in output.iter_mut().zip(&sums) {
                    let pairs = output[first..].iter_mut().zip(&sums[..columns]);
                    pairs.for_each(|(output, sum)| *output += sum);
                }
            }
            // The tile has prefetched one offset for each piece.
            left.next.1 = left.next.1.get(left.pieces.len()..).unwrap_or_default();
        }
    }

    /// Adds a tile of `H` rows and `W` panels, which begins at the column `first`.
    ///
    /// This is a function of its own, and its loops cannot panic. Otherwise the compiler moves sums
    /// out of their registers.
    #[inline(never)]
    fn add_tile<const H: usize, const W: usize, const ROW: usize, const TERM: usize>(
        self,
        left: &Left<'_, R>,
        right: &[Line],
        output: &mut [&mut [f32]],
        first: usize,
    ) {
        self.step.vectorize(
            self.simd,
            #[inline(always)]
            move || {
                let terms = right.len() / W;
                let output = &mut output[..H];
                // With one panel, both are the same.
                let (one, one_rest) = right[..terms].as_chunks::<LANES>();
                let (other, other_rest) = right[right.len() - terms..].as_chunks::<LANES>();
                let last = &left.pieces[left.pieces.len() - 1];
                let mut sums = [[[self.simd.splat_f32s(0.0); V]; W]; H];
                for (index, (piece, (one, other))) in
                    left.pieces.iter().zip(one.iter().zip(other)).enumerate()
                {
                    // Prefetches are spread over the pieces, because the processor waits if too
                    // many are under way.
                    if let Some(row) = output.get(index) {
                        // A row of the output is not aligned, so it touches one more cache line.
                        (0..=W).for_each(|line| prefetch(row, first + line * LANES, Cache::Second));
                    }
                    if let (values, Some(at)) = (left.next.0, left.next.1.get(index)) {
                        (0..PREFETCH_VALUES / LANES).for_each(|line| {
                            prefetch(values, at.wrapping_add(line * LANES), Cache::Second)
                        });
                    }
                    self.add_piece::<H, W, ROW, TERM>(piece, [one, other], &mut sums);
                }
                self.add_piece::<H, W, ROW, TERM>(last, [one_rest, other_rest], &mut sums);
                unrolled::<H>(
                    #[inline(always)]
                    |row| self.add_sums(sums[row], &mut output[row][first..]),
                );
            },
        );
    }

    /// Adds up to [`LANES`] terms to the sums.
    #[inline(always)]
    fn add_piece<const H: usize, const W: usize, const ROW: usize, const TERM: usize>(
        self,
        piece: &[Line; R],
        [one, other]: [&[Line]; 2],
        sums: &mut [[[S::f32s; V]; W]; H],
    ) {
        let left: &[f32] = bytemuck::cast_slice(piece);
        for term in 0..one.len().min(other.len()) {
            let one = &one[term];
            let other = &other[term];
            let right = [one.vectors::<S, V>(), other.vectors::<S, V>()];
            prefetch(slice::from_ref(one), PREFETCH_TERMS, Cache::First);
            if W > 1 {
                prefetch(slice::from_ref(other), PREFETCH_TERMS, Cache::First);
            }
            unrolled::<H>(
                #[inline(always)]
                |row| self.add_term(left[row * ROW + term % LANES * TERM], right, &mut sums[row]),
            );
        }
    }

    /// Adds one term to the sums of a row.
    #[inline(always)]
    fn add_term<const W: usize>(
        self,
        left: f32,
        right: [[S::f32s; V]; 2],
        sums: &mut [[S::f32s; V]; W],
    ) {
        let left = self.simd.splat_f32s(left);
        for panel in 0..W {
            for vector in 0..V {
                let sum = &mut sums[panel][vector];
                *sum = self.step.add(self.simd, left, right[panel][vector], *sum);
            }
        }
    }

    /// Adds the sums of a row to the first `W` lines of `output`.
    #[inline(always)]
    fn add_sums<const W: usize>(self, sums: [[S::f32s; V]; W], output: &mut [f32]) {
        let (output, _) = S::as_mut_simd_f32s(&mut output[..W * LANES]);
        for panel in 0..W {
            for vector in 0..V {
                let value = &mut output[panel * V + vector];
                *value = self.simd.add_f32s(*value, sums[panel][vector]);
            }
        }
    }
}

/// [`Tiles::add_tile`] for one size of tile.
type Tile<T, const R: usize> = fn(T, &Left<'_, R>, &[Line], &mut [&mut [f32]], usize);

/// Whether these are the offsets of `length` neighbours.
fn is_run(offsets: &[usize], length: usize) -> bool {
    offsets.len() == length && offsets.iter().zip(offsets[0]..).all(|(a, b)| *a == b)
}
