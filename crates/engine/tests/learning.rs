//! Gradients and metrics are correct, and models learn.
#![allow(clippy::unwrap_used)]

use bonfire_engine::{GradientTrainer, ShardGradient, operations_per_second};
use bonfire_spec::dataset::{InputShape, OutputShape};
use bonfire_spec::scoring::Metric;
use bonfire_spec::spec::{
    Activation, ClassWeights, EngineSpec, MODEL_PARAMETERS, ModelSpec, Norm, OptimizerKind, Task,
    metrics,
};
use bonfire_spec::{Batch, BatchInput, BatchTarget};
use safetensors::SafeTensors;
use safetensors::tensor::TensorView;

use crate::support::{Toy, classes, every_model, lock_training, mlp, saved, toy};

/// The gradient sum of a batch at step 3.
fn gradient_sum(trainer: &mut dyn GradientTrainer, batch: Batch) -> ShardGradient {
    let mut part = ShardGradient::default();
    trainer.accumulate(3, 0, batch, true).unwrap();
    trainer.take_shard(&mut part).unwrap();
    part
}

/// The loss at step 3 after `change` was added to one parameter.
fn loss_with(toy: &Toy, tensor: &str, index: usize, change: f32) -> f64 {
    let mut trainer = toy.build();
    let mut state = saved(&mut *trainer);
    let file = SafeTensors::deserialize(&state.weights).unwrap();
    let mut owned: Vec<_> = file
        .tensors()
        .into_iter()
        .map(|(name, t)| (name, t.dtype(), t.shape().to_vec(), t.data().to_vec()))
        .collect();
    let (.., bytes) = owned.iter_mut().find(|t| t.0 == tensor).unwrap();
    let value: &mut [u8; 4] = (&mut bytes[4 * index..4 * index + 4]).try_into().unwrap();
    *value = (f32::from_le_bytes(*value) + change).to_le_bytes();
    let views = owned.iter().map(|(name, dtype, shape, bytes)| {
        (name, TensorView::new(*dtype, shape.clone(), bytes).unwrap())
    });
    state.weights = safetensors::serialize(views, None).unwrap();
    trainer.load(&state).unwrap();
    gradient_sum(&mut *trainer, toy.batch(3, 0, 1)).loss
}

#[test]
fn the_speed_of_every_kind_of_model_can_be_measured() {
    let _lock = lock_training();
    for toy in every_model() {
        let speed = operations_per_second(&toy.spec).unwrap();
        assert!(speed.is_finite() && speed > 1e6, "{speed}: {toy:?}");
    }
}

/// A spec can be previewed on a machine that could not train it.
#[test]
fn the_speed_does_not_depend_on_the_engine_and_the_learning_rate() {
    let _lock = lock_training();
    for engine in [EngineSpec::Torch, EngineSpec::Burn] {
        let mut spec = mlp().with_optimizer(OptimizerKind::Sgd, 0.9).spec;
        spec.train.engine = engine;
        spec.optimizer.lr = 1.0;
        spec.optimizer.clip_norm = None;
        assert!(operations_per_second(&spec).unwrap() > 1e6);
    }
}

/// Checks that the gradient of a parameter equals the central difference of the loss.
///
/// - `position`: that of the parameter in the flat gradient.
#[track_caller]
fn check_gradient(toy: &Toy, tensor: &str, index: usize, position: usize) {
    let found = f64::from(gradient_sum(&mut *toy.build(), toy.batch(3, 0, 1)).sum[position]);
    let h = 2e-2f32;
    let above = loss_with(toy, tensor, index, h);
    let below = loss_with(toy, tensor, index, -h);
    let expected = (above - below) / (2.0 * f64::from(h));
    let tolerance = 0.01 * expected.abs().max(0.1);
    assert!(
        (found - expected).abs() < tolerance,
        "{tensor}[{index}]: {found}, not {expected}"
    );
}

