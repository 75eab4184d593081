//! Trains a small built-in model on generated rows, for `bonfire worker check`.

use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bonfire_domain::Digest;
use bonfire_domain::spec::{DeviceSpec, Precision};
use bonfire_engine::step::train_step;
use bonfire_engine::{
    Batch, GradientTrainer, Saved, ShardGradient, TrainError, TrainerConfig, build_network,
};
use serde::{Deserialize, Serialize};

use super::models::CheckModel;

/// Number of steps that are compared. A checkpoint is taken after half of them.
const STEPS: u64 = 6;
/// The minimum duration of a speed measurement.
const MEASURING_TIME: Duration = Duration::from_millis(400);
/// While the speed is measured, the results of a step are read at least this often, as in a trial.
const UNREAD_STEPS_MAX: u64 = 32;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::gpus) struct CheckTraining {
    pub model: CheckModel,
    pub precision: Precision,
    pub device: DeviceSpec,
    pub part: TrainingPart,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::gpus) enum TrainingPart {
    /// Without dropout, whose random numbers differ between devices.
    Compared { measures_speed: bool },
    /// Trains all steps, and writes a checkpoint to this file after half of them.
    Uninterrupted(PathBuf),
    /// Continues from the checkpoint in this file.
    Resumed(PathBuf),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::gpus) struct Trained {
    /// The predictions for each row before the first step.
    pub predictions: Vec<f32>,
    /// The path and the gradient of each parameter in the first step.
    pub gradients: Vec<(String, Vec<f32>)>,
    /// The loss and the norm of the gradient of each step that was reported.
    pub steps: Vec<[f64; 2]>,
    /// The digest of the weights after the last step.
    pub weights: String,
    pub samples_per_second: Option<f64>,
}

impl CheckTraining {
    /// # Errors
    /// The trainer fails, or the checkpoint cannot be written or read.
    pub fn run(&self) -> Result<Trained, TrainError> {
        let mut trainer = self.build()?;
        let trainer = trainer.as_mut();
        let batch = self.model.batch();

        match &self.part {
            TrainingPart::Compared { measures_speed } => {
                let mut trained = results_to_compare(trainer, &batch, &self.model.last_batch())?;
                if *measures_speed {
                    trained.samples_per_second = Some(measure(trainer, &batch, MEASURING_TIME)?);
                }
                return Ok(trained);
            }
            TrainingPart::Uninterrupted(file) => {
                train(trainer, &batch, 0..STEPS / 2, STEPS / 2)?;
                let Saved { weights, optimizer } = trainer.save()?;
                let bytes = postcard::to_vec(&(weights, optimizer)).map_err(backend_error)?;
                std::fs::write(file, bytes).map_err(backend_error)?;
            }
            TrainingPart::Resumed(file) => {
                let bytes = std::fs::read(file).map_err(backend_error)?;
                let (weights, optimizer) = postcard::from_bytes(&bytes).map_err(backend_error)?;
                trainer.load(&Saved { weights, optimizer })?;
            }
        }

        train(trainer, &batch, STEPS / 2..STEPS, STEPS / 2)?;
        Ok(Trained {
            weights: Digest::of(&trainer.save()?.weights).hex(),
            ..Trained::default()
        })
    }

    fn build(&self) -> Result<Box<dyn GradientTrainer>, TrainError> {
        let mut spec = self.model.spec(match self.part {
            TrainingPart::Compared { .. } => 0.0,
            TrainingPart::Uninterrupted(_) | TrainingPart::Resumed(_) => 0.1,
        })?;
        spec.train.precision = self.precision;
        build_network(&TrainerConfig {
            spec: &spec,
            input: &self.model.input(),
            output: &self.model.output(),
            total_steps: STEPS,
            steps_per_epoch: STEPS,
            device: self.device.clone(),
            pretrained: Default::default(),
        })
    }
}

fn results_to_compare(
    trainer: &mut dyn GradientTrainer,
    batch: &Batch,
    last_batch: &Batch,
) -> Result<Trained, TrainError> {
    let (first, _) = first_pass(trainer, batch, <[f32]>::to_vec)?;
    let mut steps = train(trainer, batch, 0..STEPS - 1, 1)?;
    steps.extend(train(trainer, last_batch, STEPS - 1..STEPS, 1)?);
    Ok(Trained { steps, ..first })
}

