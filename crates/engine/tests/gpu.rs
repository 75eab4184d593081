//! Models on a GPU, or on a software driver.
#![allow(clippy::unwrap_used)]

mod autocast;
mod convolutions;
mod long_sums;
mod support;

use autocast::check_gradients;
use bonfire_collective::Tree;
use bonfire_engine::step::{add_shards, train_step};
use bonfire_engine::{GradientTrainer, values_read};
use bonfire_spec::dataset::InputShape;
use bonfire_spec::spec::{
    Activation, Codec, DeviceSpec, LocalUpdates, ModelSpec, Norm, OptimizerKind, Precision,
};
use support::{
    Toy, check_similar, classes, every_model, gradients, lock_training, mlp, saved, toy,
    without_dropout,
};

fn on_gpu(toy: &Toy) -> Box<dyn GradientTrainer> {
    toy.build_on(DeviceSpec::Gpu(None))
}

/// So low that every gradient is clipped, and its norm affects the weights.
const CLIP_NORM: f64 = 0.01;

fn with_clipping(mut toy: Toy) -> Toy {
    toy.spec.optimizer.clip_norm = Some(CLIP_NORM);
    toy
}

#[track_caller]
fn check(toy: Toy, shards: u32) {
    let toy = without_dropout(toy);
    let mut cpu = toy.build();
    let mut gpu = on_gpu(&toy);
    check_similar(&toy, shards, [&mut *cpu, &mut *gpu], 1e-3);
}

#[test]
fn training_results_are_similar_to_those_on_the_cpu() {
    let _lock = lock_training();
    for toy in every_model() {
        check(toy, 1);
    }
    check(mlp(), 2);
    for (kind, momentum) in [
        (OptimizerKind::Sgd, 0.0),
        (OptimizerKind::Sgd, 0.9),
        (OptimizerKind::Adam, 0.0),
    ] {
        check(mlp().with_optimizer(kind, momentum), 1);
    }
}

#[test]
fn gradients_in_f16_have_at_most_twice_the_error_of_pytorchs_autocast() {
    let _lock = lock_training();
    check_gradients(DeviceSpec::Gpu(None), &[Precision::F16]);
}

/// With more than 32 columns, tall products in 16 bits are divided into batches, and tall gradients
/// of weights are transposed.
#[test]
fn tall_products_in_f16_equal_those_on_the_cpu_and_resume_exactly() {
    let _lock = lock_training();
    let activation = Activation::Tanh;
    let dropout = 0.0;
    let norm = Norm::None;
    let mlp = ModelSpec::Mlp {
        hidden: vec![40, 36],
        activation,
        dropout,
        norm,
    };

    let cnn = ModelSpec::Cnn {
        channels: vec![40, 48],
        kernel: 3,
        hidden: 4,
        activation,
        dropout,
        norm,
    };

    let transformer = ModelSpec::Transformer {
        layers: 1,
        heads: 2,
        width: 40,
        dropout,
    };

    let norm_of = |values: &mut dyn Iterator<Item = f32>| values.map(|x| x * x).sum::<f32>().sqrt();
    for (model, input, rows) in [
        (mlp, InputShape::Features(163), 2_304),
        (cnn, InputShape::Image([3, 14, 14]), 8),
        (transformer, InputShape::Bytes { context: 24 }, 16),
    ] {
        let mut toy = toy(model, input, classes(3), rows).keeping_gradients();
        let batch = toy.batch(0, 0, 1);
        let cpu = gradients(&mut *toy.build(), &batch);
        toy.spec.train.precision = Precision::F16;
        let [mut whole, mut resumed] = [on_gpu(&toy), on_gpu(&toy)];
        let gpu = gradients(&mut *whole, &batch);
        assert!(cpu.len() >= 6);
        let rounding = 1e-4 * norm_of(&mut cpu.values().flatten().copied());
        for (path, expected) in &cpu {
            let size = norm_of(&mut expected.iter().copied());
            let error = norm_of(&mut expected.iter().zip(&gpu[path]).map(|(a, b)| a - b));
            // Rounding changes which value some windows of a pooling layer take.
            assert!(error < 0.1 * size + rounding, "{path}: {error} of {size}");
        }
        resumed.load(&saved(&mut *whole)).unwrap();
        toy.train(&mut *whole, 1..2, 1);
        toy.train(&mut *resumed, 1..2, 1);
        assert!(saved(&mut *resumed) == saved(&mut *whole), "{toy:?}");
    }
}

