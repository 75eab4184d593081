//! What the tests of the engine share: specs, toy data, and training on it.
#![allow(dead_code, clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bonfire_engine::{
    GradientTrainer, Saved, StepReport, TrainerConfig, build_network, step::train_step,
};
use bonfire_spec::dataset::{InputShape, OutputShape};
use bonfire_spec::spec::*;
use bonfire_spec::{Batch, BatchInput, BatchTarget};
use safetensors::SafeTensors;

/// Must be held while a test trains: burn has one random generator per process, and tests may be
/// threads of one process.
pub fn lock_training() -> MutexGuard<'static, ()> {
    static TRAINING: Mutex<()> = Mutex::new(());
    TRAINING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A model, and the shapes of a toy dataset.
#[derive(Clone, Debug)]
pub struct Toy {
    pub spec: Spec,
    pub input: InputShape,
    pub output: OutputShape,
    pub rows: usize,
}

impl Toy {
    pub fn build(&self) -> Box<dyn GradientTrainer> {
        build_network(&self.config()).unwrap()
    }

    pub fn build_on(&self, device: DeviceSpec) -> Box<dyn GradientTrainer> {
        let config = self.config();
        build_network(&TrainerConfig { device, ..config }).unwrap()
    }

    pub fn config(&self) -> TrainerConfig<'_> {
        TrainerConfig {
            spec: &self.spec,
            input: &self.input,
            output: &self.output,
            total_steps: 12,
            steps_per_epoch: 4,
            device: DeviceSpec::Cpu,
            pretrained: Default::default(),
        }
    }

    pub fn with_optimizer(mut self, kind: OptimizerKind, momentum: f64) -> Toy {
        self.spec.optimizer.kind = kind;
        self.spec.optimizer.momentum = momentum;
        self
    }

    /// Sets the optimiser that [`gradients`] needs.
    pub fn keeping_gradients(mut self) -> Toy {
        self.spec.optimizer.weight_decay = 0.0;
        self.spec.optimizer.clip_norm = None;
        self.with_optimizer(OptimizerKind::Sgd, 0.9)
    }

    /// The batch of a step, or one virtual shard of it, as a function of (step, shard, shards).
    pub fn batch(&self, step: u64, shard: usize, shards: usize) -> Batch {
        let from = shard * self.rows / shards;
        let to = (shard + 1) * self.rows / shards;
        let width = match &self.input {
            InputShape::Features(features) => *features as usize,
            InputShape::Image([c, h, w]) => (c * h * w) as usize,
            InputShape::Bytes { context } => *context as usize,
        };
        let value = |row: usize, column: usize| noise(step, (row * 1_009 + column) as u64);
        let values = (from..to).flat_map(|row| (0..width).map(move |column| value(row, column)));
        let token = |value: f32| (value * 0.5 * 97.0 + 60.0) as i32;
        let input = match &self.input {
            InputShape::Bytes { .. } => BatchInput::Tokens(values.clone().map(token).collect()),
            _ => BatchInput::Values(values.clone().collect()),
        };

        let rows: Vec<Vec<f32>> = values
            .collect::<Vec<_>>()
            .chunks(width)
            .map(<[f32]>::to_vec)
            .collect();

        let target = match &self.output {
            OutputShape::Classes { names, .. } => {
                let class = |row: &Vec<f32>| ((row[0] + 1.0) * 0.5 * names.len() as f32) as i32;
                BatchTarget::Classes(rows.iter().map(class).collect())
            }
            OutputShape::Value { .. } => {
                BatchTarget::Values(rows.iter().map(|row| row[0] - 0.5 * row[1]).collect())
            }
            OutputShape::NextByte | OutputShape::NextToken { .. } => {
                BatchTarget::Tokens(rows.iter().flatten().map(|v| token(-*v)).collect())
            }
        };

        Batch {
            rows: to - from,
            input,
            target,
            ..Batch::default()
        }
    }

    /// Trains these steps, with loss and metrics in each report.
    pub fn train(
        &self,
        trainer: &mut dyn GradientTrainer,
        steps: std::ops::Range<u64>,
        shards: u32,
    ) -> Vec<StepReport> {
        let batch = |step, shard| (shard, self.batch(step, shard as usize, shards as usize));
        let step = |step| {
            let batches = (0..shards).map(|shard| batch(step, shard));
            train_step(trainer, step, batches, shards, true).unwrap()
        };
        steps.map(step).collect()
    }

    pub fn evaluate(&self, trainer: &mut dyn GradientTrainer) -> BTreeMap<&'static str, f64> {
        let mut batches = (1_000..1_004).map(|step| self.batch(step, 0, 1));
        let mut next = |batch: &mut Batch| batches.next().map(|b| *batch = b).is_some();
        trainer.evaluate(&mut next).unwrap().into_iter().collect()
    }
}

/// A number in (-1, 1) that depends on the arguments.
pub fn noise(step: u64, position: u64) -> f32 {
    let mut x = (step << 32) ^ position.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    ((x ^ (x >> 31)) >> 40) as f32 / (1u64 << 23) as f32 - 1.0
}

/// A model with the default settings of these tests.
pub fn toy(model: ModelSpec, input: InputShape, output: OutputShape, rows: usize) -> Toy {
    let task = match output {
        OutputShape::Classes { .. } => Task::Classification,
        OutputShape::Value { .. } => Task::Regression,
        OutputShape::NextByte | OutputShape::NextToken { .. } => Task::LanguageModel,
    };
    Toy {
        spec: spec(model, task),
        input,
        output,
        rows,
    }
}

