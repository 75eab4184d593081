//! The models of a trial with their data: a single model, or one per cross-validation fold. In each
//! epoch of the trial, the models train for one epoch each, in turn. Metrics are the mean over the
//! models.

mod evaluation;
#[cfg(test)]
mod tests;
mod warm_start;

use std::time::Duration;

use bonfire_collective::GroupError;
use bonfire_data::Loader;
use bonfire_domain::Digest;
use bonfire_domain::batch::mark;
use bonfire_domain::dataset::PreparedManifest;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::spec::{Codec, DeviceSpec, LARGE_MODEL_PARAMETERS, Spec};
use bonfire_engine::step::{add_shards, each_shard, fused_shards, train_step};
use bonfire_engine::{
    AnyTrainer, GradientTrainer, MetricName, Snapshot, StepReport, TrainError, TrainerConfig,
    UnreadPasses, build, rescale_values,
};
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::protocol::ends::io_failure;
use bonfire_runtime::protocol::frames::LocalData;

use super::batches;
use super::bin_cache::BinCache;
use super::epoch_totals::RowCount;
use super::model_data::{EvalSplit, ModelData, from_data_error};
use super::stopwatch::{Activity, Stopwatch};
use super::threads::ThreadControl;
use super::train::from_train_error;
use super::training_group::TrainingGroup;

pub(super) struct Models {
    models: Vec<Model>,
    /// The number of parts into which each batch is divided, whatever the number of workers.
    virtual_shards: u32,
    /// Whether workers exchange changes that are quantised to int8.
    is_quantised: bool,
    /// The number of virtual shards of this worker.
    own_shards: usize,
    threads: ThreadControl,
    pub stopwatch: Stopwatch,
}

struct Model {
    data: ModelData,
    trainer: AnyTrainer,
    /// The first step of this model in an epoch of the trial.
    first_step: u64,
    loader: Option<Loader>,
    /// The steps whose loss and counts are still on the GPU. A group of workers leaves none there.
    unread: UnreadPasses,
}

impl Models {
    /// Opens the data and builds the models.
    ///
    /// # Errors
    /// Returns how the attempt ends if the data cannot be opened or a model cannot be built.
    pub(super) fn open(
        spec: &Spec,
        device: &DeviceSpec,
        data: &[LocalData],
        mut threads: ThreadControl,
    ) -> Result<Models, AttemptEnd> {
        let mut models = Vec::new();
        let mut first_step = 0;
        for files in data {
            let data = ModelData::open(spec, files).map_err(from_data_error)?;
            let batches = data.batches_per_epoch();
            let pretrained = read_pretrained_weights(files)?;

            let trainer = build(&TrainerConfig {
                spec,
                input: &data.manifest.input,
                output: &data.manifest.output,
                total_steps: batches.saturating_mul(spec.budget()),
                steps_per_epoch: batches,
                device: device.clone(),
                pretrained,
            });

            let steps = data.steps_per_epoch();
            models.push(Model {
                data,
                trainer: trainer.map_err(from_train_error)?,
                first_step,
                loader: None,
                unread: UnreadPasses::default(),
            });

            first_step += steps;
        }

        // A large model starts with all threads, except under a memory limit. There the first step
        // must show how much memory is left for more threads.
        let has_many = |model: &Model| model.trainer.parameters() as u64 >= LARGE_MODEL_PARAMETERS;
        // The adapters of a decoder are small, but each step computes all its layers.
        let is_large = models.iter().any(has_many) || spec.model.decoder().is_some();
        if is_large && spec.resources.memory.is_none() {
            threads.start_with_all_cores();
        }

        if models.is_empty() {
            return Err(failed(Failure::Unusable, "the trial needs data"));
        }

        Ok(Models {
            models,
            virtual_shards: spec.virtual_shards(),
            is_quantised: spec
                .train
                .strategy
                .is_some_and(|strategy| strategy.codec == Codec::Int8),
            own_shards: spec.virtual_shards() as usize,
            threads,
            stopwatch: Stopwatch::start(),
        })
    }

    /// Steps of all models in one epoch.
    pub(super) fn steps_per_epoch(&self) -> u64 {
        self.models
            .iter()
            .map(|model| model.data.steps_per_epoch())
            .sum()
    }

