//! The interface between the executor and a trainer, which computes with burn or LibTorch, or grows
//! trees.

use std::any::Any;
use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use bonfire_collective::{Part, ReduceError, Sums};
use bonfire_spec::dataset::{Encoding, InputShape, OutputShape};
use bonfire_spec::spec::{DeviceSpec, Spec};
use bonfire_spec::{Batch, BatchInput};
use burn::tensor::{Device, FloatDType};

use crate::device::half;
use crate::error::TrainError;
use crate::metrics::MetricName;
use crate::metrics::model_info::ModelInfo;
use crate::train::device_sums::DeviceSums;
use crate::train::unread::UnreadPasses;

/// What is needed to build a trainer.
#[derive(Clone, Debug)]
pub struct TrainerConfig<'a> {
    /// The spec of the trial, with its parameters filled in.
    pub spec: &'a Spec,
    pub input: &'a InputShape,
    pub output: &'a OutputShape,
    /// Number of steps in the training, over which learning rate schedules extend.
    pub total_steps: u64,
    pub steps_per_epoch: u64,
    pub device: DeviceSpec,
    /// The published weights, if each step runs the body of a pretrained model. Otherwise empty.
    pub pretrained: bytes::Bytes,
}

impl TrainerConfig<'_> {
    /// The error for a model that cannot be built.
    pub(crate) fn refuse(&self, problem: String) -> TrainError {
        let model = self.spec.model.kind();
        TrainError::Unsupported { model, problem }
    }

    /// The format of `train.precision` on this device, or `None` for f32.
    pub(crate) fn half_format(&self, device: &Device) -> Result<Option<FloatDType>, TrainError> {
        half::format(self.spec.train.precision, device).map_err(|problem| self.refuse(problem))
    }
}

/// A trainer of any model. What all trainers can do is reached through `Deref`.
pub enum AnyTrainer {
    Gradients(Box<dyn GradientTrainer>),
    Rounds(Box<dyn RoundTrainer>),
}

impl Deref for AnyTrainer {
    type Target = dyn Trainer;

    fn deref(&self) -> &Self::Target {
        match self {
            AnyTrainer::Gradients(trainer) => &**trainer,
            AnyTrainer::Rounds(trainer) => &**trainer,
        }
    }
}

impl DerefMut for AnyTrainer {
    fn deref_mut(&mut self) -> &mut Self::Target {
        match self {
            AnyTrainer::Gradients(trainer) => &mut **trainer,
            AnyTrainer::Rounds(trainer) => &mut **trainer,
        }
    }
}

/// A model in training, which can be evaluated, saved and loaded. [`GradientTrainer`] and
/// [`RoundTrainer`] take the steps.
pub trait Trainer: Send {
    /// The layout of the model's tensors, and its loss function.
    fn info(&self) -> &ModelInfo;

    /// Number of trainable parameters: the length of the flat gradient.
    fn parameters(&self) -> usize {
        self.info().layout.parameter_count()
    }

    /// Number of running statistics that training updates. The batch statistics, which are summed
    /// together with the gradient, are as many.
    fn statistics(&self) -> usize {
        self.info().statistics
    }

    /// Number of values per row in the result of [`Trainer::predict`].
    fn predictions_per_row(&self) -> usize {
        self.info().loss_function.predictions_per_row()
    }

    /// Computes what the metrics need from a batch, and takes its input. The result can be put into
    /// [`Batch::predictions`], so that [`Trainer::evaluate`] on another worker does not compute it
    /// again.
    ///
    /// # Errors
    /// See [`Trainer::evaluate`].
    fn predict(&mut self, batch: &mut Batch) -> Result<Vec<f32>, TrainError>;

    /// The metrics over the batches that `next` writes into its argument until it returns `false`,
    /// in a fixed order.
    ///
    /// The loss is computed without label smoothing and class weights, so that trials can be
    /// compared.
    ///
    /// # Errors
    /// [`TrainError::Batch`], or [`TrainError::EmptyStep`] if there were no samples.
    fn evaluate(
        &mut self,
        next: &mut dyn FnMut(&mut Batch) -> bool,
    ) -> Result<Vec<(MetricName, f64)>, TrainError>;

