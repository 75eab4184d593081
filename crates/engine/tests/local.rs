//! Local updates: copies of a model train separately for a round, then their changes are summed.
#![allow(clippy::unwrap_used)]

use bonfire_collective::Tree;
use bonfire_engine::step::{each_shard, train_step};
use bonfire_engine::{GradientTrainer, ShardGradient, StepReport};
use bonfire_spec::Batch;
use bonfire_spec::spec::{Codec, LocalUpdates};

use crate::support::{Toy, every_model, lock_training, mlp, saved};

const SHARDS: u32 = 4;
const INNER_STEPS: u64 = 2;

fn with_local_updates(mut toy: Toy, codec: Codec) -> Toy {
    toy.spec.train.strategy = Some(LocalUpdates {
        inner_steps: INNER_STEPS as u32,
        codec,
        outer_lr: 0.7,
        outer_momentum: 0.9,
        ..LocalUpdates::default()
    });
    toy
}

/// The batches of a shard in a round.
fn batches(toy: &Toy, round: u64, shard: u32) -> impl Iterator<Item = (u32, Batch)> {
    let steps = round * INNER_STEPS..(round + 1) * INNER_STEPS;
    let batch = move |step| (shard, toy.batch(step, shard as usize, SHARDS as usize));
    steps.map(batch)
}

/// Trains one round.
fn round(toy: &Toy, trainer: &mut dyn GradientTrainer, round: u64) -> StepReport {
    let all = (0..SHARDS).flat_map(|shard| batches(toy, round, shard));
    train_step(trainer, round, all, SHARDS, true).unwrap()
}

#[test]
fn every_model_resumes_exactly_between_rounds() {
    let _lock = lock_training();
    for toy in every_model() {
        let toy = with_local_updates(toy, Codec::F32);
        let mut uninterrupted = toy.build();
        (0..2).for_each(|n| drop(round(&toy, &mut *uninterrupted, n)));
        let checkpoint = saved(&mut *uninterrupted);
        let expected = round(&toy, &mut *uninterrupted, 2);
        let mut resumed = toy.build();
        resumed.load(&checkpoint).unwrap();
        assert_eq!(round(&toy, &mut *resumed, 2), expected, "{toy:?}");
        assert_eq!(saved(&mut *resumed), saved(&mut *uninterrupted), "{toy:?}");
    }
}

/// The result does not depend on the order in which copies are trained, nor on whether their
/// changes are sent to other workers as bytes.
#[test]
fn changes_sent_as_int8_give_the_same_weights() {
    let _lock = lock_training();
    let toy = with_local_updates(mlp(), Codec::Int8);
    let mut local = toy.build();
    let mut distributed = toy.build();
    for n in 0..3 {
        let expected = round(&toy, &mut *local, n);
        let mut tree = Tree::new(SHARDS).unwrap();
        for shard in [2, 0, 3, 1] {
            let batches = batches(&toy, n, shard);
            let add = |shard, part: Option<ShardGradient>| {
                let part = part.unwrap();
                let parameters = part.sum.len();
                let received = ShardGradient::from_int8_sums(part.into_int8_sums(), parameters);
                Ok(tree.add(shard, received)?)
            };
            each_shard(&mut *distributed, n, batches, true, add).unwrap();
        }
        let sum = tree.finish().unwrap().unwrap();
        assert_eq!(distributed.apply(n, &sum, true).unwrap(), expected);
        assert_eq!(saved(&mut *distributed), saved(&mut *local));
    }
}

#[test]
fn the_loss_decreases() {
    let _lock = lock_training();
    let toy = with_local_updates(mlp(), Codec::Int8);
    let mut trainer = toy.build();
    let before = toy.evaluate(&mut *trainer)["loss"];
    (0..20).for_each(|n| drop(round(&toy, &mut *trainer, n)));
    let after = toy.evaluate(&mut *trainer)["loss"];
    assert!(after < 0.8 * before, "{before} {after}");
}
