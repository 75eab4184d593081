//! The order in which a trial reads its rows: a pure function of seed, epoch and position that
//! needs constant memory.
//!
//! It depends neither on the workers nor on the number of virtual shards, and any step can be
//! computed without the steps before it.

mod blocks;
mod lanes;

use std::ops::Range;

use bonfire_spec::dataset::PreparedManifest;
use bonfire_spec::spec::{Shuffle, Spec};
use bonfire_spec::validate::batches_per_epoch;

use crate::checksums::chunk_rows;
use blocks::{BlockEpoch, BlockOrder};
use lanes::{Batches, LaneEpoch, LaneOrder};

/// The positions that virtual shard `shard` of `v` gets from a batch of `b` samples that begins at
/// position `batch_start`.
pub fn shard_positions(batch_start: u64, b: u64, shard: u32, v: u32) -> Range<u64> {
    let v = u128::from(v.max(1));
    // The result is at most b, so it fits a u64.
    let cut = |s: u32| (u128::from(s) * u128::from(b) / v).min(b.into()) as u64;
    batch_start + cut(shard)..batch_start + cut(shard.saturating_add(1))
}

/// The order of all epochs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Order(Kind);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Blocks(BlockOrder),
    Lanes(LaneOrder),
}

impl Order {
    /// The order of the training rows of a trial.
    pub fn of(spec: &Spec, manifest: &PreparedManifest) -> Order {
        let rows = manifest.train.rows;
        let row_bytes = u64::from(manifest.row_bytes);
        let data = spec.data.as_ref();
        let shuffle = data.map_or(Shuffle::Auto, |data| data.shuffle);
        let batches = Batches {
            rows,
            size: data.map_or(1, |data| data.batch.max(1).into()),
            count: batches_per_epoch(spec, rows),
            per_step: spec
                .train
                .strategy
                .map_or(1, |s| s.inner_steps.max(1).into()),
        };
        match LaneOrder::new(batches, chunk_rows(row_bytes), shuffle, spec.train.seed) {
            Some(lanes) if !spec.model.is_trees() => Order(Kind::Lanes(lanes)),
            _ => {
                let window = match shuffle {
                    Shuffle::Auto => u64::MAX,
                    Shuffle::Blocks(blocks) => blocks.into(),
                };
                Order::of_blocks(rows, window, spec.train.seed)
            }
        }
    }

    pub(crate) fn of_blocks(rows: u64, window_blocks: u64, seed: u64) -> Order {
        Order(Kind::Blocks(BlockOrder::new(rows, window_blocks, seed)))
    }

    pub fn rows(&self) -> u64 {
        match &self.0 {
            Kind::Blocks(order) => order.rows(),
            Kind::Lanes(order) => order.rows(),
        }
    }

    /// Whether each virtual shard reads its own part of the stored rows in an epoch.
    pub fn has_lanes(&self) -> bool {
        matches!(self.0, Kind::Lanes(_))
    }

    /// No window has more rows.
    pub fn window_rows(&self) -> u64 {
        match &self.0 {
            Kind::Blocks(order) => order.window_rows(),
            Kind::Lanes(order) => order.window_rows(),
        }
    }

    /// The order of one epoch.
    pub(crate) fn epoch(&self, epoch: u32) -> EpochOrder {
        EpochOrder(match &self.0 {
            Kind::Blocks(order) => EpochKind::Blocks(order.epoch(epoch)),
            Kind::Lanes(order) => EpochKind::Lanes(order.epoch(epoch)),
        })
    }
}

/// The order of one epoch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EpochOrder(EpochKind);

#[derive(Clone, Copy, Debug)]
enum EpochKind {
    Blocks(BlockEpoch),
    Lanes(LaneEpoch),
}

impl EpochOrder {
    /// The row at a position: a bijection of `0..rows`. Positions past the end wrap around.
    pub fn row(&self, position: u64) -> u64 {
        match &self.0 {
            EpochKind::Blocks(order) => order.row(position),
            EpochKind::Lanes(order) => order.row(position),
        }
    }

    /// The number of the window to which a position belongs. Only the rows of a window are shuffled
    /// together.
    pub fn window(&self, position: u64) -> u64 {
        match &self.0 {
            EpochKind::Blocks(order) => order.window(position),
            EpochKind::Lanes(order) => order.window(position),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_cover_a_batch() {
        for (b, v) in [(64, 1), (64, 4), (37, 4), (3, 8), (0, 4), (u64::MAX / 2, 3)] {
            let mut next = 1_000;
            for shard in 0..v {
                let range = shard_positions(1_000, b, shard, v);
                assert_eq!(range.start, next, "b={b} v={v} shard={shard}");
                next = range.end;
            }
            assert_eq!(next, 1_000 + b);
        }
        assert_eq!(shard_positions(0, 10, 1, 4), 2..5);
    }
}