    /// The metrics, without the loss, of a tally that was summed over several steps. Empty for an
    /// empty tally.
    fn metrics_of(&self, tally: &[f64]) -> Vec<(MetricName, f64)> {
        self.info().metrics_of(tally)
    }

    /// Takes a snapshot of weights and optimiser state, which can be encoded later on any thread
    /// while training continues. On the CPU nothing is copied: if the next steps change values that
    /// are not encoded yet, the new ones are written to other memory.
    ///
    /// # Errors
    /// [`TrainError::Backend`] if the device cannot be read, now or while encoding.
    fn snapshot(&mut self) -> Result<Snapshot, TrainError>;

    /// Takes a snapshot and encodes it at once. Equal states give equal bytes.
    ///
    /// # Errors
    /// See [`Trainer::snapshot`].
    fn save(&mut self) -> Result<Saved, TrainError> {
        Saved::of(self.snapshot()?)
    }

    /// Loads only the weights, for predictions.
    ///
    /// # Errors
    /// See [`Trainer::load`]; also if the trainer does not support it.
    fn load_weights(&mut self, _weights: &[u8]) -> Result<(), TrainError> {
        let text = "this trainer can only load weights together with optimiser state";
        Err(TrainError::Backend(text.to_owned()))
    }

    /// Loads the result of [`Trainer::save`]. Everything is checked before anything changes.
    ///
    /// # Errors
    /// [`TrainError::Saved`] if a tensor is missing, unexpected, or has another shape.
    fn load(&mut self, saved: &Saved) -> Result<(), TrainError>;

    /// Like [`Trainer::load`], in less memory: the optimiser's state may be read straight into its
    /// place.
    ///
    /// # Errors
    /// As [`Trainer::load`]; also if reading fails. The trainer must not be used afterwards.
    fn load_from(&mut self, weights: Vec<u8>, state: &mut dyn io::Read) -> Result<(), TrainError> {
        let mut optimizer = Vec::new();
        let read = state.read_to_end(&mut optimizer);
        read.map_err(crate::train::codec::unreadable_optimizer)?;
        self.load(&Saved { weights, optimizer })
    }
}

/// Trains a network. A step consists of [`GradientTrainer::accumulate`] and
/// [`GradientTrainer::take_shard`] for each virtual shard, their sum along the fixed tree, and
/// [`GradientTrainer::apply`]. [`super::step::train_step`] does all of it.
pub trait GradientTrainer: Trainer {
    /// A checksum of the parameters.
    fn checksum(&self) -> u64;

    /// Adds a micro-batch of one virtual shard: the gradient of the sum of its weighted losses, and
    /// the sum of weights.
    ///
    /// Random numbers (dropout) depend on (seed, `step`, `shard`).
    ///
    /// - `want_loss`: whether a GPU is read at once for the loss and the counts for metrics.
    ///   Otherwise they stay in [`ShardGradient::unread`]. The CPU always counts at once.
    ///
    /// # Errors
    /// [`TrainError::Batch`] if shapes or labels do not fit. Nothing is added then.
    fn accumulate(
        &mut self,
        step: u64,
        shard: u32,
        batch: Batch,
        want_loss: bool,
    ) -> Result<(), TrainError>;

    /// Set if one pass can compute several virtual shards.
    fn fused_pass(&self) -> Option<&dyn FusedPass> {
        None
    }

    /// Moves what was accumulated since the last call to `into`.
    ///
    /// # Errors
    /// [`TrainError::Backend`] if the device cannot be read.
    fn take_shard(&mut self, into: &mut ShardGradient) -> Result<(), TrainError>;