#[test]
fn gradients_equal_finite_differences() {
    let _lock = lock_training();
    for (norm, output) in [
        (Norm::None, classes(3)),
        (
            Norm::Layer,
            OutputShape::Value {
                mean: 0.0,
                std: 1.0,
            },
        ),
        (Norm::Batch, classes(2)),
    ] {
        let hidden = vec![6];
        let model = ModelSpec::Mlp {
            hidden,
            activation: Activation::Tanh,
            dropout: 0.3,
            norm,
        };
        let toy = toy(model, InputShape::Features(4), output, 16);
        // In the flat vector, the dense layer's weight [4, 6] and bias [6] come first.
        for (index, position) in [(0, 0), (7, 7), (23, 23)] {
            check_gradient(&toy, "layers.0.dense.weight", index, position);
        }
        check_gradient(&toy, "layers.0.dense.bias", 5, 24 + 5);
    }
}

#[test]
fn gradients_of_shards_add_up_to_that_of_the_batch() {
    let _lock = lock_training();
    // Without batch normalisation and dropout, the gradients of four shards add up to that of the
    // whole batch.
    let mut toy = mlp();
    if let ModelSpec::Mlp { dropout, norm, .. } = &mut toy.spec.model {
        *dropout = 0.0;
        *norm = Norm::None;
    }

    let mut trainer = toy.build();
    let of_batch = gradient_sum(&mut *trainer, toy.batch(3, 0, 1));
    let mut sum = gradient_sum(&mut *trainer, toy.batch(3, 0, 4));
    for shard in 1..4 {
        bonfire_collective::Part::absorb(
            &mut sum,
            gradient_sum(&mut *trainer, toy.batch(3, shard, 4)),
        )
        .unwrap();
    }

    assert!((of_batch.weight - sum.weight).abs() < 1e-9 && of_batch.samples == sum.samples);
    assert!((of_batch.loss - sum.loss).abs() < 1e-5 * of_batch.loss);
    let report = trainer.apply(3, &of_batch, true).unwrap();
    let norm = |g: &[f32]| g.iter().map(|x| f64::from(*x).powi(2)).sum::<f64>().sqrt();
    let difference: Vec<f32> = of_batch
        .sum
        .iter()
        .zip(&sum.sum)
        .map(|(a, b)| a - b)
        .collect();
    assert!(norm(&difference) < 1e-5 * norm(&of_batch.sum));
    assert!((report.grad_norm - norm(&of_batch.sum) / of_batch.weight).abs() < 1e-9);
    assert!((report.loss.unwrap() - of_batch.loss / of_batch.weight).abs() < 1e-12);
}

#[test]
fn running_statistics_move_a_tenth_towards_the_batch() {
    let _lock = lock_training();
    let toy = mlp();
    let mut trainer = toy.build();
    let of_batch = gradient_sum(&mut *trainer, toy.batch(3, 0, 1));
    assert_eq!(of_batch.statistics.len(), 2 * (16 + 8));
    trainer.apply(3, &of_batch, false).unwrap();
    let state = saved(&mut *trainer);
    let file = SafeTensors::deserialize(&state.weights).unwrap();
    for (name, start, from) in [("running_mean", 0, 0.0), ("running_var", 16, 1.0)] {
        let tensor = file
            .tensor(&format!("layers.0.norm.batch_norm.{name}"))
            .unwrap();
        let values = tensor
            .data()
            .as_chunks::<4>()
            .0
            .iter()
            .map(|v| f32::from_le_bytes(*v));
        for (value, sum) in values.zip(&of_batch.statistics[start..start + 16]) {
            let expected = 0.9 * from + 0.1 * sum / of_batch.samples as f32;
            assert!(
                (value - expected).abs() < 1e-6,
                "{name} {value}, not {expected}"
            );
        }
    }
}

