#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::ops::Range;

use proptest::prelude::*;

use super::*;
use crate::shard_positions;

/// `has_long_last`: whether the rest of the rows is added to the last full batch.
fn batches(rows: u64, size: u64, per_step: u64, has_long_last: bool) -> Batches {
    let count = if has_long_last {
        (rows / size).max(1)
    } else {
        rows.div_ceil(size)
    };
    Batches {
        rows,
        size,
        count,
        per_step,
    }
}

fn positions(batches: &Batches, batch: u64, shard: u32, shards: u32) -> Range<u64> {
    let size = if batch + 1 == batches.count {
        batches.last_size()
    } else {
        batches.size
    };
    shard_positions(batch * batches.size, size, shard, shards)
}

/// Orders with one to six windows, also with batches that have fewer rows than there are lanes, or
/// more than the data.
fn orders() -> impl Strategy<Value = LaneOrder> {
    let size = prop_oneof![1_u64..300, 300_u64..9_000];
    let shape = (256_u64..1_700, 0_u32..3, 0_u64..4, 1_u32..3);
    (shape, size, 1_u64..6, any::<(bool, u64)>()).prop_map(
        |(shape, size, per_step, (is_long, seed))| {
            let (chunks, chunk_bits, rest, blocks) = shape;
            let chunk_rows = 1 << chunk_bits;
            let rows = chunks * chunk_rows + rest % chunk_rows;
            let batches = batches(rows, size, per_step, is_long);
            // 0 blocks stand for the smallest windows.
            LaneOrder::new(batches, chunk_rows, Shuffle::Blocks(blocks - 1), seed).unwrap()
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    // I8
    #[test]
    fn each_row_comes_once_an_epoch(order in orders(), epoch: u32) {
        let mut rows: Vec<u64> = (0..order.rows()).map(|p| order.epoch(epoch).row(p)).collect();
        rows.sort_unstable();
        prop_assert!(rows.into_iter().eq(0..order.rows()));
    }

    #[test]
    fn windows_have_whole_steps_and_keep_to_their_size(order in orders()) {
        let windows: Vec<u64> = (0..order.rows()).map(|p| order.epoch(0).window(p)).collect();
        let sizes: Vec<u64> = windows.chunk_by(|a, b| a == b).map(|w| w.len() as u64).collect();
        prop_assert!(windows.is_sorted() && sizes.len() as u64 == order.windows);
        prop_assert!(sizes.iter().all(|size| *size <= order.window_rows()));
        let step = order.batches.size * order.batches.per_step;
        prop_assert!(sizes[..sizes.len() - 1].iter().all(|size| size % step == 0));
    }

    #[test]
    fn shards_share_only_the_chunks_at_their_borders(order in orders(), bits in 0_u32..9) {
        let shards = 1 << bits;
        let epoch = order.epoch(1);
        let mut downloads = BTreeSet::new();
        for (batch, shard) in (0..order.batches.count).flat_map(|b| (0..shards).map(move |s| (b, s))) {
            for position in positions(&order.batches, batch, shard, shards) {
                downloads.insert((shard, epoch.window(position), epoch.row(position) / order.chunk_rows));
            }
        }
        prop_assert!(downloads.len() as u64 <= order.chunks + order.windows * u64::from(shards));
    }
}

#[test]
fn any_number_of_shards_downloads_the_rows_about_once() {
    let batches = batches(40_003, 1_000, 1, false);
    let epoch = LaneOrder::new(batches, 8, Shuffle::Auto, 5)
        .unwrap()
        .epoch(0);
    for shards in [3, 6, 48] {
        let of_shard = |shard| {
            let all =
                (0..batches.count).flat_map(|batch| positions(&batches, batch, shard, shards));
            all.map(|p| (epoch.window(p), epoch.row(p) / 8))
                .collect::<BTreeSet<_>>()
                .len()
        };
        let chunks: usize = (0..shards).map(of_shard).sum();
        assert!(chunks <= 5_000 + 23 * shards as usize, "{shards}: {chunks}");
    }
}

#[test]
fn batches_of_sorted_rows_have_as_many_classes_as_random_ones() {
    // 1,000 classes in 100 million rows, which are six windows.
    let rows = 100_000_000;
    let size = 4_096;
    let batches = batches(rows, size, 1, false);
    let epoch = LaneOrder::new(batches, 4_096, Shuffle::Auto, 1)
        .unwrap()
        .epoch(0);
    for batch in [0, 9_000, batches.count - 2] {
        let classes = positions(&batches, batch, 0, 1)
            .map(|p| epoch.row(p) / (rows / 1_000))
            .collect::<BTreeSet<_>>()
            .len();
        // Rows that are drawn independently have 1,000 (1 - exp(-4.096)) = 983.
        assert!(classes >= 965, "batch {batch}: {classes}");
    }
}

#[test]
fn a_shard_gets_other_rows_in_each_epoch() {
    let batches = batches(8_192, 512, 1, false);
    let first_quarter = |seed, epoch| {
        let order = LaneOrder::new(batches, 4, Shuffle::Auto, seed).unwrap();
        let all = (0..batches.count).flat_map(|batch| positions(&batches, batch, 0, 4));
        all.map(|p| order.epoch(epoch).row(p))
            .collect::<BTreeSet<_>>()
    };
    for (seed, epoch) in [(1, 1), (2, 0)] {
        let same = first_quarter(1, 0)
            .intersection(&first_quarter(seed, epoch))
            .count();
        assert!((350..680).contains(&same), "{same} of 2,048");
    }
}

#[test]
fn small_data_has_no_lanes() {
    let order = |rows| LaneOrder::new(batches(rows, 64, 1, false), 64, Shuffle::Auto, 1);
    assert!(order(256 * 64 - 1).is_none() && order(256 * 64).is_some());
}

#[test]
fn order_is_the_same_in_all_versions() {
    // These numbers are part of the results of trials: a change here breaks exact resume.
    let order = LaneOrder::new(batches(1_281_167, 1_000, 1, false), 64, Shuffle::Auto, 7);
    let rows = [0, 1, 999, 640_000, 1_281_166].map(|p| order.unwrap().epoch(3).row(p));
    assert_eq!(rows, [1_172_212, 165_948, 900_733, 1_277_925, 604_220]);
}
