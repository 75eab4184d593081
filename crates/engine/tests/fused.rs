//! One pass over several virtual shards has the bits of a pass for each shard.
#![allow(clippy::unwrap_used)]

use bonfire_collective::Tree;
use bonfire_engine::step::{add_shards, each_shard, fused_shards};
use bonfire_engine::{Batch, InputShape, ShardGradient, set_threads};
use bonfire_spec::dataset::OutputShape;
use bonfire_spec::spec::{Activation, ModelSpec, Norm};
use proptest::prelude::*;
use proptest::sample::select;

use crate::support::{Toy, classes, lock_training, noise, toy};

fn plain_mlp(hidden: Vec<u32>, activation: Activation, dropout: f64) -> ModelSpec {
    ModelSpec::Mlp {
        hidden,
        activation,
        dropout,
        norm: Norm::None,
    }
}

fn bits(sum: ShardGradient) -> Vec<u64> {
    let sums = sum.into_sums();
    let values = sums.values.into_iter().map(f64::from);
    values.chain(sums.scalars).map(f64::to_bits).collect()
}

#[track_caller]
fn check(toy: &Toy, shards: u32, batches: &[(u32, Batch)]) {
    let _lock = lock_training();
    let mut trainer = toy.build();

    set_threads(1, 3);
    let mut separate = Tree::new(shards).unwrap();
    each_shard(
        &mut *trainer,
        3,
        batches.iter().cloned(),
        true,
        |shard, sum| Ok(separate.add(shard, sum.unwrap())?),
    )
    .unwrap();

    set_threads(3, 3);
    let fused = add_shards(&mut *trainer, 3, batches.iter().cloned(), shards, true).unwrap();
    let [expected, found] = [separate.into_nodes(), fused]
        .map(|nodes| nodes.into_iter().map(|(node, sum)| (node, bits(sum))));
    assert!(found.eq(expected));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn any_range_of_shards_keeps_its_bits(
        hidden in prop::collection::vec(1u32..70, 0..3),
        activation in select(vec![Activation::Relu, Activation::Gelu, Activation::Tanh, Activation::Silu]),
        dropout in select(vec![0.0, 0.3]),
        [inputs, outputs, shards, first, last] in [2u32..300, 1..5, 2..12, 0..3, 3..12],
        shard_rows in select(vec![7, 8, 9, 16, 33, 256]),
        has_weights: bool,
    ) {
        let output = match outputs {
            1 => OutputShape::Value { mean: 0.0, std: 1.0 },
            count => classes(count as usize),
        };
        let rows = shard_rows * shards as usize + shards as usize / 3;
        let toy = toy(plain_mlp(hidden, activation, dropout), InputShape::Features(inputs), output, rows);

        let mut batches = Vec::new();
        for shard in first..shards.min(last + 1) {
            let mut batch = toy.batch(3, shard as usize, shards as usize);
            if has_weights {
                batch.weights = (0..batch.rows as u64).map(|row| noise(shard.into(), row).max(0.0)).collect();
            }
            batches.push((shard, batch));
        }
        check(&toy, shards, &batches);
    }
}

#[test]
fn shards_may_have_several_batches_and_any_order() {
    let toy = toy(ModelSpec::Linear, InputShape::Features(9), classes(3), 80);
    for order in [
        &[0, 1, 2, 3, 3][..],
        &[0, 0, 1, 2, 3],
        &[4, 5, 6, 7, 3, 1, 0],
    ] {
        let batches: Vec<_> = order
            .iter()
            .map(|shard| (*shard, toy.batch(3, *shard as usize, 8)))
            .collect();
        check(&toy, 8, &batches);
    }
}

#[test]
fn shards_are_fused_as_far_as_memory_allows() {
    let _lock = lock_training();
    let model = plain_mlp(vec![1_000], Activation::Relu, 0.0);
    let trainer = toy(model, InputShape::Features(9), classes(3), 8).build();
    let found = [7, 8, 64, 128, 256].map(|rows| fused_shards(&*trainer, 0, 8, rows));
    assert_eq!(found, [1, 8, 4, 2, 1]);
}
