//! The order of data that has too few chunks for lanes.
//!
//! Blocks of 4,096 rows are permuted and grouped into windows of `window_blocks` blocks; then the
//! rows inside each window are permuted. Reading a window touches only its blocks, and any step can
//! be computed without the steps before it.

use bonfire_spec::dataset::BLOCK_ROWS;

use crate::permute::{Permutation, key};

/// The order of all epochs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct BlockOrder {
    rows: u64,
    blocks: u64,
    window: u64,
    seed: u64,
}

impl BlockOrder {
    /// - `rows`: the number of training rows.
    /// - `window_blocks`: the number of blocks that are shuffled together, if there are so many.
    pub fn new(rows: u64, window_blocks: u64, seed: u64) -> BlockOrder {
        let blocks = rows.div_ceil(BLOCK_ROWS);
        BlockOrder {
            rows,
            blocks,
            window: window_blocks.clamp(1, blocks.max(1)),
            seed,
        }
    }

    pub fn rows(&self) -> u64 {
        self.rows
    }

    pub fn window_rows(&self) -> u64 {
        self.window * BLOCK_ROWS
    }

    /// The order of one epoch.
    pub fn epoch(&self, epoch: u32) -> BlockEpoch {
        let key = key(&[self.seed, epoch.into()]);
        let blocks = Permutation::new(self.blocks, key);
        let last = self.blocks.saturating_sub(1);
        BlockEpoch {
            order: *self,
            key,
            blocks,
            short_block: blocks.invert(last),
            missing_rows: self.blocks * BLOCK_ROWS - self.rows,
        }
    }
}

/// The order of one epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct BlockEpoch {
    order: BlockOrder,
    key: u64,
    blocks: Permutation,
    /// The position of the last block, which may have fewer rows, among the permuted blocks.
    short_block: u64,
    /// Number of rows that the last block lacks to be full.
    missing_rows: u64,
}

impl BlockEpoch {
    /// The row at a position: a bijection of `0..rows`. Positions past the end wrap around.
    pub fn row(&self, position: u64) -> u64 {
        let order = &self.order;
        if order.rows == 0 {
            return 0;
        }
        let position = position % order.rows;
        let window = self.window(position);
        let first = window * order.window;
        let last = (first + order.window).min(order.blocks);
        let start = self.rows_in(first);
        let rows = self.rows_in(last) - start;
        let row_in_window =
            Permutation::new(rows, key(&[self.key, window])).apply(position - start);
        // Rows after the short block are moved back by its missing rows, as if all blocks were
        // full.
        let is_after_short_block = self.short_block >= first
            && self.short_block < last
            && row_in_window >= (self.short_block - first + 1) * BLOCK_ROWS - self.missing_rows;
        let padded_row = if is_after_short_block {
            row_in_window + self.missing_rows
        } else {
            row_in_window
        };
        self.blocks.apply(first + padded_row / BLOCK_ROWS) * BLOCK_ROWS + padded_row % BLOCK_ROWS
    }

    /// The number of the window to which a position belongs.
    pub fn window(&self, position: u64) -> u64 {
        // The rows after the short block come earlier by less than a block, so by at most one
        // window.
        let window = position / (self.order.window * BLOCK_ROWS);
        window + u64::from(position >= self.rows_in((window + 1) * self.order.window))
    }

    /// Rows in the first `count` permuted blocks.
    fn rows_in(&self, count: u64) -> u64 {
        let count = count.min(self.order.blocks);
        count * BLOCK_ROWS
            - if self.short_block < count {
                self.missing_rows
            } else {
                0
            }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    #[track_caller]
    fn check_bijection(rows: u64, window: u64, seed: u64, epoch: u32) {
        let order = BlockOrder::new(rows, window, seed).epoch(epoch);
        let mut seen = vec![false; usize::try_from(rows).unwrap()];
        for position in 0..rows {
            let row = usize::try_from(order.row(position)).unwrap();
            assert!(
                !std::mem::replace(&mut seen[row], true),
                "rows={rows} window={window} row {row} twice"
            );
        }
    }

    // I8: the order gives each sample index once an epoch.
    #[test]
    fn each_row_once_an_epoch_for_many_sizes() {
        let edges = [
            1, 2, 3, 100, 4_095, 4_096, 4_097, 8_191, 8_192, 8_193, 12_289, 20_479, 40_960, 50_001,
        ];
        for rows in edges {
            for window in [1, 2, 3, 5, 1_000] {
                check_bijection(rows, window, rows, 2);
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]
        #[test]
        fn each_row_once_an_epoch(rows in 1_u64..30_000, window in 1_u64..9, seed: u64, epoch: u32) {
            check_bijection(rows, window, seed, epoch);
        }
    }

    #[test]
    fn a_window_reads_only_its_blocks() {
        let rows = 10 * BLOCK_ROWS + 17;
        let window = 3;
        let order = BlockOrder::new(rows, window, 5).epoch(0);
        let blocks: std::collections::BTreeSet<u64> = (0..2 * BLOCK_ROWS)
            .map(|p| order.row(p) / BLOCK_ROWS)
            .collect();
        assert!(blocks.len() <= 4, "{blocks:?}");
    }

    #[test]
    fn order_depends_on_seed_and_epoch_alone() {
        let first_rows = |seed, epoch| {
            (0..50)
                .map(|p| BlockOrder::new(1_437, 1, seed).epoch(epoch).row(p))
                .collect::<Vec<_>>()
        };
        assert_eq!(first_rows(1, 0), first_rows(1, 0));
        assert_ne!(first_rows(1, 0), first_rows(1, 1));
        assert_ne!(first_rows(1, 0), first_rows(2, 0));
    }

    #[test]
    fn order_is_the_same_in_all_versions() {
        // These numbers are part of every trial's result: a change here breaks exact resume.
        let order = BlockOrder::new(1_437, 1, 7).epoch(3);
        let rows: Vec<u64> = (0..6).map(|p| order.row(p)).collect();
        assert_eq!(rows, EXPECTED_ROWS);
    }
    const EXPECTED_ROWS: [u64; 6] = [1124, 217, 1391, 897, 1032, 254];
}
