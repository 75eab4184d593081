//! Brings all workers to the same state, from a checkpoint or from the beginning, and checks that the workers have the same rows.

use std::fs::File;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::Read;
use std::path::Path;
use std::time::Instant;

use bonfire_trial::{Error, Group, Result, Trial};
use burn::train::{Learner, LearnerModel, TrainingComponents};

use super::checkpoint::{self, TrainingState};
use super::metrics::{self, TrialMetricLogger};
use super::training::TrainingLoop;
use crate::loader::draw_random_bits;

impl<'a, M: LearnerModel> TrainingLoop<'a, M> {
    pub fn start(
        trial: &'static Trial,
        components: &'a mut TrainingComponents<M>,
        learner: &'a mut Learner<M>,
        metrics: &'a TrialMetricLogger,
    ) -> Result<Self> {
        let device = learner
            .model()
            .devices()
            .into_iter()
            .next()
            .filter(|device| device.is_autodiff());
        let device = device.ok_or_else(|| {
            Error::new("the model has no weights to train: create it on device.autodiff()")
        })?;
        if !trial.is_by_hand()
            && components.early_stopping.is_some()
            && !metrics::probe(&components.event_store)
        {
            return Err(Error::new(
                "early_stopping would ask the logger of with_metric_logger, which forgets the earlier epochs when the trial continues: add that logger only if Trial::is_by_hand",
            ));
        }
        if let Some(epochs) = trial
            .epochs()
            .filter(|epochs| *epochs != components.num_epochs)
        {
            let text = format!(
                "the spec plans {epochs} epochs, which replace num_epochs({}) of the program. A schedule of the learning rate keeps its own length: make both numbers equal",
                components.num_epochs
            );
            trial.warn("epochs", &text)?;
            components.num_epochs = epochs;
        }
        trial.confirm_learning_rate()?;
        let mut training = TrainingLoop {
            trial,
            components,
            learner,
            metrics,
            device,
            group: Group::join(trial)?,
            state: TrainingState::default(),
            saved_step: None,
            reported_at: Instant::now(),
        };
        match trial.resume() {
            Some(folder) => training.restore(folder)?,
            None => training.initialize()?,
        }
        training.state.virtual_shards = trial.virtual_shards();
        training.state.build = build_hash();
        Ok(training)
    }

    fn initialize(&mut self) -> Result<()> {
        // The drawn number stands for the seed that the program has given its device.
        let [seed] =
            self.broadcast_numbers([draw_random_bits(&self.device) ^ self.trial.seed()])?;
        self.device.seed(seed);
        let model = crate::synchronize(self.learner.model(), &mut self.group)?;
        self.learner.load_model(model.into_record());
        // burn has already loaded the epoch that `SupervisedTraining::checkpoint` names.
        self.state.seed = seed;
        self.state.epochs = self.components.checkpoint.unwrap_or(0);
        Ok(())
    }

    fn restore(&mut self, folder: &Path) -> Result<()> {
        let read = checkpoint::read(folder, self.learner);
        let (state, history) = read.map_err(|e| {
            Error::new(format!(
                "cannot read the checkpoint {}: {e}",
                folder.display()
            ))
        })?;
        let old = state.virtual_shards;
        let new = self.trial.virtual_shards();
        if old != new {
            let text = format!(
                "the training continues with {new} virtual shards instead of {old}, so its weights will differ from those of an undisturbed one: set train.virtual_shards to the most workers that a trial may get"
            );
            self.trial.warn("virtual-shards", &text)?;
        }
        if state.build != build_hash() {
            let text = format!(
                "the checkpoint and the values up to epoch {} are from another build of the program: if the model or its metrics have changed, submit a new sweep",
                state.epochs
            );
            self.trial.warn("build-changed", &text)?;
        }
        if self.trial.rank() == 0 {
            println!(
                "continues after step {}: {} epochs and {} rows are done",
                state.step, state.epochs, state.rows_done
            );
        }
        self.metrics.lock().history = history;
        self.state = state;
        Ok(())
    }

    /// Workers with different orders would train some rows twice, and other rows never.
    pub fn check_rows(&mut self, rows: usize, shuffle: Option<u64>) -> Result<()> {
        let own = [rows as u64, shuffle.unwrap_or(0)];
        let first = self.broadcast_numbers(own)?;
        if first != own {
            return Err(Error::new(format!(
                "this worker shuffles {} rows with the seed {}, but the first one {} rows with {}: give all workers the same dataset, and a fixed seed",
                own[0], own[1], first[0], first[1]
            )));
        }
        if self
            .state
            .rows
            .replace((rows, shuffle))
            .is_some_and(|old| old != (rows, shuffle))
        {
            let text = "the number of training rows or the seed of shuffle has changed since the checkpoint, so the rest of its epoch has other rows";
            self.trial.warn("reader-changed", text)?;
        }
        Ok(())
    }

    fn broadcast_numbers<const N: usize>(&mut self, mut numbers: [u64; N]) -> Result<[u64; N]> {
        for number in &mut numbers {
            let mut bytes = number.to_le_bytes().map(f32::from);
            self.group.broadcast(&mut bytes)?;
            *number = u64::from_le_bytes(bytes.map(|byte| byte as u8));
        }
        Ok(numbers)
    }
}

/// The first page of a binary has the sizes of its segments, and the linker's build id, which is a hash of the whole binary.
fn build_hash() -> Option<u64> {
    let mut page = [0; 4_096];
    File::open("/proc/self/exe")
        .ok()?
        .read_exact(&mut page)
        .ok()?;
    Some(BuildHasherDefault::<DefaultHasher>::new().hash_one(page))
}
