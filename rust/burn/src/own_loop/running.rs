//! A hand-written loop between its first and its last call of `next_epoch`.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use bonfire_trial::{Error, Position, Result, Shard};
use burn::data::dataloader::DataLoader;
use burn::tensor::Device;

use super::parts::{self, PartContent, StatePart};
use super::step::ShardedStep;
use crate::fingerprint::mix;
use crate::loader::{self, ShardRows};
use crate::records::copy_if_present;
use crate::stage::{RemainingEpoch, Stage, TrainingEnd};

pub(super) struct RunningLoop<'a, O> {
    pub stage: Stage,
    /// `None` with one virtual shard, and between the steps.
    pub step: Option<ShardedStep>,
    /// Whether `next_batch` has got values that begin anew in each epoch.
    pub has_sums: bool,
    train: &'a dyn DataLoader<O>,
    device: Device,
    /// See `OwnLoop::keep_file`.
    files: Vec<PathBuf>,
    /// The names that `next_epoch` has got.
    names: Vec<&'static str>,
    /// `None` before the first batch of an epoch.
    epoch: Option<RemainingEpoch<'a, O>>,
    /// The number of batches that were taken from `epoch`.
    taken: usize,
}

pub(super) enum BatchOutcome<O> {
    Input(O),
    EpochEnded,
    Stopped,
}