    /// Like [`GradientTrainer::take_shard`], but adds to the sum of the shard before. This may need
    /// no memory.
    ///
    /// # Errors
    /// See there.
    fn add_shard_to(&mut self, left: &mut ShardGradient) -> Result<(), TrainError> {
        let mut part = ShardGradient::default();
        self.take_shard(&mut part)?;
        Ok(left.absorb(part)?)
    }

    /// [`GradientTrainer::take_shard`] and [`GradientTrainer::apply`] for a step with a single
    /// shard. This may need no flat gradient.
    ///
    /// # Errors
    /// See there.
    fn apply_shard(&mut self, step: u64, report: bool) -> Result<StepReport, TrainError> {
        let mut sum = ShardGradient::default();
        self.take_shard(&mut sum)?;
        self.apply(step, &sum, report)
    }

    /// Divides the sum of a step by its weight, clips it by the global norm, and takes a step with
    /// the optimiser.
    ///
    /// - `reduced`: the sum over all virtual shards.
    /// - `report`: whether loss and metrics are requested.
    ///
    /// # Errors
    /// [`TrainError::NonFinite`], or [`TrainError::EmptyStep`] if the sum of weights is zero. The
    /// parameters are then unchanged.
    fn apply(
        &mut self,
        step: u64,
        reduced: &ShardGradient,
        report: bool,
    ) -> Result<StepReport, TrainError>;

    /// The raw outputs of the model, shape `[targets, outputs]`.
    ///
    /// # Errors
    /// The input has another shape, or the trainer does not support it.
    fn outputs(&mut self, _input: BatchInput, _rows: usize) -> Result<Vec<f32>, TrainError> {
        let text = "this trainer does not return raw outputs";
        Err(TrainError::Backend(text.to_owned()))
    }
}

/// Computes all virtual shards of a subtree at once, with the bits of a pass for each shard.
pub trait FusedPass {
    /// Maximum number of rows in a pass.
    fn rows_max(&self) -> usize;

    /// The sum of a subtree, which has one of `batches` for each shard.
    ///
    /// # Errors
    /// See [`GradientTrainer::accumulate`].
    fn sum(
        &self,
        step: u64,
        first_shard: u32,
        batches: &[Batch],
    ) -> Result<ShardGradient, TrainError>;
}

/// Training rows that are sorted into bins. Only the trainer knows their form. Clones share them.
#[derive(Clone)]
pub struct BinnedRows(pub(crate) Arc<dyn Any + Send + Sync>);

/// Trains a model that reads all rows at once, on one worker. Each step is a round over all of
/// them.
pub trait RoundTrainer: Trainer {
    /// Reads all training rows, and sorts them into bins.
    ///
    /// - `encodings`: how the columns were converted into the input.
    /// - `batches`: must have the same rows in the same order in each attempt.
    ///
    /// # Errors
    /// [`TrainError::Batch`] if shapes or labels do not fit.
    fn bin_rows(
        &self,
        encodings: &[Encoding],
        batches: &mut dyn Iterator<Item = Batch>,
    ) -> Result<BinnedRows, TrainError>;

    /// Sets the training rows. Must be called before the first round, and after [`Trainer::load`].
    ///
    /// - `rows`: from this trainer, or from another one with the same prepared rows.
    /// - `batches`: the same rows. They are only read if the loaded trees were grown from other
    ///   bins.
    ///
    /// # Errors
    /// [`TrainError::Saved`] if the loaded trees were grown on other rows.
    fn use_rows(
        &mut self,
        rows: BinnedRows,
        batches: &mut dyn Iterator<Item = Batch>,
    ) -> Result<(), TrainError>;

    /// Trains a round. The report describes the model before it.
    ///
    /// # Errors
    /// [`TrainError::EmptyStep`] without rows, [`TrainError::NonFinite`] if the model has diverged.
    fn round(&mut self, step: u64) -> Result<StepReport, TrainError>;
}

