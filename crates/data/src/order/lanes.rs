//! The order of large data, in which each virtual shard has a part of the stored rows to itself.
//!
//! 1. The chunks, which are the units of a download, are dealt to the windows of the epoch: of any
//!    `windows` neighbours, each window gets one. So a window is an even sample of the whole data,
//!    also if that is sorted. Within a window, the chunks are permuted.
//! 2. This sequence of rows is cut into the windows, which consist of whole steps, and each window
//!    into [`LANES`] stretches.
//! 3. Each batch is cut into as many parts. Part l takes its rows from stretch l, at random.
//!
//! A virtual shard is a range of a batch, and so of the lanes: exactly if their number is a power
//! of two up to [`LANES`]. Otherwise neighbours share a lane. The order does not depend on that
//! number, which may therefore change within an epoch.

#[cfg(test)]
mod tests;

use bonfire_spec::dataset::BLOCK_ROWS;
use bonfire_spec::spec::Shuffle;

use crate::permute::{Permutation, key};

/// Also the minimum number of chunks in the data and in a window. With fewer, a shard of sorted
/// rows would see too few classes.
const LANES: u64 = 256;
/// A window of `auto` has at most about this many chunks, which is at most 1 GiB unless a chunk is
/// a single row.
const AUTO_CHUNKS: u64 = 4_096;

/// How an epoch is divided.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Batches {
    pub rows: u64,
    /// Rows in each batch but the last, which takes all remaining ones.
    pub size: u64,
    pub count: u64,
    /// Batches in each step but the last.
    pub per_step: u64,
}

impl Batches {
    fn steps(&self) -> u64 {
        self.count.div_ceil(self.per_step)
    }

    fn last_size(&self) -> u64 {
        self.rows - (self.count - 1) * self.size
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct LaneOrder {
    batches: Batches,
    chunk_rows: u64,
    /// Number of full chunks. The rows after them stay at the end of the sequence.
    chunks: u64,
    windows: u64,
    seed: u64,
}

impl LaneOrder {
    /// `None` if there are too few rows.
    pub fn new(
        batches: Batches,
        chunk_rows: u64,
        shuffle: Shuffle,
        seed: u64,
    ) -> Option<LaneOrder> {
        let chunks = batches.rows / chunk_rows;
        let window_chunks = match shuffle {
            Shuffle::Auto => AUTO_CHUNKS,
            Shuffle::Blocks(blocks) => u64::from(blocks) * BLOCK_ROWS / chunk_rows,
        };
        let windows = chunks.div_ceil(window_chunks.max(1));
        (chunks >= LANES).then(|| LaneOrder {
            batches,
            chunk_rows,
            chunks,
            windows: windows.min(chunks / LANES).min(batches.steps()),
            seed,
        })
    }

    pub fn rows(&self) -> u64 {
        self.batches.rows
    }

    /// No window has more rows.
    pub fn window_rows(&self) -> u64 {
        let batches = &self.batches;
        let count = batches.steps().div_ceil(self.windows) * batches.per_step;
        let surplus = batches.last_size().saturating_sub(batches.size);
        batches.rows.min(count * batches.size + surplus)
    }

    pub fn epoch(&self, epoch: u32) -> LaneEpoch {
        let keys = [0, 1, 2].map(|purpose| key(&[self.seed, epoch.into(), purpose]));
        LaneEpoch {
            order: *self,
            row_key: keys[0],
            chunk_key: keys[1],
            deal_key: keys[2],
        }
    }

    /// The first batch of a window; `windows` gives the end of the last one.
    fn first_batch(&self, window: u64) -> u64 {
        let step = part_start(window, self.windows, self.batches.steps());
        self.batches.count.min(step * self.batches.per_step)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct LaneEpoch {
    order: LaneOrder,
    row_key: u64,
    chunk_key: u64,
    deal_key: u64,
}

impl LaneEpoch {
    /// The row at a position: a bijection of `0..rows`. Positions past the end wrap around.
    pub fn row(&self, position: u64) -> u64 {
        let order = &self.order;
        let place = self.place(position % order.batches.rows);
        match place / order.chunk_rows {
            index if index < order.chunks => {
                self.chunk(index) * order.chunk_rows + place % order.chunk_rows
            }
            _ => place,
        }
    }

    /// The number of the window to which a position belongs.
    pub fn window(&self, position: u64) -> u64 {
        let batches = &self.order.batches;
        let step = self.batch(position) / batches.per_step;
        part_of(step, self.order.windows, batches.steps())
    }

    fn batch(&self, position: u64) -> u64 {
        let batches = &self.order.batches;
        (position / batches.size).min(batches.count - 1)
    }

    /// Steps 2 and 3: the place in the sequence from which a position takes its row.
    fn place(&self, position: u64) -> u64 {
        let order = &self.order;
        let batches = &self.order.batches;
        let batch = self.batch(position);
        let window = self.window(position);
        let first = order.first_batch(window);
        let end = order.first_batch(window + 1);
        // The last batch of the epoch has its own size, and so other cuts.
        let (full_batches, last_size) = if end == batches.count {
            (end - first - 1, batches.last_size())
        } else {
            (end - first, 0)
        };
        let size = if batch + 1 == batches.count {
            last_size
        } else {
            batches.size
        };
        let cut = |lane, size| part_start(lane, LANES, size);
        let stretch = |lane| full_batches * cut(lane, batches.size) + cut(lane, last_size);
        let in_batch = position - batch * batches.size;
        let lane = part_of(in_batch, LANES, size);
        let per_batch = cut(lane + 1, batches.size) - cut(lane, batches.size);
        let taken = (batch - first) * per_batch + in_batch - cut(lane, size);
        let start = stretch(lane);
        let end = stretch(lane + 1);
        let rows = Permutation::new(end - start, key(&[self.row_key, window * LANES + lane]));
        first * batches.size + start + rows.apply(taken)
    }

    /// Step 1: the stored chunk at an index of the sequence. The hands are about the windows, which
    /// end with steps instead of chunks.
    fn chunk(&self, index: u64) -> u64 {
        let chunks = self.order.chunks;
        let hands = self.order.windows;
        let hand = part_of(index, hands, chunks);
        let start = part_start(hand, hands, chunks);
        let end = part_start(hand + 1, hands, chunks);
        let round =
            Permutation::new(end - start, key(&[self.chunk_key, hand])).apply(index - start);
        // Each round deals the next `hands` stored chunks. The last one deals the rest, to the
        // hands that are one chunk larger.
        let full_rounds = chunks / hands;
        let (dealt, turn) = if round < full_rounds {
            (hands, hand)
        } else {
            (chunks % hands, start - hand * full_rounds)
        };
        round * hands + Permutation::new(dealt, key(&[self.deal_key, round])).apply(turn)
    }
}

/// Where a part begins if `0..total` is cut into nearly equal `parts`. [`super::shard_positions`]
/// cuts in the same way.
fn part_start(part: u64, parts: u64, total: u64) -> u64 {
    (u128::from(part) * u128::from(total) / u128::from(parts)) as u64
}

/// The part that has this index.
fn part_of(index: u64, parts: u64, total: u64) -> u64 {
    ((u128::from(index + 1) * u128::from(parts) - 1) / u128::from(total)) as u64
}
