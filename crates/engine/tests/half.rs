//! Models that compute in half precision.

use bonfire_engine::GradientTrainer;
use bonfire_spec::spec::{DeviceSpec, OptimizerKind, Precision};

use crate::autocast::{check_gradients, record_pytorch};
use crate::support::{Toy, check_similar, every_model, lock_training, mlp, saved, without_dropout};

/// Builds the trainer with another precision.
fn build_with(precision: Precision, toy: &Toy) -> Box<dyn GradientTrainer> {
    let mut toy = toy.clone();
    toy.spec.train.precision = precision;
    toy.build()
}

#[test]
fn training_results_are_similar_to_those_in_f32() {
    let _lock = lock_training();
    for (precision, tolerance) in [(Precision::Bf16, 3e-2), (Precision::F16, 4e-3)] {
        for toy in every_model() {
            let toy = without_dropout(toy);
            let [mut full, mut half] = [Precision::F32, precision].map(|p| build_with(p, &toy));
            check_similar(&toy, 1, [&mut *full, &mut *half], tolerance);
        }
    }
}

#[test]
fn gradients_have_at_most_twice_the_error_of_pytorchs_autocast() {
    let _lock = lock_training();
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        record_pytorch();
    }
    check_gradients(DeviceSpec::Cpu, &[Precision::Bf16, Precision::F16]);
}

#[test]
fn checkpoints_have_f32_weights_and_resume_exactly() {
    let _lock = lock_training();
    for precision in [Precision::Bf16, Precision::F16] {
        let toy = mlp();
        let mut uninterrupted = build_with(precision, &toy);
        toy.train(&mut *uninterrupted, 0..2, 1);
        let checkpoint = saved(&mut *uninterrupted);
        let expected = toy.train(&mut *uninterrupted, 2..4, 1);
        let mut resumed = build_with(precision, &toy);
        resumed.load(&checkpoint).unwrap();
        assert_eq!(toy.train(&mut *resumed, 2..4, 1), expected);
        assert_eq!(saved(&mut *resumed), saved(&mut *uninterrupted));
        let mut in_f32 = build_with(Precision::F32, &toy);
        in_f32.load(&checkpoint).unwrap();
        assert_eq!(saved(&mut *in_f32), checkpoint);
    }
}

/// The targets are so large that the first gradients exceed the largest f16.
#[test]
fn gradients_that_exceed_f16_are_computed_again_with_a_smaller_factor() {
    let _lock = lock_training();
    let mut toy =
        without_dropout(every_model().swap_remove(2)).with_optimizer(OptimizerKind::Sgd, 0.0);
    toy.spec.optimizer.lr = 1e-9;
    let [mut full, mut half] = [Precision::F32, Precision::F16].map(|p| build_with(p, &toy));
    let norms = [&mut full, &mut half].map(|trainer| {
        let mut batch = toy.batch(0, 0, 1);
        if let bonfire_spec::BatchTarget::Values(values) = &mut batch.target {
            values.fill(3e4);
        }
        trainer.accumulate(0, 0, batch, true).unwrap();
        let mut shard = Default::default();
        trainer.take_shard(&mut shard).unwrap();
        trainer.apply(0, &shard, true).unwrap().grad_norm
    });
    assert!(norms[0] > 65_504.0, "{norms:?}");
    assert!((norms[1] / norms[0] - 1.0).abs() < 1e-2, "{norms:?}");
}
