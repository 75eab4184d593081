//! A hand-written loop between its first and its last call of `next_epoch` or `next_step`.

mod steps;
mod values;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Instant;

use bonfire_trial::{Error, Position, Result, Shard};
use burn::data::dataloader::DataLoader;
use burn::tensor::Device;

use super::module::AnyModule;
use super::parts::{self, PartContent, StatePart};
use super::step::ShardedStep;
use crate::fingerprint::mix;
use crate::loader::{self, ShardRows};
use crate::records::copy_if_present;
use crate::stage::{RemainingEpoch, Stage, TrainingEnd};

/// The coordinator shows this topic with the trial's `exact`, and not as a warning.
const UNCHECKED_STATE: &str = "unchecked-state";
const CAUSE_OF_OTHER_WEIGHTS: &str = "The loop probably decides by a value that only one worker has, such as the loss of that worker's rows or a random number: use OwnLoop::mean for the loss, and OwnLoop::shared_seed for the number. Different processors or GPUs may also round differently";

pub(super) struct RunningLoop<'a, O> {
    pub stage: Stage,
    /// `None` with one virtual shard, and between the steps.
    pub step: Option<ShardedStep>,
    /// Whether `next_batch` has got values that begin anew in each epoch.
    has_sums: bool,
    /// Whether this epoch has taken these values from a checkpoint.
    has_restored_sums: bool,
    /// Whether the program has called `mean`.
    has_means: bool,
    /// In a loop of steps: whether the program has called `log` in this step.
    has_logged: Cell<bool>,
    /// See `OwnLoop::seed` and `OwnLoop::shared_seed`.
    pub seed: u64,
    pub shared_seed: u64,
    /// `None` in a loop of steps.
    train: Option<&'a dyn DataLoader<O>>,
    device: Device,
    /// See `OwnLoop::keep_file`.
    files: Vec<PathBuf>,
    /// The names that `next_epoch` has got.
    names: Vec<&'static str>,
    /// `None` before the first batch of an epoch.
    epoch: Option<RemainingEpoch<'a, O>>,
    /// The number of batches that were taken from `epoch`.
    taken: usize,
    /// Whether the program is between the calls that begin and end a step.
    is_in_step: bool,
    saved_at: Instant,
}

pub(super) enum BatchOutcome<O> {
    Input(O),
    EpochEnded,
    Stopped,
}

impl<'a, O> RunningLoop<'a, O> {
    pub fn start(
        mut stage: Stage,
        train: Option<&'a dyn DataLoader<O>>,
        files: Vec<PathBuf>,
        parts: &mut [StatePart<'_>],
    ) -> Result<Self> {
        let device = parts.iter().find_map(|part| part.module()?.device());
        let device = device
            .ok_or_else(|| Error::new("state! names no module with weights: add the model"))?;
        stage.train = train.and_then(loader::handle_of);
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
            if !stage.trial.is_by_hand() {
                let text = "the loop has restarted, and a generator, a counter or another variable outside state! has then begun anew: test for that with bonfire validate --rehearse";
                stage.trial.warn(UNCHECKED_STATE, text)?;
            }
        } else {
            for part in &mut *parts {
                if let PartContent::Module(module) = &mut part.content {
                    module.get_mut().synchronize(&mut stage.group)?;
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
            has_restored_sums: false,
            has_means: false,
            has_logged: Cell::new(false),
            seed: 0,
            shared_seed: 0,
            files,
            train,
            device,
            names,
            epoch: None,
            taken: 0,
            is_in_step: false,
            saved_at: Instant::now(),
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
        self.check_weights(parts)?;
        if self.stage.is_save_due() || end.is_some() {
            self.save(parts)?;
        }
        Ok(end)
    }

    /// Gives the program's code outside the steps the same random numbers, with and without a
    /// restart.
    pub fn seed_outside_steps(&mut self) {
        self.is_in_step = false;
        let seed = mix(self.seed_of_epoch(), u64::from(self.epoch.is_some()));
        self.device.seed(seed);
        self.shared_seed = mix(seed, 0);
        self.seed = self.shared_seed;
    }

    /// `shard_seed`: `None` on a worker without a shard. The program's seeds differ from the
    /// device's, because the program may use the same kind of generator as burn.
    fn seed_pass(&mut self, shard_seed: Option<u64>) {
        self.is_in_step = true;
        let batches_done = self.stage.state.batches_done as u64;
        self.shared_seed = mix(!self.seed_of_epoch(), batches_done);
        self.seed = shard_seed.map_or(self.shared_seed, |seed| mix(seed, 0));
        if let Some(seed) = shard_seed {
            self.device.seed(seed);
        }
    }

    fn seed_of_epoch(&self) -> u64 {
        mix(self.stage.state.seed, self.stage.state.epochs as u64)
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
            // After a restart, all workers have the first worker's weights again.
            if is_stopped {
                self.check_weights(parts)?;
            }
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

    /// All workers must call this at the same step.
    fn check_weights(&mut self, parts: &[StatePart<'_>]) -> Result<()> {
        self.note_weights(parts);
        self.stage.compare_weights(CAUSE_OF_OTHER_WEIGHTS, || {
            // The sums of an epoch rightly differ between the workers.
            let lasting = parts.iter().filter(|part| self.names.contains(&part.name));
            lasting.filter_map(StatePart::checksum).collect()
        })
    }

    fn note_weights(&mut self, parts: &[StatePart<'_>]) {
        self.stage.note_weights(&self.device, || {
            // `next_epoch` and `next_batch` may name the modules in different orders.
            let modules = parts.iter().filter_map(StatePart::module);
            modules.map(AnyModule::checksum).fold(0, u64::wrapping_add)
        });
    }

    fn save(&mut self, parts: &[StatePart<'_>]) -> Result<()> {
        self.note_weights(parts);
        self.saved_at = Instant::now();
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
        self.has_restored_sums = is_continued && self.has_sums;
        self.stage.state.lacks_train_metrics = is_continued && !self.has_sums;
        self.epoch = Some(self.stage.begin_epoch(self.loader()?)?);
        self.taken = 0;
        Ok(())
    }

    fn loader(&self) -> Result<&'a dyn DataLoader<O>> {
        self.train.ok_or_else(|| {
            Error::new("a loop of OwnLoop::steps has no batches: use next_step alone")
        })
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
            self.seed_pass(None);
            return loader::load_shard(self.loader()?, filler).map(BatchOutcome::Input);
        };
        let input = loader::next_input(&mut *epoch.inputs)?;
        self.seed_pass(Some(shard.seed));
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
