//! Measures how fast this machine trains, from which the time of a sweep is estimated.

use std::time::Instant;

use bonfire_spec::dataset::{InputShape, OutputShape};
use bonfire_spec::spec::{ClassWeights, DeviceSpec, EngineSpec, LossSpec, ModelSpec, Spec};
use bonfire_spec::validate::training_operations;
use bonfire_spec::{Batch, BatchInput, BatchTarget};

use crate::builtin::build_network;
use crate::error::TrainError;
use crate::train::step::train_step;
use crate::train::trainer::TrainerConfig;

/// The fastest of these steps counts, because the first ones fill caches.
const STEPS: u64 = 4;

/// Floating-point operations per second of one thread that trains the default model of the spec's
/// kind. Takes about a tenth of a second.
///
/// # Errors
/// [`TrainError::Unsupported`] if the model accepts none of the inputs.
pub fn operations_per_second(spec: &Spec) -> Result<f64, TrainError> {
    let kind = match &spec.model {
        // These have no default that is large enough.
        ModelSpec::Trees(_)
        | ModelSpec::Linear
        | ModelSpec::Pretrained(_)
        | ModelSpec::Custom { .. }
        | ModelSpec::Noop { .. } => "mlp",
        // The measurement predicts a value, which a llama cannot.
        ModelSpec::Llama { .. } => "transformer",
        model => model.kind(),
    };

    let mut spec = spec.clone();
    spec.model = ModelSpec::of_kind(kind).unwrap_or(ModelSpec::Linear);
    spec.loss = LossSpec {
        label_smoothing: 0.0,
        class_weights: ClassWeights::None,
    };
    spec.train.strategy = None;

    // The weights stay the same, because a high learning rate could make them infinite.
    spec.optimizer.lr = 0.0;
    // The workers may have LibTorch although this program does not.
    if !crate::device::HAS_TORCH {
        spec.train.engine = EngineSpec::Auto;
    }

    let pool = rayon::ThreadPoolBuilder::new()
        .num_threads(1)
        .build()
        .map_err(|error| TrainError::Backend(error.to_string()))?;
    let measure = |input: InputShape, rows: usize| -> Result<f64, TrainError> {
        let seconds = pool.install(|| seconds_per_step(&spec, &input, rows))?;
        Ok(training_operations(&spec.model, &input, 1) * rows as f64 / seconds)
    };
    // The first input that the model accepts.
    measure(InputShape::Features(784), 128)
        .or_else(|_| measure(InputShape::Image([1, 28, 28]), 32))
        .or_else(|_| measure(InputShape::Bytes { context: 128 }, 4))
}

fn seconds_per_step(spec: &Spec, input: &InputShape, rows: usize) -> Result<f64, TrainError> {
    let output = OutputShape::Value {
        mean: 0.0,
        std: 1.0,
    };
    let mut trainer = build_network(&TrainerConfig {
        spec,
        input,
        output: &output,
        total_steps: STEPS,
        steps_per_epoch: STEPS,
        device: DeviceSpec::Cpu,
        pretrained: Default::default(),
    })?;

    let values = |count: u32| (0..rows as u32 * count).map(|position| position % 7);
    let numbers = |count| BatchInput::Values(values(count).map(|value| value as f32).collect());
    let batch = Batch {
        rows,
        input: match input {
            InputShape::Features(features) => numbers(*features),
            InputShape::Image(sides) => numbers(sides.iter().product()),
            InputShape::Bytes { context } => {
                BatchInput::Tokens(values(*context).map(|value| value as i32).collect())
            }
        },
        target: BatchTarget::Values(vec![0.5; rows]),
        ..Batch::default()
    };

    let mut fastest = f64::INFINITY;
    for step in 0..STEPS {
        let shard = std::iter::once((0, batch.clone()));
        let began = Instant::now();
        train_step(&mut *trainer, step, shard, 1, false)?;
        fastest = fastest.min(began.elapsed().as_secs_f64());
    }

    Ok(fastest)
}