/// The sums of a virtual shard, of a subtree or of a whole step.
#[derive(Clone, Debug, Default)]
pub struct ShardGradient {
    /// Shape `[parameters]`: gradient of the sum of weighted losses.
    pub sum: Vec<f32>,
    /// Sum of the weights of the losses, by which `sum` and `loss` are divided at the end.
    pub weight: f64,
    /// Sum of weighted losses, without those in `unread`.
    pub loss: f64,
    /// Number of samples.
    pub samples: u64,
    /// Sum of the samples' marks ([`Batch::marks`]).
    pub marks: u64,
    /// Batch statistics of the normalisation layers, multiplied by `samples`: mean, then variance
    /// of each, in the model's order.
    pub statistics: Vec<f32>,
    /// The counts from which metrics are computed. Empty if the loss is not known.
    pub tally: Vec<f64>,
    /// On a GPU, the passes that `loss` and `tally` do not have yet.
    pub unread: UnreadPasses,
    /// On a GPU, this takes the place of `sum` and `statistics`, which are then empty.
    pub on_device: Option<DeviceSums>,
}

impl ShardGradient {
    /// Checks that a step can be taken with this sum.
    ///
    /// # Errors
    /// [`TrainError::EmptyStep`], or [`TrainError::Reduce`] if the sum belongs to another model.
    pub(crate) fn check(&self, step: u64, model: &ModelInfo) -> Result<(), TrainError> {
        if self.weight <= 0.0 || self.samples == 0 {
            return Err(TrainError::EmptyStep { step });
        }
        let left = model.layout.parameter_count();
        let right = self.sum.len();
        let fits = left == right && self.statistics.len() == model.statistics;
        if !fits && self.on_device.is_none() {
            return Err(ReduceError::Length { left, right }.into());
        }
        Ok(())
    }

    /// The tally, to add counts to it.
    pub(crate) fn tally_mut(&mut self, model: &ModelInfo) -> &mut [f64] {
        if self.tally.is_empty() {
            self.tally = model.empty_tally();
        }
        &mut self.tally
    }

    /// The report of a step with this sum.
    ///
    /// - `report`: whether the metrics are requested.
    pub(crate) fn report(
        &self,
        model: &ModelInfo,
        report: bool,
        grad_norm: f64,
        lr: f64,
    ) -> StepReport {
        let metrics = if report {
            model.metrics_of(&self.tally)
        } else {
            Vec::new()
        };
        StepReport {
            loss: (!self.tally.is_empty()).then(|| self.loss / self.weight),
            loss_weight: self.weight / model.loss_function.targets_per_row() as f64,
            grad_norm,
            lr,
            samples: self.samples,
            marks: self.marks,
            metrics,
            tally: self.tally.clone(),
            unread: self.unread.clone(),
        }
    }

    /// Converts this gradient for a sum over a group of workers. [`ShardGradient::from_sums`]
    /// converts the result back. Values that are on a GPU are left out: [`DeviceSums::read`] reads
    /// them.
    pub fn into_sums(mut self) -> Sums {
        self.sum.append(&mut self.statistics);
        let counts = [self.samples as f64, self.marks as f64];
        let mut scalars = [&[self.weight, self.loss], &counts[..]].concat();
        scalars.append(&mut self.tally);
        Sums {
            values: self.sum,
            scalars,
        }
    }

    /// Reads the result of [`ShardGradient::into_sums`], or a sum of such results.
    ///
    /// - `parameters`: the number of the model's parameters.
    pub fn from_sums(sums: Sums, parameters: usize) -> ShardGradient {
        let Sums {
            values: mut sum,
            scalars,
        } = sums;
        let scalar = |position: usize| scalars.get(position).copied().unwrap_or(0.0);
        ShardGradient {
            statistics: sum.split_off(parameters.min(sum.len())),
            sum,
            weight: scalar(0),
            loss: scalar(1),
            samples: scalar(2) as u64,
            marks: scalar(3) as u64,
            tally: scalars.get(4..).unwrap_or_default().to_vec(),
            unread: UnreadPasses::default(),
            on_device: None,
        }
    }
}

