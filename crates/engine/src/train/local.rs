//! Local updates (DiLoCo): each virtual shard trains a copy of the model for a round of several
//! steps, and only then are the changes summed.
//!
//! Source: Douillard et al. 2023, <https://arxiv.org/abs/2311.08105>. Unlike there, the optimisers
//! of the copies are reset in each round. So all workers have the same state between two rounds,
//! which fits into one checkpoint, and the weights do not depend on the number of workers.

use std::borrow::Cow;
use std::io;
use std::sync::Arc;

use bonfire_collective::Part;
use bonfire_spec::Batch;
use bonfire_spec::spec::{Codec, LocalUpdates};

use crate::error::TrainError;
use crate::metrics::MetricName;
use crate::metrics::model_info::ModelInfo;
use crate::numbers::blocks::SharedValues;
use crate::numbers::flat::sum_of_squares;
use crate::train::trainer::{
    GradientTrainer, Saved, SavedPart, ShardGradient, Sink, Snapshot, StepReport, Trainer,
};
use crate::train::{codec, int8};

/// Trains a copy of the model, on any device. The values only pass through main memory at the start
/// and at the end of a round.
pub(crate) trait InnerTrainer: GradientTrainer {
    /// The learning rate of a step.
    fn learning_rate(&self, step: u64) -> f64;

    /// The values of all parameters, then those of all buffers. The same copy from the device
    /// counts the unread passes of `counts`.
    ///
    /// # Errors
    /// [`TrainError::Backend`] if the device cannot be read.
    fn flat_values(&self, counts: &mut ShardGradient) -> Result<Vec<f32>, TrainError>;

    /// Restores values that [`InnerTrainer::flat_values`] returned, and starts with a new
    /// optimiser.
    ///
    /// # Errors
    /// [`TrainError::Backend`] if the model was lost.
    fn restart(&mut self, values: &[f32]) -> Result<(), TrainError>;
}

/// A trainer for which a round is one step.
pub(crate) struct LocalTrainer<T> {
    /// Trains the copies of the model, one after the other.
    trainer: T,
    config: LocalUpdates,
    /// Steps of a copy per epoch.
    steps_per_epoch: u64,
    /// The values of the model at the start of the round: parameters, then buffers.
    start: Vec<f32>,
    /// The velocity of the outer optimiser, which applies the sum of the changes.
    velocity: SharedValues,
    /// Counts over the steps of the current copy.
    counts: ShardGradient,
    /// Steps of the current copy since `start`, or `None` if the copy is complete.
    inner_steps: Option<u64>,
}

impl<T: InnerTrainer> LocalTrainer<T> {
    /// # Errors
    /// [`TrainError::Backend`] if the device cannot be read.
    pub fn new(
        trainer: T,
        config: LocalUpdates,
        steps_per_epoch: u64,
    ) -> Result<LocalTrainer<T>, TrainError> {
        Ok(LocalTrainer {
            config,
            steps_per_epoch: steps_per_epoch.max(1),
            start: trainer.flat_values(&mut ShardGradient::default())?,
            velocity: Arc::new(vec![0.0; trainer.parameters()]),
            counts: ShardGradient::default(),
            inner_steps: Some(0),
            trainer,
        })
    }

    /// The first step of a round, counted in steps of a copy. Rounds end with their epoch, so the
    /// last one of an epoch may be shorter.
    fn first_step(&self, round: u64) -> u64 {
        let round_steps = u64::from(self.config.inner_steps);
        let rounds = self.steps_per_epoch.div_ceil(round_steps);
        round / rounds * self.steps_per_epoch + round % rounds * round_steps
    }

    /// Resets the trainer to the state at the start of the round.
    fn reset(&mut self) -> Result<(), TrainError> {
        if self.inner_steps != Some(0) {
            self.trainer.restart(&self.start)?;
            self.counts = ShardGradient::default();
            self.inner_steps = Some(0);
        }
        Ok(())
    }
}

impl<T: InnerTrainer> GradientTrainer for LocalTrainer<T> {
    fn checksum(&self) -> u64 {
        self.trainer.checksum()
    }

    fn accumulate(
        &mut self,
        step: u64,
        shard: u32,
        batch: Batch,
        want_loss: bool,
    ) -> Result<(), TrainError> {
        if self.inner_steps.is_none() {
            self.reset()?;
        }
        let inner_steps = self.inner_steps.unwrap_or(0);
        let inner_step = self.first_step(step) + inner_steps;
        self.trainer
            .accumulate(inner_step, shard, batch, want_loss)?;
        let mut part = ShardGradient::default();
        self.trainer.take_shard(&mut part)?;
        self.trainer.apply(inner_step, &part, want_loss)?;
        self.inner_steps = Some(inner_steps + 1);
        part.sum.clear();
        part.statistics.clear();
        part.on_device = None;
        match self.counts.samples {
            0 => self.counts = part,
            _ => self.counts.absorb(part)?,
        }
        self.counts.unread.shrink(self.trainer.info());
        Ok(())
    }