    /// Number of trainable parameters of one model.
    pub(super) fn parameters(&self) -> usize {
        self.models[0].trainer.parameters()
    }

    /// The prepared data of the first model.
    pub(super) fn manifest(&self) -> &PreparedManifest {
        &self.models[0].data.manifest
    }

    /// Whether each virtual shard reads its own part of the rows.
    pub(super) fn has_lanes(&self) -> bool {
        self.models.iter().any(|model| model.data.order.has_lanes())
    }

    /// The row count and checksum that an epoch has if it uses each row once.
    pub(super) fn rows_per_epoch(&self) -> RowCount {
        let mut count = RowCount::default();
        for model in &self.models {
            let rows = model.data.manifest.train.rows;
            count.rows += rows;
            count.marks += (0..rows).map(mark).sum::<u64>();
        }
        count
    }

    /// The digest of all prepared data.
    pub(super) fn data_digest(&self) -> Digest {
        let digests: Vec<Digest> = self.models.iter().map(|model| model.data.digest).collect();
        match digests.as_slice() {
            [only] => *only,
            all => Digest::of(all.iter().map(Digest::hex).collect::<String>().as_bytes()),
        }
    }

    /// Gives each tree model all its training rows, binned. Must be called after the checkpoint is
    /// loaded.
    ///
    /// # Errors
    /// Returns how the attempt ends if the rows cannot be read or binned.
    pub(super) fn bin_rows(
        &mut self,
        trial: &Trial<'_>,
        cache: &mut BinCache,
    ) -> Result<(), AttemptEnd> {
        let digests: Vec<Digest> = self.models.iter().map(|model| model.data.digest).collect();
        cache.keep_only(&digests);

        for Model { data, trainer, .. } in &mut self.models {
            if let AnyTrainer::Rounds(trainer) = trainer {
                cache.give_rows(trial, data, &mut **trainer, &mut self.threads)?;
            }
        }
        Ok(())
    }

    /// Starts to load the batches of the steps `from..until`: for this worker's virtual shards in a
    /// group, otherwise for all shards. Tree models need no batches.
    ///
    /// # Errors
    /// Returns how the attempt ends if a loader cannot be started.
    pub(super) fn load(
        &mut self,
        from: u64,
        until: u64,
        training_group: Option<&TrainingGroup>,
    ) -> Result<(), AttemptEnd> {
        let steps = self.steps_per_epoch();
        let shards = match training_group {
            Some(group) => group.own_shards(),
            None => (0..self.virtual_shards).collect(),
        };
        self.own_shards = shards.len();

        for model in &mut self.models {
            if let AnyTrainer::Rounds(_) = model.trainer {
                continue;
            }
            let from = model.own_step(from, steps);
            let until = model.own_step(until, steps);
            // The new loader reuses the rows that the old loader has downloaded.
            model.loader = Some(model.data.load(from, until, shards.clone())?);
        }
        Ok(())
    }

    /// Whether this step completes an epoch of its model.
    pub(super) fn ends_epoch(&self, step: u64) -> bool {
        let next = (step + 1) % self.steps_per_epoch();
        self.models.iter().any(|model| model.first_step == next)
    }

    /// Waits for the first batch of a step. Returns false if the attempt is told to end meanwhile.
    ///
    /// # Errors
    /// How the attempt ends if the rows cannot be read.
    pub(super) fn wait_for_rows(
        &mut self,
        trial: &Trial<'_>,
        step: u64,
    ) -> Result<bool, AttemptEnd> {
        self.stopwatch.begin(Activity::Data);
        let (index, _) = self.model_of(step);
        let Some(loader) = &mut self.models[index].loader else {
            return Ok(true);
        };

        let waited = batches::wait(loader, || {
            trial.report_progress();
            match trial.requested_end() {
                Some(_) => Err(AttemptEnd::Stopped),
                None => Ok(()),
            }
        });
        match waited {
            Err(AttemptEnd::Stopped) => Ok(false),
            waited => waited.map(|()| true),
        }
    }