impl Part for ShardGradient {
    fn absorb(&mut self, right: ShardGradient) -> Result<(), ReduceError> {
        self.sum.absorb(right.sum)?;
        self.statistics.absorb(right.statistics)?;
        if let (Some(left), Some(right)) = (&mut self.on_device, right.on_device) {
            left.add(right);
        }
        self.unread.append(right.unread);
        self.weight += right.weight;
        self.loss += right.loss;
        self.samples += right.samples;
        self.marks += right.marks;
        if self.tally.len() != right.tally.len() {
            return Err(ReduceError::Length {
                left: self.tally.len(),
                right: right.tally.len(),
            });
        }
        for (left, right) in self.tally.iter_mut().zip(&right.tally) {
            *left += right;
        }
        Ok(())
    }
}

/// The report of a step.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StepReport {
    /// Mean weighted loss of the step. A step that is not reported may not know its loss.
    pub loss: Option<f64>,
    /// The weight of `loss` in a mean over steps: the sum of the rows' class weights.
    pub loss_weight: f64,
    /// Norm of the mean gradient before clipping.
    pub grad_norm: f64,
    /// Learning rate that was used.
    pub lr: f64,
    /// Number of samples in the step.
    pub samples: u64,
    /// Sum of the samples' marks ([`Batch::marks`]).
    pub marks: u64,
    /// The other metrics of the step's batch, with the model as it was before the step, if
    /// requested.
    pub metrics: Vec<(MetricName, f64)>,
    /// The counts behind those metrics, which can be added up over steps. Empty without `loss`.
    pub tally: Vec<f64>,
    /// On a GPU, this takes the place of `loss` and `tally` if the step is not reported.
    pub unread: UnreadPasses,
}

/// Encodes the state at the time of the snapshot and writes it to a sink, each part once. Memory is
/// released as soon as its values are encoded. Errors are those of the sink, or of the device as
/// [`std::io::ErrorKind::Other`].
pub type Snapshot = Box<dyn FnOnce(&mut dyn Sink) -> io::Result<()> + Send>;

/// Receives the bytes of a snapshot.
pub trait Sink {
    /// Starts a part. All following bytes belong to it.
    ///
    /// # Errors
    /// The previous part could not be finished.
    fn begin(&mut self, part: SavedPart) -> io::Result<()>;

    /// # Errors
    /// The bytes could not be written. Nothing more is written then.
    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;
}

/// The parts of a saved model, each of which becomes a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SavedPart {
    Weights,
    Optimizer,
}

/// A model between two steps, as two safetensors files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Saved {
    /// All float tensors of the model by path, such as `layers.0.dense.weight`, including the
    /// running statistics of normalisation layers.
    pub weights: Vec<u8>,
    /// `path.moment_1`, `path.moment_2` or `path.velocity` of each parameter, and `time`, a u64:
    /// the number of steps taken.
    pub optimizer: Vec<u8>,
}

impl Saved {
    /// Encodes a snapshot in memory.
    ///
    /// # Errors
    /// [`TrainError::Backend`] if the device cannot be read.
    pub fn of(snapshot: Snapshot) -> Result<Saved, TrainError> {
        struct MemorySink {
            saved: Saved,
            part: SavedPart,
        }
        impl Sink for MemorySink {
            fn begin(&mut self, part: SavedPart) -> io::Result<()> {
                self.part = part;
                Ok(())
            }
            fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
                let part = match self.part {
                    SavedPart::Weights => &mut self.saved.weights,
                    SavedPart::Optimizer => &mut self.saved.optimizer,
                };
                part.extend_from_slice(bytes);
                Ok(())
            }
        }
        let mut memory = MemorySink {
            saved: Saved::default(),
            part: SavedPart::Weights,
        };
        snapshot(&mut memory).map_err(|error| TrainError::Backend(error.to_string()))?;
        Ok(memory.saved)
    }
}