/// Computes the predictions, the gradients and the loss, without updating the weights.
///
/// - `summarize`: turns the gradient of a parameter into the values that are returned.
///
/// # Errors
/// The trainer fails, or a result is not finite.
pub(super) fn first_pass(
    trainer: &mut dyn GradientTrainer,
    batch: &Batch,
    summarize: fn(&[f32]) -> Vec<f32>,
) -> Result<(Trained, f64), TrainError> {
    let predictions = trainer.predict(&mut batch.clone())?;
    let mut shard = ShardGradient::default();
    trainer.accumulate(0, 0, batch.clone(), true)?;
    trainer.take_shard(&mut shard)?;
    let gradient = match &shard.on_device {
        Some(sums) => sums.read(0..trainer.parameters())?,
        None => shard.sum,
    };

    let gradients: Vec<_> = trainer
        .info()
        .parameter_ranges()
        .map(|(path, range)| (path.to_owned(), summarize(&gradient[range])))
        .collect();

    let gradient_values = gradients.iter().flat_map(|(_, values)| values);
    // JSON cannot represent NaN or infinity.
    if !shard.loss.is_finite() || !gradient_values.chain(&predictions).all(|x| x.is_finite()) {
        let what = "a prediction or a gradient";
        return Err(TrainError::NonFinite { step: 0, what });
    }

    let trained = Trained {
        predictions,
        gradients,
        ..Trained::default()
    };
    Ok((trained, shard.loss / shard.weight))
}

/// Trains `steps`. Returns the loss and the norm of the gradient of each `log_every`th step.
fn train(
    trainer: &mut dyn GradientTrainer,
    batch: &Batch,
    steps: Range<u64>,
    log_every: u64,
) -> Result<Vec<[f64; 2]>, TrainError> {
    let mut results = Vec::new();
    for step in steps {
        let is_reported = (step + 1).is_multiple_of(log_every);
        let report = train_step(
            trainer,
            step,
            [(0, batch.clone())].into_iter(),
            1,
            is_reported,
        )?;
        if is_reported && let Some(loss) = report.loss {
            results.push([loss, report.grad_norm]);
        }
    }
    Ok(results)
}

/// Measures samples per second. After two warm-up steps, which compile the kernels, it trains in
/// rounds that double in length. The result is that of the first round that takes at least `time`.
/// A round ends when the device has computed its steps.
///
/// # Errors
/// The trainer fails.
pub(super) fn measure(
    trainer: &mut dyn GradientTrainer,
    batch: &Batch,
    time: Duration,
) -> Result<f64, TrainError> {
    let mut steps = 2;
    train(trainer, batch, 0..steps, steps)?;
    loop {
        let start = Instant::now();
        train(trainer, batch, 0..steps, steps.min(UNREAD_STEPS_MAX))?;
        let elapsed = start.elapsed();
        if elapsed >= time {
            return Ok((steps * batch.rows as u64) as f64 / elapsed.as_secs_f64());
        }
        steps *= 2;
    }
}

fn backend_error(error: impl ToString) -> TrainError {
    TrainError::Backend(error.to_string())
}

#[cfg(test)]
pub(super) mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    pub fn on_cpu(model: CheckModel, precision: Precision, part: TrainingPart) -> Trained {
        let training = CheckTraining {
            model,
            precision,
            device: DeviceSpec::Cpu,
            part,
        };
        training.run().unwrap()
    }

    #[test]
    fn each_model_resumes_exactly_on_the_cpu() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("checkpoint");
        for model in [CheckModel::Mlp, CheckModel::Cnn, CheckModel::Transformer] {
            let parts = [
                TrainingPart::Uninterrupted(file.clone()),
                TrainingPart::Resumed(file.clone()),
            ];
            let [whole, resumed] = parts.map(|part| on_cpu(model, Precision::F32, part).weights);
            assert_eq!((whole.len(), whole), (64, resumed), "{model:?}");
        }
    }
}
