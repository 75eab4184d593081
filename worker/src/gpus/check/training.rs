//! Trains a small built-in model on generated rows, for `bonfire worker check`.

use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bonfire_domain::Digest;
use bonfire_domain::dataset::{InputShape, OutputShape};
use bonfire_domain::spec::{self, DeviceSpec};
use bonfire_engine::step::train_step;
use bonfire_engine::{
    Batch, BatchInput, BatchTarget, GradientTrainer, Saved, TrainError, TrainerConfig,
    build_network,
};
use serde::{Deserialize, Serialize};

/// Number of steps that are compared. A checkpoint is taken after half of them.
const STEPS: u64 = 6;
/// How long the speed is measured.
const MEASURING_TIME: Duration = Duration::from_secs(1);
const CLASSES: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Model {
    Mlp,
    Cnn,
    Transformer,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::gpus) struct Training {
    pub model: Model,
    pub device: DeviceSpec,
    pub part: Part,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::gpus) enum Part {
    /// Without dropout, whose random numbers differ between devices. Also measures the speed.
    Compared,
    /// Writes a checkpoint to this file on the way.
    Uninterrupted(PathBuf),
    /// Continues from that checkpoint.
    Resumed(PathBuf),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::gpus) struct Trained {
    /// The loss and the norm of the gradient of each step that was reported.
    pub steps: Vec<[f64; 2]>,
    /// The digest of the weights after the last step.
    pub weights: String,
    pub samples_per_second: f64,
}

impl Model {
    pub const ALL: [Model; 3] = [Model::Mlp, Model::Cnn, Model::Transformer];

    pub fn name(self) -> &'static str {
        match self {
            Model::Mlp => "mlp",
            Model::Cnn => "cnn",
            Model::Transformer => "transformer",
        }
    }

    /// The settings of data and model in a spec, the shape of a row, and the rows in a batch.
    fn describe(self) -> (&'static str, &'static str, InputShape, usize) {
        match self {
            Model::Mlp => ("", "hidden: [256, 128]", InputShape::Features(64), 64),
            Model::Cnn => (
                "image: { column: x, shape: [1, 8, 8] }",
                "channels: [16, 32]",
                InputShape::Image([1, 8, 8]),
                32,
            ),
            Model::Transformer => (
                "text: { column: x, context: 16 }",
                "layers: 1, width: 32",
                InputShape::Bytes { context: 16 },
                16,
            ),
        }
    }

    /// The batch of all steps, so that the loss falls quickly.
    fn batch(self) -> Batch {
        let (_, _, input, rows) = self.describe();
        let numbers = |count: usize| (0..count).map(|i| ((i * i + 7 * i) % 251) as i32);
        let input = match input {
            InputShape::Bytes { context } => {
                BatchInput::Tokens(numbers(rows * context as usize).collect())
            }
            _ => BatchInput::Values(numbers(rows * 64).map(|n| n as f32 / 125.0 - 1.0).collect()),
        };
        let target = BatchTarget::Classes(numbers(rows).map(|n| n % CLASSES as i32).collect());
        Batch {
            rows,
            input,
            target,
            ..Batch::default()
        }
    }
}

impl Training {
    /// # Errors
    /// Those of the trainer, or the checkpoint cannot be written or read.
    pub fn run(&self) -> Result<Trained, TrainError> {
        let mut trainer = self.build()?;
        let trainer = trainer.as_mut();
        let mut trained = Trained::default();
        match &self.part {
            Part::Compared => {
                trained.steps = self.train(trainer, 0..STEPS, 1)?;
                trained.samples_per_second = self.measure(trainer)?;
                return Ok(trained);
            }
            Part::Uninterrupted(file) => {
                self.train(trainer, 0..STEPS / 2, STEPS / 2)?;
                let Saved { weights, optimizer } = trainer.save()?;
                let bytes = postcard::to_stdvec(&(weights, optimizer)).map_err(failed)?;
                std::fs::write(file, bytes).map_err(failed)?;
            }
            Part::Resumed(file) => {
                let bytes = std::fs::read(file).map_err(failed)?;
                let (weights, optimizer) = postcard::from_bytes(&bytes).map_err(failed)?;
                trainer.load(&Saved { weights, optimizer })?;
            }
        }
        self.train(trainer, STEPS / 2..STEPS, STEPS / 2)?;
        trained.weights = Digest::of(&trainer.save()?.weights).hex();
        Ok(trained)
    }

    /// The clipping acts in every step, so that the norm of the gradient affects the weights.
    fn build(&self) -> Result<Box<dyn GradientTrainer>, TrainError> {
        let (data, sizes, input, _) = self.model.describe();
        let kind = self.model.name();
        let dropout = if matches!(self.part, Part::Compared) {
            0.0
        } else {
            0.1
        };
        let text = format!(
            "kind: sweep\nversion: 1\nname: check\ndata: {{ dataset: d, label: y, {data} }}\ntask: classification\n\
             model: {{ kind: {kind}, dropout: {dropout}, {sizes} }}\noptimizer: {{ clip_norm: 0.01 }}\ntrain: {{ engine: burn }}\n"
        );
        let spec = spec::check(text.as_bytes(), &[]).map_err(|e| failed(format!("{e:?}")))?;
        let output = OutputShape::Classes {
            names: (0..CLASSES).map(|class| class.to_string()).collect(),
            counts: vec![1; CLASSES],
        };
        build_network(&TrainerConfig {
            spec: &spec,
            input: &input,
            output: &output,
            total_steps: STEPS,
            steps_per_epoch: STEPS,
            device: self.device.clone(),
            pretrained: &[],
        })
    }

    /// Reads the results of each `log_every`th step.
    fn train(
        &self,
        trainer: &mut dyn GradientTrainer,
        steps: Range<u64>,
        log_every: u64,
    ) -> Result<Vec<[f64; 2]>, TrainError> {
        let (batch, mut results) = (self.model.batch(), Vec::new());
        for step in steps {
            let report = (step + 1).is_multiple_of(log_every);
            let report = train_step(trainer, step, [(0, batch.clone())].into_iter(), 1, report)?;
            results.extend(report.loss.map(|loss| [loss, report.grad_norm]));
        }
        Ok(results)
    }

    /// Samples per second. The first round is not counted, because it compiles kernels.
    fn measure(&self, trainer: &mut dyn GradientTrainer) -> Result<f64, TrainError> {
        self.train(trainer, 0..2, 2)?;
        let (began, mut samples) = (Instant::now(), 0);
        while began.elapsed() < MEASURING_TIME {
            self.train(trainer, 0..STEPS, STEPS)?;
            samples += STEPS as usize * self.model.describe().3;
        }
        Ok(samples as f64 / began.elapsed().as_secs_f64())
    }
}

fn failed(error: impl ToString) -> TrainError {
    TrainError::Backend(error.to_string())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn each_model_resumes_exactly_on_the_cpu() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("checkpoint");
        for model in Model::ALL {
            let parts = [
                Part::Uninterrupted(file.clone()),
                Part::Resumed(file.clone()),
            ];
            let [whole, resumed] = parts.map(|part| {
                let device = DeviceSpec::Cpu;
                Training {
                    model,
                    device,
                    part,
                }
                .run()
                .unwrap()
                .weights
            });
            assert_eq!((whole.len(), whole), (64, resumed), "{model:?}");
        }
    }
}