    /// Trains step `step` of the trial, on the model to which it belongs. [`Models::load`] must be
    /// called before.
    ///
    /// # Errors
    /// How the attempt ends.
    pub(super) fn step(
        &mut self,
        trial: &Trial<'_>,
        step: u64,
        is_reported: bool,
    ) -> Result<StepReport, AttemptEnd> {
        self.stopwatch.begin(Activity::Computing);
        self.threads.adjust(trial);

        let shards = self.virtual_shards;
        let (index, own_step) = self.model_of(step);
        let model = &mut self.models[index];
        let mut read_result = Ok(());
        let mut data_wait = Duration::ZERO;
        let step_report = match &mut model.trainer {
            AnyTrainer::Rounds(trainer) => trainer.round(own_step),
            AnyTrainer::Gradients(trainer) => {
                let count = shards as usize * model.data.batches_in_step(own_step);
                let batches = batches::of_step(
                    &mut model.loader,
                    trial,
                    count,
                    &mut read_result,
                    &mut data_wait,
                );
                train_step(trainer.as_mut(), own_step, batches, shards, is_reported)
            }
        };
        read_result?;

        self.stopwatch.count_as(Activity::Data, data_wait);
        self.threads
            .record(self.stopwatch.begin(Activity::Computing));

        let mut step_report = step_report.map_err(from_train_error)?;
        if !step_report.unread.is_empty() {
            model.unread.append(std::mem::take(&mut step_report.unread));
            model.unread.shrink(model.trainer.info());
        }
        Ok(step_report)
    }

    /// Whether [`Models::read_steps`] must be called to free memory.
    pub(super) fn must_read_steps(&self) -> bool {
        self.models.iter().any(|model| model.unread.is_full())
    }

    /// Reads the loss and the counts that steps have left on the GPU: a report for each model that
    /// has such steps.
    ///
    /// # Errors
    /// The GPU cannot be read.
    pub(super) fn read_steps(&mut self) -> Result<Vec<StepReport>, TrainError> {
        let mut reports = Vec::new();
        for index in 0..self.models.len() {
            let model = &mut self.models[index];
            if model.unread.is_empty() {
                continue;
            }
            let mut report = std::mem::take(&mut model.unread).read(model.trainer.info())?;
            self.rescale_tally(self.models[index].first_step, &mut report.tally);
            reports.push(report);
        }
        Ok(reports)
    }

    /// Converts the counts of a step to the scale of the first model, so that those of all folds
    /// can be added. Each fold standardises the label by its own training rows.
    pub(super) fn rescale_tally(&self, step: u64, tally: &mut [f64]) {
        let (index, _) = self.model_of(step);
        if index > 0 {
            let output = |index: usize| &self.models[index].data.manifest.output;
            rescale_values(tally, output(index), output(0));
        }
    }

    /// Trains a step together with the other workers.
    ///
    /// # Errors
    /// The outer error: how the attempt ends. The inner error: the connection to another worker has
    /// failed.
    pub(super) fn step_in_group(
        &mut self,
        trial: &Trial<'_>,
        training_group: &mut TrainingGroup,
        step: u64,
        is_reported: bool,
    ) -> Result<Result<StepReport, GroupError>, AttemptEnd> {
        self.stopwatch.begin(Activity::Computing);
        self.threads.adjust(trial);

        let shards = self.virtual_shards;
        let (index, own_step) = self.model_of(step);
        let model = &mut self.models[index];
        let trainer = gradient_trainer(&mut model.trainer).map_err(from_train_error)?;
        let parameters = trainer.parameters();
        let length = parameters + trainer.statistics();

        let count = self.own_shards * model.data.batches_in_step(own_step);
        let mut read_result = Ok(());
        let mut data_wait = Duration::ZERO;
        let batches = batches::of_step(
            &mut model.loader,
            trial,
            count,
            &mut read_result,
            &mut data_wait,
        );

        let mut record_compute_time = |data_wait: Duration| {
            self.stopwatch.count_as(Activity::Data, data_wait);
            let computing = self.stopwatch.begin(Activity::Exchange);
            self.threads.record(computing);
            training_group.record_work(computing + data_wait, data_wait);
        };

        let sum = if self.is_quantised {
            let mut gradients = Vec::new();
            let added = each_shard(
                trainer,
                own_step,
                batches,
                is_reported,
                |shard, gradient| {
                    gradients.extend(gradient.map(|sum| (shard, sum.into_int8_sums())));
                    Ok(())
                },
            );
            read_result?;
            added.map_err(from_train_error)?;
            record_compute_time(data_wait);
            training_group.reduce_quantised(step, parameters, length, gradients)
        } else {
            let gradients = add_shards(trainer, own_step, batches, shards, is_reported);
            read_result?;
            let mut gradients = gradients.map_err(from_train_error)?;
            for (_, sum) in &mut gradients {
                sum.count_for_exchange(trainer.info())
                    .map_err(from_train_error)?;
            }
            record_compute_time(data_wait);
            training_group
                .reduce(step, parameters, length, gradients, &mut self.stopwatch)
                .map_err(from_train_error)?
        };

        let sum = match sum {
            Ok(Some(sum)) => sum,
            Ok(None) => return Err(from_train_error(TrainError::EmptyStep { step })),
            Err(error) => return Ok(Err(error)),
        };

        self.stopwatch.begin(Activity::Update);
        let step_report = trainer
            .apply(own_step, &sum, is_reported)
            .map_err(from_train_error)?;
        training_group.keep_report(Some(step_report.clone()));
        training_group.check_weights(step + 1, || trainer.checksum())?;
        Ok(Ok(step_report))
    }