pub fn classes(count: usize) -> OutputShape {
    OutputShape::Classes {
        names: (0..count).map(|class| class.to_string()).collect(),
        counts: (0..count).map(|class| 10 + class as u64).collect(),
    }
}

pub fn mlp() -> Toy {
    let model = ModelSpec::Mlp {
        hidden: vec![16, 8],
        activation: Activation::Gelu,
        dropout: 0.2,
        norm: Norm::Batch,
    };
    toy(model, InputShape::Features(5), classes(3), 16)
}

/// With Muon. It is not among [`every_model`], since LibTorch and ONNX do not have it.
pub fn llama() -> Toy {
    let model = ModelSpec::Llama {
        layers: 2,
        heads: 2,
        width: 12,
        tokenizer: String::new(),
        tokenizer_file: None,
    };
    let text = InputShape::Bytes { context: 6 };
    toy(model, text, OutputShape::NextByte, 8).with_optimizer(OptimizerKind::Muon, 0.9)
}

/// One model of each kind, with dropout and normalisation.
pub fn every_model() -> Vec<Toy> {
    let value = OutputShape::Value {
        mean: 10.0,
        std: 2.0,
    };
    let mlp_layer = ModelSpec::Mlp {
        hidden: vec![12],
        activation: Activation::Silu,
        dropout: 0.1,
        norm: Norm::Layer,
    };

    let cnn = |norm, dropout| ModelSpec::Cnn {
        channels: vec![4, 6],
        kernel: 3,
        hidden: 8,
        activation: Activation::Relu,
        dropout,
        norm,
    };

    let transformer = ModelSpec::Transformer {
        layers: 2,
        heads: 2,
        width: 8,
        dropout: 0.1,
    };

    let image = InputShape::Image([2, 7, 6]);
    let text = InputShape::Bytes { context: 6 };
    vec![
        toy(ModelSpec::Linear, image.clone(), classes(3), 8),
        mlp(),
        toy(mlp_layer, InputShape::Features(4), value.clone(), 8),
        toy(cnn(Norm::Batch, 0.3), image.clone(), classes(4), 8),
        toy(cnn(Norm::Layer, 0.0), image, value, 8),
        toy(transformer.clone(), text.clone(), OutputShape::NextByte, 8),
        toy(transformer, text, classes(2), 8),
    ]
}

pub fn spec(model: ModelSpec, task: Task) -> Spec {
    let text = "kind: sweep\nversion: 1\nname: toy\nmodel: { kind: noop }\n";
    let mut spec = check(text.as_bytes(), &[]).unwrap();
    spec.model = model;
    spec.task = Some(task);
    let Spec {
        loss,
        optimizer,
        schedule,
        train,
        ..
    } = &mut spec;
    loss.label_smoothing = 0.1;
    loss.class_weights = ClassWeights::Balanced;
    optimizer.kind = OptimizerKind::Adamw;
    optimizer.lr = 0.02;
    optimizer.weight_decay = 0.01;
    optimizer.clip_norm = Some(0.5);
    optimizer.momentum = 0.9;
    optimizer.nesterov = true;
    schedule.kind = ScheduleKind::Cosine;
    schedule.warmup = 0.2;
    schedule.every = 1;
    schedule.factor = 0.5;
    train.epochs = 3;
    train.seed = 7;
    train.log_every = 1;
    spec
}

pub fn saved(trainer: &mut dyn GradientTrainer) -> Saved {
    trainer.save().unwrap()
}

/// The gradient of each parameter of a new trainer from [`Toy::keeping_gradients`]. After the first
/// step, it is the velocity of SGD.
pub fn gradients(trainer: &mut dyn GradientTrainer, batch: &Batch) -> BTreeMap<String, Vec<f32>> {
    train_step(trainer, 0, std::iter::once((0, batch.clone())), 1, false).unwrap();
    let saved = saved(trainer);
    let tensors = SafeTensors::deserialize(&saved.optimizer).unwrap();
    let velocities = tensors.iter().filter_map(|(name, tensor)| {
        let words = tensor.data().as_chunks().0.iter();
        let values = words.map(|word| f32::from_le_bytes(*word)).collect();
        Some((name.strip_suffix(".velocity")?.to_owned(), values))
    });
    velocities.collect()
}

/// Removes dropout, because its random numbers differ between devices and libraries.
pub fn without_dropout(mut toy: Toy) -> Toy {
    use ModelSpec::{Cnn, Mlp, Transformer};
    if let Mlp { dropout, .. } | Cnn { dropout, .. } | Transformer { dropout, .. } =
        &mut toy.spec.model
    {
        *dropout = 0.0;
    }
    toy
}

/// Trains with both trainers and compares losses, gradients and an evaluation.
///
/// - `tolerance`: relative, for losses. That of the others is ten times as large.
#[track_caller]
pub fn check_similar(
    toy: &Toy,
    shards: u32,
    trainers: [&mut dyn GradientTrainer; 2],
    tolerance: f64,
) {
    let [first, second] = trainers;
    let expected = toy.train(first, 0..3, shards);
    let found = toy.train(second, 0..3, shards);
    for (expected, found) in expected.iter().zip(&found) {
        let a = expected.loss.unwrap();
        let b = found.loss.unwrap();
        let allowed = tolerance * a.abs().max(1.0);
        assert!((a - b).abs() < allowed, "{a} {b}: {toy:?}");
        let a = expected.grad_norm;
        let b = found.grad_norm;
        assert!((a - b).abs() < 10.0 * tolerance * a, "{a} {b}: {toy:?}");
    }
    let a = toy.evaluate(first);
    let b = toy.evaluate(second);
    let difference = (a["loss"] - b["loss"]).abs();
    assert!(difference < 10.0 * tolerance, "{a:?} {b:?}");
}
