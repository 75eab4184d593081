//! Adds up the derivatives of rows for each bin of the columns that a tree uses.

use std::cell::Cell;

use rayon::prelude::*;

use super::split::Sums;
use super::table::{LANES, Table};
use crate::numbers::threads::threads;

/// With fewer values (rows times columns), work stays on its thread.
const PARALLEL_VALUES_MIN: usize = 1 << 16;
/// More rows are divided, so that a table with few columns uses all threads too.
const TASK_ROWS_MAX: usize = 1 << 15;
/// The bins of this many rows are fetched before they are used.
const BLOCK_ROWS: usize = 256;
/// Unused bins after those of a tile.
const PADDING: usize = 256;

/// The columns that a tree uses, and where their bins are in a histogram.
pub(super) struct HistogramLayout<'a> {
    /// The index of each column in the table, and its bins.
    pub columns: Vec<(usize, std::ops::Range<usize>)>,
    tiles: Vec<BinTile<'a>>,
    has_threads: bool,
}

struct BinTile<'a> {
    rows: &'a [[u8; LANES]],
    /// The lanes that are used, each with its first bin among those of the tile.
    lanes: Vec<(usize, usize)>,
    /// Its part of a histogram.
    bins: std::ops::Range<usize>,
}

impl<'a> HistogramLayout<'a> {
    /// - `columns`: in ascending order.
    pub fn new(table: &'a Table, columns: &[usize]) -> HistogramLayout<'a> {
        let mut layout = HistogramLayout {
            columns: Vec::new(),
            tiles: Vec::new(),
            has_threads: threads() > 1,
        };
        let mut start = 0;
        for columns in columns.chunk_by(|a, b| a / LANES == b / LANES) {
            let mut tile = BinTile {
                rows: &table.tiles[columns[0] / LANES],
                lanes: Vec::new(),
                bins: start..start,
            };
            for column in columns {
                let bins = table.columns[*column].bins.count();
                layout.columns.push((*column, start..start + bins));
                tile.lanes.push((column % LANES, tile.bins.len()));
                tile.bins.end += bins;
                start += bins;
            }
            layout.tiles.push(tile);
        }
        layout
    }

    /// Whether this many rows are worth other threads.
    pub fn is_parallel(&self, rows: usize) -> bool {
        self.has_threads && rows * self.columns.len() >= PARALLEL_VALUES_MIN
    }

    /// The histogram of some rows. It ends with [`PADDING`].
    ///
    /// - `derivatives`: those of all rows of the table.
    pub fn histogram(&self, rows: &[u32], derivatives: &[Sums]) -> Vec<Sums> {
        if rows.len() > TASK_ROWS_MAX {
            let (first, second) = rows.split_at(rows.len() / 2);
            let of = |rows| move || self.histogram(rows, derivatives);
            let (mut sum, other) = join(self.has_threads, of(first), of(second));
            sum.iter_mut()
                .zip(other)
                .for_each(|(sum, bin)| *sum = *sum + bin);
            return sum;
        }
        let derivatives: Vec<Sums> = rows.iter().map(|row| derivatives[*row as usize]).collect();
        let bins = self.columns.last().map_or(0, |(_, bins)| bins.end);
        let mut histogram = vec![Sums::default(); bins + PADDING];
        if self.is_parallel(rows.len()) {
            let of_tile = |tile: &BinTile<'_>| {
                let mut bins = vec![Sums::default(); tile.bins.len() + PADDING];
                tile.fill(rows, &derivatives, &mut bins);
                bins
            };
            let parts: Vec<_> = self.tiles.par_iter().map(of_tile).collect();
            for (tile, part) in self.tiles.iter().zip(parts) {
                histogram[tile.bins.clone()].copy_from_slice(&part[..tile.bins.len()]);
            }
        } else {
            for tile in &self.tiles {
                tile.fill(rows, &derivatives, &mut histogram[tile.bins.start..]);
            }
        }
        histogram
    }
}

impl BinTile<'_> {
    fn fill(&self, rows: &[u32], derivatives: &[Sums], bins: &mut [Sums]) {
        // With a constant number of lanes, the inner loop is unrolled.
        match self.lanes.len() {
            1 => self.fill_lanes::<1>(rows, derivatives, bins),
            2 => self.fill_lanes::<2>(rows, derivatives, bins),
            3 => self.fill_lanes::<3>(rows, derivatives, bins),
            4 => self.fill_lanes::<4>(rows, derivatives, bins),
            5 => self.fill_lanes::<5>(rows, derivatives, bins),
            6 => self.fill_lanes::<6>(rows, derivatives, bins),
            7 => self.fill_lanes::<7>(rows, derivatives, bins),
            _ => self.fill_lanes::<LANES>(rows, derivatives, bins),
        }
    }

    /// - `bins`: begins with those of this tile, and has [`PADDING`] after them.
    fn fill_lanes<const N: usize>(&self, rows: &[u32], derivatives: &[Sums], bins: &mut [Sums]) {
        // With a bin for each value of a byte, the inner loop needs no check of bounds. These
        // windows overlap, so they are cells.
        let bins = Cell::from_mut(bins).as_slice_of_cells();
        let lanes: [(usize, &[Cell<Sums>]); N] = std::array::from_fn(|i| {
            let (lane, first) = self.lanes[i];
            let lane = if N == LANES { i } else { lane % LANES };
            (lane, &bins[first..first + 256])
        });
        let mut block = [[0; LANES]; BLOCK_ROWS];
        for (rows, derivatives) in rows.chunks(BLOCK_ROWS).zip(derivatives.chunks(BLOCK_ROWS)) {
            // Most of these rows are not in the cache. In a loop that does nothing else, the
            // processor fetches many at the same time.
            for (copy, row) in block.iter_mut().zip(rows) {
                *copy = self.rows[*row as usize];
            }
            for (row, derivatives) in block.iter().zip(derivatives) {
                let derivatives = *derivatives;
                for (lane, bins) in lanes {
                    let bin = &bins[usize::from(row[lane])];
                    bin.set(bin.get() + derivatives);
                }
            }
        }
    }
}

/// Runs two tasks, at the same time if `is_parallel`.
pub(super) fn join<T: Send>(
    is_parallel: bool,
    first: impl FnOnce() -> T + Send,
    second: impl FnOnce() -> T + Send,
) -> (T, T) {
    if is_parallel {
        rayon::join(first, second)
    } else {
        (first(), second())
    }
}
