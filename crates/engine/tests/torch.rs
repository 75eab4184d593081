//! Models that LibTorch trains.

mod support;

use bonfire_engine::GradientTrainer;
use bonfire_spec::spec::EngineSpec;
use support::{Toy, check_similar, every_model, lock_training, mlp, saved, without_dropout};

/// Builds the trainer with another engine.
fn build_with(engine: EngineSpec, toy: &Toy) -> Box<dyn GradientTrainer> {
    let mut toy = toy.clone();
    toy.spec.train.engine = engine;
    toy.build()
}

#[track_caller]
fn check(toy: Toy, shards: u32) {
    let toy = without_dropout(toy);
    let [mut burn, mut torch] = [EngineSpec::Burn, EngineSpec::Torch].map(|e| build_with(e, &toy));
    check_similar(&toy, shards, [&mut *burn, &mut *torch], 1e-4);
}

#[test]
fn training_results_are_similar_to_those_of_burn() {
    let _lock = lock_training();
    for toy in every_model() {
        check(toy, 1);
    }
    check(mlp(), 2);
}

#[test]
fn checkpoints_resume_exactly_and_load_with_burn() {
    let _lock = lock_training();
    for toy in every_model() {
        let mut uninterrupted = build_with(EngineSpec::Torch, &toy);
        toy.train(&mut *uninterrupted, 0..2, 1);
        let checkpoint = saved(&mut *uninterrupted);
        let expected = toy.train(&mut *uninterrupted, 2..4, 1);
        let mut resumed = build_with(EngineSpec::Torch, &toy);
        resumed.load(&checkpoint).unwrap();
        assert_eq!(toy.train(&mut *resumed, 2..4, 1), expected);
        assert_eq!(saved(&mut *resumed), saved(&mut *uninterrupted));
        let mut burn = build_with(EngineSpec::Burn, &toy);
        burn.load(&checkpoint).unwrap();
        assert_eq!(saved(&mut *burn), checkpoint);
    }
}