#[test]
fn clipping_limits_the_global_norm() {
    let _lock = lock_training();
    let mut toy = mlp().with_optimizer(bonfire_spec::spec::OptimizerKind::Sgd, 0.0);
    toy.spec.optimizer.weight_decay = 0.0;
    // Length of the change of all parameters, divided by the learning rate, and the reported norm.
    let step_length = |clip: Option<f64>| {
        let mut toy = toy.clone();
        toy.spec.optimizer.clip_norm = clip;
        let mut trainer = toy.build();
        let before = saved(&mut *trainer).weights;
        let report = toy.train(&mut *trainer, 3..4, 1).remove(0);
        let after = saved(&mut *trainer).weights;
        let files = [&before, &after].map(|bytes| SafeTensors::deserialize(bytes).unwrap());
        let mut squares = 0f64;
        let mut names = files[0].names();
        names.sort();
        for name in names.into_iter().filter(|name| !name.contains("running")) {
            let [old, new] = files
                .each_ref()
                .map(|file| file.tensor(name).unwrap().data().as_chunks::<4>().0);
            let pairs = old.iter().zip(new);
            squares += pairs
                .map(|(old, new)| {
                    f64::from(f32::from_le_bytes(*new) - f32::from_le_bytes(*old)).powi(2)
                })
                .sum::<f64>();
        }
        (squares.sqrt() / report.lr, report.grad_norm)
    };
    let (unclipped, norm) = step_length(None);

    assert!((unclipped - norm).abs() < 1e-3 * norm, "{unclipped} {norm}");
    let (clipped, reported) = step_length(Some(norm / 3.0));
    assert_eq!(
        norm, reported,
        "the reported norm is the one before clipping"
    );
    assert!((clipped - norm / 3.0).abs() < 1e-3 * norm);
    assert_eq!(step_length(Some(2.0 * norm)), (unclipped, norm));
}

/// Trains on toy batches, and checks that a metric on other batches is good enough afterwards but
/// not before.
#[track_caller]
fn check_learns(mut toy: Toy, steps: u64, metric: &str, is_enough: impl Fn(f64) -> bool) {
    toy.spec.loss.label_smoothing = 0.0;
    toy.spec.loss.class_weights = ClassWeights::None;
    toy.spec.schedule.kind = bonfire_spec::spec::ScheduleKind::Constant;
    let mut trainer = toy.build();
    let before = toy.evaluate(&mut *trainer)[metric];
    toy.train(&mut *trainer, 0..steps, 1);
    let after = toy.evaluate(&mut *trainer)[metric];
    assert!(
        !is_enough(before) && is_enough(after),
        "{metric} {before} -> {after}: {toy:?}"
    );
}

#[test]
fn models_learn() {
    let _lock = lock_training();
    let value = OutputShape::Value {
        mean: 10.0,
        std: 2.0,
    };
    let mut plain = mlp();
    if let ModelSpec::Mlp { dropout, .. } = &mut plain.spec.model {
        *dropout = 0.0;
    }

    plain.rows = 64;
    check_learns(plain.clone(), 200, "accuracy", |x| x > 0.85);
    plain.output = value.clone();
    check_learns(plain, 200, "r2", |x| x > 0.9);
    check_learns(
        toy(ModelSpec::Linear, InputShape::Features(3), value, 32),
        200,
        "r2",
        |x| x > 0.99,
    );

    let cnn = ModelSpec::Cnn {
        channels: vec![8],
        kernel: 3,
        hidden: 16,
        activation: Activation::Relu,
        dropout: 0.0,
        norm: Norm::Batch,
    };
    let image = toy(cnn, InputShape::Image([1, 4, 4]), classes(2), 64);
    check_learns(image, 150, "accuracy", |x| x > 0.85);

    let transformer = ModelSpec::Transformer {
        layers: 1,
        heads: 2,
        width: 16,
        dropout: 0.0,
    };

    // The next byte depends only on the current one.
    let text = InputShape::Bytes { context: 8 };
    let mut bytes = toy(transformer.clone(), text.clone(), OutputShape::NextByte, 16);
    bytes.spec.optimizer.clip_norm = None;
    check_learns(bytes, 250, "perplexity", |x| x < 8.0);
    check_learns(
        toy(transformer, text, classes(2), 64),
        200,
        "accuracy",
        |x| x > 0.9,
    );
}