impl<'a, O> RunningLoop<'a, O> {
    pub fn start(
        mut stage: Stage,
        train: &'a dyn DataLoader<O>,
        files: Vec<PathBuf>,
        parts: &mut [StatePart<'_>],
    ) -> Result<Self> {
        let device = parts.iter().find_map(|part| part.module()?.device());
        let device = device
            .ok_or_else(|| Error::new("state! names no module with weights: add the model"))?;
        stage.train = loader::handle_of(train);
        let optimizers = parts
            .iter()
            .filter(|part| matches!(part.content, PartContent::Optimizer(_)))
            .count();
        // A schedule or a value may have the learning rate, which a fork would then keep.
        if optimizers + parts.iter().filter_map(StatePart::module).count() == parts.len() {
            stage.trial.confirm_learning_rate()?;
        }

        if optimizers == 0 {
            stage.trial.warn("no-optimizer", "state! names no optimiser, so a restart loses the optimiser's momentum: add the optimiser")?;
        }

        if stage.resume_and_seed(&device)?.is_some() {
            stage.read_checkpoint(|folder| parts::read(parts, folder))?;
            for (number, file) in files.iter().enumerate() {
                stage.read_checkpoint(|folder| {
                    Ok(copy_if_present(&place_in(folder, number, file), file)?)
                })?;
            }
        } else {
            for part in &mut *parts {
                if let PartContent::Module(module) = &mut part.content {
                    module.synchronize(&mut stage.group)?;
                }
            }
        }

        if stage.lacks_checkpoint() {
            stage.save(|folder| parts::write(parts, folder))?;
        }

        let names = parts.iter().map(|part| part.name).collect();
        Ok(RunningLoop {
            stage,
            step: None,
            has_sums: false,
            files,
            train,
            device,
            names,
            epoch: None,
            taken: 0,
        })
    }

    /// Counts the epoch that the program has trained and validated, and saves.
    pub fn finish_epoch(&mut self, parts: &[StatePart<'_>]) -> Result<Option<TrainingEnd>> {
        if self.epoch.take().is_none() {
            return Err(Error::new(
                "the epoch has taken no batch from OwnLoop::next_batch: use that call in place of the loader's iter",
            ));
        }
        // The program has left its batches with `break`.
        if let Some(step) = self
            .step
            .take()
            .filter(|step| step.is_averaged && step.is_at_last_shard())
        {
            step.finish_shard(parts, &mut self.stage.group)?;
        }
        apply_pending_updates(parts);
        self.stage.state.count_epoch();
        let end = self.stage.agree_on_end(self.stage.state.has_ended_early)?;
        if self.stage.is_save_due() || end.is_some() {
            self.save(parts)?;
        }
        Ok(end)
    }

    /// Gives the program's code outside the steps the same random numbers, with and without a
    /// restart.
    pub fn seed_outside_steps(&self) {
        let state = &self.stage.state;
        self.device.seed(mix(
            mix(state.seed, state.epochs as u64),
            u64::from(self.epoch.is_some()),
        ));
    }

    /// `accumulation`: the number of batches between which no checkpoint may come.
    pub fn next_batch(
        &mut self,
        parts: &mut [StatePart<'_>],
        accumulation: usize,
    ) -> Result<BatchOutcome<O>> {
        if let Some(step) = self.step.take() {
            self.step = step.finish_shard(parts, &mut self.stage.group)?;
        }
        if let Some(step) = &self.step {
            return self.load(step.batch.shards.get(step.shard).cloned());
        }

        apply_pending_updates(parts);
        if self.epoch.is_none() {
            self.begin_epoch(parts)?;
        }

        let Some(batch) = self
            .epoch
            .as_ref()
            .and_then(|epoch| epoch.batches.get(self.taken))
            .cloned()
        else {
            self.seed_outside_steps();
            return Ok(BatchOutcome::EpochEnded);
        };

        if self.taken > 0 && self.stage.state.batches_done.is_multiple_of(accumulation) {
            let is_stopped = self.stage.agree_on_end(false)?.is_some();
            if self.stage.is_save_due() || is_stopped {
                self.save(parts)?;
            }
            if is_stopped {
                return Ok(BatchOutcome::Stopped);
            }
        }

        self.taken += 1;
        let state = &mut self.stage.state;
        state.step += u64::from(state.batches_done.is_multiple_of(accumulation));
        state.batches_done += 1;
        state.rows_done = batch.positions.end;
        let shard = batch.shards.first().cloned();
        self.step = (self.stage.trial.virtual_shards() > 1).then(|| ShardedStep::new(batch, parts));
        self.load(shard)
    }

    fn save(&mut self, parts: &[StatePart<'_>]) -> Result<()> {
        self.stage.save(|folder| {
            for (number, file) in self.files.iter().enumerate() {
                let copied = copy_if_present(file, &place_in(folder, number, file));
                copied.map_err(|e| format!("{}: {e}", file.display()))?;
            }
            parts::write(parts, folder)
        })
    }

    fn begin_epoch(&mut self, parts: &mut [StatePart<'_>]) -> Result<()> {
        if let Some(name) = self
            .names
            .iter()
            .find(|name| parts.iter().all(|part| part.name != **name))
        {
            return Err(Error::new(format!(
                "the state! of next_batch must also name {name}, as that of next_epoch does"
            )));
        }
        let mut own = parts.iter().filter(|part| !self.names.contains(&part.name));
        // Only values, such as a sum of losses, begin anew in each epoch.
        if let Some(part) = own.find(|part| !matches!(part.content, PartContent::Value(_))) {
            return Err(Error::new(format!(
                "the state! of next_epoch must also name {}, as that of next_batch does",
                part.name
            )));
        }
        let is_continued = self.stage.state.rows_done > 0;
        // The program's code at the beginning of this epoch has run a second time, and may have
        // lowered a rate or cleared a sum.
        if is_continued {
            self.stage
                .read_checkpoint(|folder| parts::read(parts, folder))?;
        }
        self.has_sums = parts.len() > self.names.len();
        self.stage.state.lacks_train_metrics = is_continued && !self.has_sums;
        self.epoch = Some(self.stage.begin_epoch(self.train)?);
        self.taken = 0;
        Ok(())
    }

    fn load(&mut self, shard: Option<Shard>) -> Result<BatchOutcome<O>> {
        if let Some(valid) = &self.stage.valid {
            valid
                .next_epoch
                .store(self.stage.state.epochs + 1, Ordering::Relaxed);
        }
        let (Some(shard), Some(epoch)) = (shard, &mut self.epoch) else {
            // A short batch has no rows for this worker, which must still run the body to update
            // its weights. These rows get no weight.
            let filler = ShardRows {
                rows: vec![0; 2],
                seed: 0,
            };
            return loader::load_shard(self.train, filler).map(BatchOutcome::Input);
        };
        let input = loader::next_input(&mut *epoch.inputs)?;
        self.device.seed(shard.seed);
        Ok(BatchOutcome::Input(input))
    }

    /// After the last batch, a value belongs to the checkpoint that `next_epoch` will save.
    pub fn position_of_values(&self) -> Position {
        let mut state = self.stage.state.clone();
        if state.awaits_validation() {
            state.count_epoch();
        }
        self.stage.position_of(&state)
    }
}

fn place_in(checkpoint: &Path, number: usize, file: &Path) -> PathBuf {
    let name = file.file_name().unwrap_or_default().display();
    checkpoint.join(format!("file-{}-{name}", number + 1))
}

fn apply_pending_updates(parts: &[StatePart<'_>]) {
    for module in parts.iter().filter_map(StatePart::module) {
        module.apply_pending_update();
    }
}
