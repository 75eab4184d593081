use std::collections::BTreeSet;

use super::*;

fn in_pieces(order: Order, piece_rows: usize, row_bytes: u64) -> Order {
    let rows = Order::new(order.rows, piece_rows).steps(0);
    let pieces = Some(Arc::new(DownloadPieces { rows, row_bytes }));
    Order { pieces, ..order }
}

fn rows_of(batches: &[Batch]) -> Vec<usize> {
    let shards = batches.iter().flat_map(|batch| &batch.shards);
    shards.flat_map(|shard| shard.rows.clone()).collect()
}

#[test]
fn any_workers_take_each_row_once_and_continue_anywhere() {
    for seed in 0..500 {
        let below = |purpose, end: usize| derive(seed, purpose) as usize % end;
        let rows = 1 + below(0, 300);
        let shards = 1 + below(1, 9);
        let batch_size = shards + below(2, 40);
        let workers = 1 + below(3, shards);
        let order = match (Order::new(rows, batch_size), seed % 3) {
            (order, 0) => order,
            (order, 1) => order.shuffle(1),
            (order, _) => in_pieces(order.shuffle(1), 1 + below(4, 20), 1 << (20 + below(5, 12))),
        };
        let alone = order.divide(seed, 1, 0, shards, 0..shards).unwrap();
        let mut taken = rows_of(&alone);
        taken.sort_unstable();
        assert_eq!(taken, (0..rows).collect::<Vec<_>>(), "seed {seed}");
        assert_eq!(alone.len(), rows.div_ceil(batch_size));

        let rest = &alone[below(6, alone.len())..];
        let of_worker = |rank| {
            order.divide(
                seed,
                1,
                rest[0].positions.start,
                shards,
                part(&(0..shards), rank, workers),
            )
        };
        let together: Vec<_> = (0..workers).map(|rank| of_worker(rank).unwrap()).collect();
        for (step, expected) in rest.iter().enumerate() {
            let found: Vec<_> = together
                .iter()
                .flat_map(|batches| batches[step].shards.clone())
                .collect();
            assert_eq!(found, expected.shards, "seed {seed}");
            assert!(found.iter().all(|shard| !shard.rows.is_empty()));
        }
    }
}

#[test]
fn a_worker_needs_only_its_share_of_the_pieces_and_mixes_them() {
    let order = in_pieces(Order::new(40_000, 64).shuffle(1), 40, 6_000);
    let pieces = |batches: &[Batch]| {
        rows_of(batches)
            .iter()
            .map(|row| row / 40)
            .collect::<BTreeSet<_>>()
            .len()
    };
    for rank in 0..4 {
        let batches = order.divide(17, 1, 0, 8, 2 * rank..2 * rank + 2).unwrap();
        assert_eq!(pieces(&batches), 250);
        assert!(pieces(&batches[..1]) >= 12);
    }
}

#[test]
fn each_seed_and_epoch_has_other_rows_and_random_numbers() {
    let all = [(1, 17, 1), (2, 17, 1), (1, 18, 1), (1, 17, 2)].map(|(shuffle, seed, epoch)| {
        Order::new(40, 4)
            .shuffle(shuffle)
            .divide(seed, epoch, 0, 2, 0..2)
            .unwrap()
    });
    assert_eq!(
        all.iter()
            .map(|batches| rows_of(batches))
            .collect::<BTreeSet<_>>()
            .len(),
        4
    );
    let shards = all.iter().flatten().flat_map(|batch| &batch.shards);
    assert_eq!(
        shards
            .map(|shard| shard.seed)
            .collect::<BTreeSet<_>>()
            .len(),
        80
    );
}

#[test]
fn a_validation_has_each_row_once_and_no_short_last_batch() {
    for (batch_size, expected) in [(9, &[5, 5][..]), (3, &[2, 3, 2, 3]), (99, &[10])] {
        let batches = Order::new(10, batch_size)
            .whole_batches(Trial::current().unwrap(), 1)
            .unwrap();
        let sizes: Vec<_> = batches
            .iter()
            .map(|batch| batch.shards[0].rows.len())
            .collect();
        assert_eq!(sizes, expected);
        assert_eq!(rows_of(&batches), (0..10).collect::<Vec<_>>());
    }
}

#[test]
fn the_order_of_paused_trials_stays() {
    let order = Order::new(10, 4).shuffle(1);
    let [plain, files] = [order.clone(), in_pieces(order, 3, 1)]
        .map(|order| order.divide(17, 1, 0, 2, 0..2).unwrap());
    assert_eq!(
        (rows_of(&plain), rows_of(&files), plain[1].shards[1].seed),
        (
            vec![2, 3, 9, 0, 8, 7, 1, 6, 5, 4],
            vec![5, 3, 8, 9, 4, 2, 7, 6, 0, 1],
            16_069_445_015_487_818_012
        )
    );
}

#[test]
fn a_sample_draws_each_row_equally_often_and_anew_in_each_epoch() {
    let order = Order::sampled(10, 10_000, 10_000);
    let [first, second] = [1, 2].map(|epoch| {
        order
            .divide(17, epoch, 0, 1, 0..1)
            .unwrap()
            .remove(0)
            .shards
            .remove(0)
            .rows
    });
    assert_ne!(first, second);
    for row in 0..10 {
        // The standard deviation is 30.
        let count = first.iter().filter(|drawn| **drawn == row).count();
        assert!(count.abs_diff(1_000) < 120, "{row}: {count}");
    }
}