#[test]
fn a_decoder_uses_only_earlier_positions() {
    let _lock = lock_training();
    let toy = every_model()
        .into_iter()
        .find(|toy| toy.output == OutputShape::NextByte)
        .unwrap();
    let mut trainer = toy.build();

    // The last byte does not change the losses of the other positions.
    let mut loss = |last_input: i32, last_target: i32| {
        let mut tokens = vec![10, 20, 30, 40, 50, 60];
        tokens[5] = last_input;
        let mut batch = Some(Batch {
            rows: 1,
            input: BatchInput::Tokens(tokens),
            target: BatchTarget::Tokens(vec![1, 2, 3, 4, 5, last_target]),
            ..Batch::default()
        });
        let mut next = |into: &mut Batch| batch.take().map(|b| *into = b).is_some();
        trainer.evaluate(&mut next).unwrap()[0].1 * 6.0
    };
    let base = loss(60, 6) - loss(60, 7);

    let other = loss(61, 6) - loss(61, 7);
    assert!(
        (base - other).abs() > 1e-6,
        "the last position must depend on its own byte"
    );

    // The sum of the losses at all other positions, computed from the total losses for each
    // possible last target.
    let other_losses = |loss: &mut dyn FnMut(i32) -> f64| {
        let totals: Vec<f64> = (0..257).map(&mut *loss).collect();
        // total = others - ln p, and the probabilities p of the last position add up to 1, so sum
        // exp(-total) = exp(-others).
        -totals.iter().map(|l| (-l).exp()).sum::<f64>().ln()
    };
    let first = other_losses(&mut |t| loss(60, t));
    let second = other_losses(&mut |t| loss(61, t));
    assert!((first - second).abs() < 1e-4, "{first} {second}");
}

#[test]
fn an_encoder_ignores_padding() {
    let _lock = lock_training();
    let toy = every_model().pop().unwrap();
    let mut trainer = toy.build();
    let mut loss = |tokens: Vec<i32>| {
        let rows = tokens.len() / 6;
        let target = BatchTarget::Classes(vec![1; rows]);
        let mut batch = Some(Batch {
            rows,
            input: BatchInput::Tokens(tokens),
            target,
            ..Batch::default()
        });
        let mut next = |into: &mut Batch| batch.take().map(|b| *into = b).is_some();
        trainer.evaluate(&mut next).unwrap()[0].1
    };
    let short = loss(vec![5, 6, 7, 256, 256, 256]);
    assert!((short - loss(vec![5, 6, 7, 8, 256, 256])).abs() > 1e-7);
    // The same row twice.
    let both = loss(vec![5, 6, 7, 256, 256, 256, 5, 6, 7, 256, 256, 256]);
    assert!((short - both).abs() < 1e-6);
    assert!(loss(vec![256; 6]).is_finite());
}

#[test]
fn every_metric_of_a_task_is_reported() {
    let _lock = lock_training();
    for mut toy in every_model() {
        let task = match toy.output {
            OutputShape::Classes { .. } => Task::Classification,
            OutputShape::Value { .. } => Task::Regression,
            OutputShape::NextByte | OutputShape::NextToken { .. } => Task::LanguageModel,
        };

        // With more than two classes, some metrics need `data.positive`.
        let text = "kind: sweep\nversion: 1\nname: a\ntask: classification\nmodel: { kind: linear }\n\
                    data: { dataset: d, label: y, positive: 0 }";
        toy.spec.data = bonfire_spec::spec::check(text.as_bytes(), &[])
            .unwrap()
            .data;
        let mut trainer = toy.build();
        let evaluated = toy.evaluate(&mut *trainer);
        let report = toy.train(&mut *trainer, 0..1, 2).remove(0);

        for (name, _) in &metrics(Some(task)) {
            let Some(name) = name.strip_prefix("valid.") else {
                assert_eq!(name, MODEL_PARAMETERS);
                assert!(trainer.parameters() > 0);
                continue;
            };
            assert!(evaluated.contains_key(name), "{name} of {task:?}");
            // Ranking metrics need all rows and are not available for one batch.
            if Metric::named(name).is_some_and(Metric::is_ranking) {
                continue;
            }
            let trained = report.metrics.iter().any(|(found, _)| *found == name);
            assert!(
                trained || name == "loss" && report.loss.is_some(),
                "{name} of {task:?}"
            );
        }
    }
}