    /// The index of the model that the trial's `step` trains, and that model's own step number.
    fn model_of(&self, step: u64) -> (usize, u64) {
        let steps = self.steps_per_epoch();
        let has_started = |model: &Model| model.first_step <= step % steps;
        let index = self.models.partition_point(has_started) - 1;
        (index, self.models[index].own_step(step, steps))
    }

    /// The number of this worker's virtual shards.
    pub(super) fn own_shards(&self) -> usize {
        self.own_shards
    }

    /// How many forward and backward passes this worker makes in a step, if each shard has `rows`
    /// rows. One pass may cover several shards.
    pub(super) fn passes(&self, rows: usize) -> usize {
        let AnyTrainer::Gradients(trainer) = &self.models[0].trainer else {
            return 1;
        };
        self.own_shards
            .div_ceil(fused_shards(&**trainer, 0, self.virtual_shards, rows))
    }

    pub(super) fn has_test(&self) -> bool {
        self.models[0].data.rows(EvalSplit::Test) > 0
    }

    /// Computes metrics from the counts of all models.
    pub(super) fn metrics_of(&self, tally: &[f64]) -> Vec<(MetricName, f64)> {
        self.models[0].trainer.metrics_of(tally)
    }

    /// The state of each model.
    ///
    /// # Errors
    /// A trainer cannot take its snapshot.
    pub(super) fn snapshots(&mut self) -> Result<Vec<Snapshot>, TrainError> {
        self.models
            .iter_mut()
            .map(|model| model.trainer.snapshot())
            .collect()
    }

    /// The trainer of each model, to load a state into it.
    pub(super) fn trainers(&mut self) -> impl Iterator<Item = &mut AnyTrainer> {
        self.models.iter_mut().map(|model| &mut model.trainer)
    }
}

impl Model {
    /// Number of steps of this model after `step` steps of the trial.
    ///
    /// - `steps_per_epoch`: the steps of all models in an epoch of the trial.
    fn own_step(&self, step: u64, steps_per_epoch: u64) -> u64 {
        let own_steps = self.data.steps_per_epoch();
        let epochs = step / steps_per_epoch;
        let own_steps_in_epoch = (step % steps_per_epoch)
            .saturating_sub(self.first_step)
            .min(own_steps);
        epochs * own_steps + own_steps_in_epoch
    }
}

/// The weights of a pretrained model, in memory that all executors share. Empty for other models.
fn read_pretrained_weights(data: &LocalData) -> Result<bytes::Bytes, AttemptEnd> {
    let Some(path) = &data.pretrained else {
        return Ok(bytes::Bytes::new());
    };
    let map = std::fs::File::open(path).and_then(|file| bonfire_data::map_blob(&file));
    map.map(bytes::Bytes::from_owner)
        .map_err(io_failure("cannot read the pretrained weights"))
}

/// The trainer of a trial on several workers, which exchange gradients.
fn gradient_trainer(trainer: &mut AnyTrainer) -> Result<&mut dyn GradientTrainer, TrainError> {
    match trainer {
        AnyTrainer::Gradients(trainer) => Ok(trainer.as_mut()),
        // Spec validation rejects trees on several workers.
        AnyTrainer::Rounds(_) => Err(TrainError::Unsupported {
            model: "trees",
            problem: "it is trained in rounds, not with gradients of parameters".to_owned(),
        }),
    }
}