#[test]
fn convolutions_of_all_shapes_equal_those_on_the_cpu() {
    let _lock = lock_training();
    for (number, toy) in convolutions::toys().enumerate() {
        let batch = toy.batch(0, 0, 1);
        let [cpu, gpu] =
            [toy.build(), on_gpu(&toy)].map(|mut trainer| gradients(&mut *trainer, &batch));
        assert!(cpu.len() >= 3);
        for (path, expected) in cpu {
            let largest = expected
                .iter()
                .fold(0f32, |largest, x| largest.max(x.abs()));
            let mut pairs = expected.iter().zip(&gpu[&path]);
            let is_close = pairs.all(|(a, b)| (a - b).abs() < 1e-4 * largest);
            assert!(is_close, "shapes {number}, {path}");
        }
    }
}

#[test]
fn long_sums_equal_those_on_the_cpu() {
    let _lock = lock_training();
    let largest = |values: &Vec<f32>| values.iter().map(|x| x.abs()).fold(0.0, f32::max);
    let mut wrong = Vec::new();
    for (number, toy) in long_sums::toys().iter().enumerate() {
        let batch = toy.batch(0, 0, 1);
        let [cpu, gpu] =
            [toy.build(), on_gpu(toy)].map(|mut trainer| gradients(&mut *trainer, &batch));
        assert!(cpu.len() >= 5);
        // Some gradients are zero except for rounding, such as that of a bias before a batch
        // normalisation.
        let rounding = 1e-5 * cpu.values().map(largest).fold(0.0, f32::max);
        for (path, expected) in cpu {
            let allowed = 1e-4 * largest(&expected) + rounding;
            let mut pairs = expected.iter().zip(&gpu[&path]);
            if let Some((a, b)) = pairs.find(|(a, b)| b.is_nan() || (*a - *b).abs() > allowed) {
                wrong.push(format!("model {number}, {path}: {b} instead of {a}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn checkpoints_resume_exactly_and_load_on_the_cpu() {
    let _lock = lock_training();
    for toy in every_model().into_iter().map(with_clipping) {
        let mut uninterrupted = on_gpu(&toy);
        toy.train(&mut *uninterrupted, 0..2, 1);
        let checkpoint = saved(&mut *uninterrupted);
        toy.evaluate(&mut *uninterrupted);
        let expected = toy.train(&mut *uninterrupted, 2..4, 1);
        assert!(expected.iter().all(|step| step.grad_norm > CLIP_NORM));
        let mut resumed = on_gpu(&toy);
        resumed.load(&checkpoint).unwrap();
        assert_eq!(toy.train(&mut *resumed, 2..4, 1), expected, "{toy:?}");
        assert!(
            saved(&mut *resumed) == saved(&mut *uninterrupted),
            "{toy:?}"
        );
        let mut on_cpu = toy.build();
        on_cpu.load(&checkpoint).unwrap();
        assert!(saved(&mut *on_cpu) == checkpoint, "{toy:?}");
    }
}

/// The model is so large that several groups of threads share the norm of its gradient.
#[test]
fn two_workers_keep_the_weights_that_one_would_have() {
    const SHARDS: u32 = 4;
    let _lock = lock_training();
    let mut toy = with_clipping(mlp());
    if let ModelSpec::Mlp { hidden, .. } = &mut toy.spec.model {
        *hidden = vec![256, 128];
    }

    let mut alone = on_gpu(&toy);
    let mut workers = [on_gpu(&toy), on_gpu(&toy)];
    let parameters = alone.parameters();
    let statistics = alone.statistics();
    for step in 0..6 {
        let batch = |shard| (shard, toy.batch(step, shard as usize, SHARDS as usize));
        train_step(&mut *alone, step, (0..SHARDS).map(batch), SHARDS, false).unwrap();
        let mut tree = Tree::new(SHARDS).unwrap();
        for (worker, own) in workers.iter_mut().zip([0..2, 2..4]) {
            let before = values_read();
            let sums = add_shards(&mut **worker, step, own.map(batch), SHARDS, false).unwrap();
            for (node, mut sum) in sums {
                let values = sum
                    .on_device
                    .take()
                    .unwrap()
                    .read(0..parameters + statistics);
                sum.sum = values.unwrap();
                sum.statistics = sum.sum.split_off(parameters);
                tree.add_node(node, sum).unwrap();
            }
            // Two shards, but one copy.
            assert_eq!(values_read() - before, (parameters + statistics) as u64);
        }
        let sum = tree.finish().unwrap().unwrap();
        for (worker, report) in workers.iter_mut().zip([true, false]) {
            let report = worker.apply(step, &sum, report).unwrap();
            assert!(report.loss.is_none() || report.grad_norm > CLIP_NORM);
        }
    }

    let expected = saved(&mut *alone);
    assert!(workers.iter_mut().all(|w| saved(&mut **w) == expected));
}

/// Two copies take two steps each. Returns the loss and the norm of the change.
fn round(toy: &Toy, trainer: &mut dyn GradientTrainer, round: u64, report: bool) -> [f64; 2] {
    let batches = [(0, 0), (0, 1), (1, 0), (1, 1)]
        .map(|(shard, step)| (shard, toy.batch(2 * round + step, shard as usize, 2)));
    let report = train_step(trainer, round, batches.into_iter(), 2, report).unwrap();
    [report.loss.unwrap_or(0.0), report.grad_norm]
}

#[test]
fn local_updates_are_similar_to_those_on_the_cpu_and_resume_exactly() {
    let _lock = lock_training();
    let mut toy = without_dropout(mlp()).with_optimizer(OptimizerKind::Sgd, 0.9);
    toy.spec.train.strategy = Some(LocalUpdates {
        inner_steps: 2,
        codec: Codec::F32,
        ..LocalUpdates::default()
    });
    let mut cpu = toy.build();
    let mut gpu = on_gpu(&toy);
    for number in 0..3 {
        let expected = round(&toy, &mut *cpu, number, true);
        let found = round(&toy, &mut *gpu, number, true);
        let mut pairs = found.into_iter().zip(expected);
        let is_close = pairs.all(|(found, expected)| (found / expected - 1.0).abs() < 1e-3);
        assert!(is_close, "round {number}: {found:?}, {expected:?}");
    }
    let mut resumed = on_gpu(&toy);
    resumed.load(&saved(&mut *gpu)).unwrap();
    let before = values_read();
    round(&toy, &mut *gpu, 3, false);
    // Once for each copy, with padding, and not in each step. The loss and the predicted class of
    // each row come with the weights.
    let values = gpu.parameters().next_multiple_of(1_024) + gpu.statistics() + 1 + 16;
    assert_eq!(values_read() - before, 2 * values as u64);
    round(&toy, &mut *resumed, 3, false);
    assert!(saved(&mut *resumed) == saved(&mut *gpu));
}

#[test]
fn between_checkpoints_only_losses_and_metrics_are_read_from_the_gpu() {
    let _lock = lock_training();
    let toy = mlp();
    let mut trainer = on_gpu(&toy);
    let mut values_read_in_step = |step, shards: u32, report| {
        let before = values_read();
        let batch = |shard| (shard, toy.batch(step, shard as usize, shards as usize));
        train_step(&mut *trainer, step, (0..shards).map(batch), shards, report).unwrap();
        values_read() - before
    };
    let without_report =
        [(0, 1), (1, 1), (2, 2)].map(|(step, shards)| values_read_in_step(step, shards, false));
    assert_eq!(without_report, [0; 3]);
    // For each row the predicted class; then the loss and the norm of the gradient.
    assert_eq!(values_read_in_step(3, 1, true), 16 + 2);
    let before = values_read();
    saved(&mut *trainer);
    assert!(values_read() - before >= 3 * trainer.parameters() as u64);
}