    fn take_shard(&mut self, into: &mut ShardGradient) -> Result<(), TrainError> {
        let values = self.trainer.flat_values(&mut self.counts)?;
        let (parameters, buffers) = values.split_at(self.parameters());
        let mut part = std::mem::take(&mut self.counts);
        let weight = part.weight as f32;
        let samples = part.samples as f32;
        let changes = self.start.iter().zip(parameters);
        part.sum = changes
            .map(|(start, value)| (start - value) * weight)
            .collect();
        let buffers = &buffers[..self.statistics()];
        part.statistics = buffers.iter().map(|value| value * samples).collect();
        if self.config.codec == Codec::Int8 && sum_of_squares(&part.sum).is_finite() {
            int8::round(&mut part.sum);
        }
        self.inner_steps = None;
        *into = part;
        Ok(())
    }

    fn apply(
        &mut self,
        step: u64,
        reduced: &ShardGradient,
        report: bool,
    ) -> Result<StepReport, TrainError> {
        reduced.check(step, self.info())?;
        // A group has already rounded the sum, and then this changes nothing.
        let mut changes = Cow::Borrowed(&reduced.sum);
        if self.config.codec == Codec::Int8 && sum_of_squares(&changes).is_finite() {
            int8::round(changes.to_mut());
        }
        let change_norm = sum_of_squares(&changes).sqrt() / reduced.weight;
        if !change_norm.is_finite() {
            let what = "change of a round";
            return Err(TrainError::NonFinite { step, what });
        }
        let scale = 1.0 / reduced.weight as f32;
        let lr = self.config.outer_lr as f32;
        let momentum = self.config.outer_momentum as f32;
        let (parameters, buffers) = self.start.split_at_mut(reduced.sum.len());
        let velocity: &mut Vec<f32> = Arc::make_mut(&mut self.velocity);
        for ((value, velocity), sum) in parameters.iter_mut().zip(velocity).zip(&*changes) {
            let change = sum * scale;
            *velocity = *velocity * momentum + change;
            *value -= lr * (change + momentum * *velocity);
        }
        for (value, sum) in buffers.iter_mut().zip(&reduced.statistics) {
            *value = sum / reduced.samples as f32;
        }
        self.inner_steps = None;
        self.reset()?;
        let lr = self.trainer.learning_rate(self.first_step(step));
        Ok(reduced.report(self.info(), report, change_norm, lr))
    }
}

impl<T: InnerTrainer> Trainer for LocalTrainer<T> {
    fn info(&self) -> &ModelInfo {
        self.trainer.info()
    }

    fn predict(&mut self, batch: &mut Batch) -> Result<Vec<f32>, TrainError> {
        self.reset()?;
        self.trainer.predict(batch)
    }

    fn evaluate(
        &mut self,
        next: &mut dyn FnMut(&mut Batch) -> bool,
    ) -> Result<Vec<(MetricName, f64)>, TrainError> {
        self.reset()?;
        self.trainer.evaluate(next)
    }

    fn snapshot(&mut self) -> Result<Snapshot, TrainError> {
        self.reset()?;
        let weights = self.trainer.snapshot()?;
        let velocity = Arc::clone(&self.velocity);
        Ok(Box::new(move |sink| {
            let is_weights = false;
            weights(&mut WeightsOnly { sink, is_weights })?;
            sink.begin(SavedPart::Optimizer)?;
            codec::write_velocity(velocity, sink)
        }))
    }

    fn load(&mut self, saved: &Saved) -> Result<(), TrainError> {
        let velocity = codec::decode_velocity(&saved.optimizer, self.parameters())?;
        self.trainer.load_weights(&saved.weights)?;
        self.start = self.trainer.flat_values(&mut ShardGradient::default())?;
        self.velocity = Arc::new(velocity);
        self.counts = ShardGradient::default();
        self.inner_steps = Some(0);
        Ok(())
    }
}

/// Skips the state of the inner optimiser, which is reset in each round.
struct WeightsOnly<'a> {
    sink: &'a mut dyn Sink,
    /// Whether the current part is the weights.
    is_weights: bool,
}

impl Sink for WeightsOnly<'_> {
    fn begin(&mut self, part: SavedPart) -> io::Result<()> {
        self.is_weights = part == SavedPart::Weights;
        if self.is_weights {
            self.sink.begin(part)
        } else {
            Ok(())
        }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.is_weights {
            self.sink.write(bytes)
        } else {
            Ok(())
        }
    }
}
