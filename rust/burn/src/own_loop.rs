//! Makes a hand-written training loop a trial.

mod copies;
mod module;
mod parts;
mod running;
mod step;

use std::ops::RangeBounds;
use std::path::PathBuf;
use std::sync::Arc;

use bonfire_trial::{Error, Position, Result, Trial};
use burn::data::dataloader::DataLoader;
use burn::module::Module;
use burn::optim::GradientsParams;

pub use self::parts::{IntoStatePart, StatePart, StateVariable};
use self::running::{BatchOutcome, RunningLoop};
use crate::loader::{self, LoaderHandle};
use crate::stage::{LengthUnit, Stage, TrainingEnd};

/// Gives a hand-written loop its epochs and batches, and saves and restores the variables in
/// [`state!`](crate::state). The loop then has search, pauses and exact resume. With
/// [`OwnLoop::average`], the loop also runs on several workers. A loop without a loader begins with
/// [`OwnLoop::steps`].
///
/// ```no_run
/// # use std::sync::Arc;
/// # use burn::{data::dataloader::DataLoader, nn::Linear, optim::{GradientsParams, ModuleOptimizer}, prelude::*};
/// use bonfire_burn::{OwnLoop, state};
///
/// # fn example([train, valid]: [Arc<dyn DataLoader<Tensor<2>>>; 2], mut model: Linear, mut optimizer: ModuleOptimizer,
/// #     validate: fn(&Linear) -> f32) -> bonfire_burn::Result<()> {
/// let mut run = OwnLoop::new(&train, 1..=10).validation(&valid);
/// while let Some(epoch) = run.next_epoch(state!(model, optimizer))? {
///     while let Some(batch) = run.next_batch(state!(model, optimizer))? {
///         let loss = model.forward(batch).abs().mean();
///         let gradients = GradientsParams::from_grads(loss.backward(), &model);
///         let Some(gradients) = run.average(&model, gradients)? else { continue };
///         model = optimizer.step(1e-3, model, gradients);
///     }
///     run.log([("valid.loss", validate(&model))])?;
/// }
/// # Ok(()) }
/// ```
#[must_use]
pub struct OwnLoop<'a, O> {
    /// `None` in a loop of steps, where each step counts as an epoch.
    train: Option<&'a dyn DataLoader<O>>,
    valid: Option<Arc<LoaderHandle>>,
    /// The program's number for its first epoch.
    first_epoch: usize,
    epochs: usize,
    accumulation: usize,
    files: Vec<PathBuf>,
    is_last_stage: bool,
    phase: LoopPhase<'a, O>,
}

enum LoopPhase<'a, O> {
    New,
    Running(Box<RunningLoop<'a, O>>),
    Ended(Position),
}

impl OwnLoop<'_, ()> {
    /// A loop that counts steps, and makes its own batches. `steps` is a range, whose length
    /// `train.epochs` replaces: to bonfire, each step is an epoch.
    ///
    /// ```no_run
    /// # use burn::{nn::Linear, optim::{GradientsParams, ModuleOptimizer}, prelude::*};
    /// use bonfire_burn::{OwnLoop, state};
    ///
    /// # fn example(mut model: Linear, mut optimizer: ModuleOptimizer, draw_batch: fn(u64) -> Tensor<2>,
    /// #     validate: fn(&Linear) -> f32) -> bonfire_burn::Result<()> {
    /// let mut run = OwnLoop::steps(1..=5_000);
    /// while let Some(step) = run.next_step(state!(model, optimizer))? {
    ///     let loss = model.forward(draw_batch(run.seed())).abs().mean();
    ///     let gradients = GradientsParams::from_grads(loss.backward(), &model);
    ///     let Some(gradients) = run.average(&model, gradients)? else { continue };
    ///     model = optimizer.step(1e-3, model, gradients);
    ///     if step % 250 == 0 {
    ///         run.log([("valid.loss", validate(&model))])?;
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub fn steps(steps: impl Iterator<Item = usize> + RangeBounds<usize>) -> Self {
        OwnLoop::with_range(None, steps)
    }

    /// The number of the next step. With several virtual shards, a number comes once for each shard
    /// of this worker. The first call restores `state` if the trial continues, and later calls save
    /// `state`.
    ///
    /// Ends the process if the trial is stopped. After the last step, only the first worker
    /// returns.
    pub fn next_step(&mut self, mut state: Vec<StatePart<'_>>) -> Result<Option<usize>> {
        if self.train.is_some() {
            return Err(Error::new(
                "a loop with a loader has epochs: use next_epoch and next_batch, or begin with OwnLoop::steps",
            ));
        }
        let end = match &mut self.phase {
            LoopPhase::Ended(_) => return Ok(None),
            LoopPhase::Running(running) => running.finish_pass(&state)?,
            LoopPhase::New => self.start(LengthUnit::Steps, &mut state)?,
        };
        let running = self.running()?;
        if let Some(end) = end {
            running.seed_outside_steps();
            return self.finish(end).map(|()| None);
        }
        let done = running.begin_pass(&state)?;
        Ok(Some(self.first_epoch + done))
    }
}

impl<'a, O> OwnLoop<'a, O> {
    /// `train` must come from [`DataLoaderBuilder`](crate::DataLoaderBuilder). `epochs` is a range,
    /// whose length `train.epochs` replaces.
    pub fn new(
        train: &'a Arc<dyn DataLoader<O>>,
        epochs: impl Iterator<Item = usize> + RangeBounds<usize>,
    ) -> Self {
        OwnLoop::with_range(Some(&**train), epochs)
    }

    fn with_range(
        train: Option<&'a dyn DataLoader<O>>,
        mut epochs: impl Iterator<Item = usize>,
    ) -> Self {
        OwnLoop {
            train,
            valid: None,
            epochs: epochs.size_hint().0,
            first_epoch: epochs.next().unwrap_or(0),
            accumulation: 1,
            files: Vec::new(),
            is_last_stage: true,
            phase: LoopPhase::New,
        }
    }

    /// Also checks the rows of this loader after a restart, and keeps its order. The loop reads the
    /// loader with `iter`, as usual.
    pub fn validation<V>(mut self, valid: &Arc<dyn DataLoader<V>>) -> Self {
        self.valid = loader::handle_of(&**valid);
        self
    }

    /// For a loop that adds up the gradients of so many batches, counted from the beginning of each
    /// epoch. No checkpoint comes between them.
    pub fn grads_accumulation(mut self, batches: usize) -> Self {
        self.accumulation = batches.max(1);
        self
    }

    /// Also saves and restores a file that the loop writes and the program reads later, such as the
    /// best model so far.
    pub fn keep_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.files.push(path.into());
        self
    }

    /// Says that another training follows, as
    /// [`launch_stage`](crate::SupervisedTraining::launch_stage) does.
    pub fn stage(mut self) -> Self {
        self.is_last_stage = false;
        self
    }

    /// The number of the next epoch. The first call restores `state` if the trial continues, and
    /// later calls save `state`.
    ///
    /// Ends the process if the trial is stopped. After the last epoch, only the first worker
    /// returns.
    pub fn next_epoch(&mut self, mut state: Vec<StatePart<'_>>) -> Result<Option<usize>> {
        let end = match &mut self.phase {
            LoopPhase::Ended(_) => return Ok(None),
            LoopPhase::Running(running) => running.finish_epoch(&state)?,
            LoopPhase::New => self.start(LengthUnit::Epochs, &mut state)?,
        };
        let running = self.running()?;
        running.seed_outside_steps();
        let done = running.stage.state.epochs;
        match end {
            Some(end) => self.finish(end).map(|()| None),
            None => Ok(Some(self.first_epoch + done)),
        }
    }

    /// The next batch of the epoch, or with several virtual shards the next shard. Saves and
    /// restores `state` within an epoch.
    ///
    /// `state` has the variables of `next_epoch`, and may add values that begin anew in each epoch,
    /// such as a sum of losses.
    pub fn next_batch(&mut self, mut state: Vec<StatePart<'_>>) -> Result<Option<O>> {
        let accumulation = self.accumulation;
        match self.running()?.next_batch(&mut state, accumulation)? {
            BatchOutcome::Input(input) => Ok(Some(input)),
            BatchOutcome::EpochEnded => Ok(None),
            BatchOutcome::Stopped => self.finish(TrainingEnd::Stopped).map(|()| None),
        }
    }

    /// A seed for a generator of your own, such as one of `rand`, which a checkpoint cannot save.
    /// Seed the generator anew in each step, and it draws the same numbers with and without a
    /// restart.
    ///
    /// Each virtual shard has its own seed, as for drawing or augmenting its rows. Outside the
    /// steps, this is [`OwnLoop::shared_seed`].
    pub fn seed(&self) -> u64 {
        match &self.phase {
            LoopPhase::Running(running) => running.seed,
            _ => self.shared_seed(),
        }
    }

    /// Like [`OwnLoop::seed`], but the same for all shards and workers of a step. Use this seed for
    /// numbers that change a variable in `state!`, such as noise on the weights.
    pub fn shared_seed(&self) -> u64 {
        match &self.phase {
            LoopPhase::Running(running) => running.shared_seed,
            _ => Trial::current().map_or(0, Trial::seed),
        }
    }

    /// The mean of a value over all workers, so that they take the same decision, such as to lower
    /// the learning rate. All workers must call this equally often.
    ///
    /// Within a step, call this before [`OwnLoop::average`], and use the result after that call.
    /// The result is then the mean over all shards, weighted by their rows, and does not depend on
    /// the number of workers. Outside the steps, each worker has the same weight.
    ///
    /// ```no_run
    /// # use burn::{nn::Linear, optim::GradientsParams, prelude::*};
    /// # fn example(mut run: bonfire_burn::OwnLoop<Tensor<2>>, mut model: Linear) -> bonfire_burn::Result<()> {
    /// let mut sum = 0.0;
    /// while let Some(batch) = run.next_batch(bonfire_burn::state!(model, sum))? {
    ///     let loss = model.forward(batch).abs().mean();
    ///     let mean_loss = run.mean(loss.clone().into_scalar::<f32>())?;
    ///     let gradients = GradientsParams::from_grads(loss.backward(), &model);
    ///     let Some(gradients) = run.average(&model, gradients)? else { continue };
    ///     sum += mean_loss;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn mean(&mut self, value: impl Into<f64>) -> Result<f64> {
        self.running()?.mean(value.into())
    }

    /// The number of the current batch in its epoch, from 0. Replaces `enumerate`.
    pub fn iteration(&self) -> usize {
        match &self.phase {
            LoopPhase::Running(running) => running.stage.state.batches_done.saturating_sub(1),
            _ => 0,
        }
    }

    /// The mean of `gradients` over all shards of the batch, weighted by their rows. The running
    /// statistics of all modules in [`state!`](crate::state) also change by their mean.
    ///
    /// `None` if this worker has a further shard: `continue` then. What must happen once in a step,
    /// such as the step of a schedule, belongs after this call.
    pub fn average(
        &mut self,
        module: &impl Module,
        gradients: GradientsParams,
    ) -> Result<Option<GradientsParams>> {
        let running = self.running()?;
        match &mut running.step {
            Some(step) => step.average(module, gradients, &mut running.stage.group),
            None if running.stage.trial.virtual_shards() == 1 => Ok(Some(gradients)),
            None => Err(Error::new(
                "average belongs inside the loop over next_batch",
            )),
        }
    }

    /// Reports metrics at the current position. After a restart within an epoch, that epoch's last
    /// `train.*` is left out, unless `next_batch` has saved the sums.
    pub fn log<'n>(
        &self,
        metrics: impl IntoIterator<Item = (&'n str, impl Into<f64>)>,
    ) -> Result<()> {
        let mut metrics: Vec<_> = metrics
            .into_iter()
            .map(|(name, value)| (name, value.into()))
            .collect();
        let at = match &self.phase {
            LoopPhase::New => return Err(not_running()),
            LoopPhase::Ended(at) => *at,
            LoopPhase::Running(running) => {
                running.check_metrics(&mut metrics)?;
                running.position_of_values()
            }
        };
        Trial::current()?.log(at, metrics)
    }

    /// Makes this epoch the last one, or in a loop of steps this step. Use this for early stopping,
    /// in place of `break`, so that the weights are saved and all workers end.
    pub fn end_early(&mut self) {
        if let LoopPhase::Running(running) = &mut self.phase {
            running.stage.state.has_ended_early = true;
        }
    }

    /// Restores `state` if the trial continues. Returns the end if nothing is left to train.
    fn start(
        &mut self,
        unit: LengthUnit,
        state: &mut [StatePart<'_>],
    ) -> Result<Option<TrainingEnd>> {
        let mut stage = Stage::begin(self.epochs, unit, self.is_last_stage)?;
        stage.valid = self.valid.take();
        let mut running = RunningLoop::start(stage, self.train, self.files.clone(), state)?;
        let saved = &running.stage.state;
        let end = running
            .stage
            .agree_on_end(saved.has_ended_early && saved.rows_done == 0)?;
        self.phase = LoopPhase::Running(Box::new(running));
        Ok(end)
    }

    fn running(&mut self) -> Result<&mut RunningLoop<'a, O>> {
        match &mut self.phase {
            LoopPhase::Running(running) => Ok(running),
            _ => Err(not_running()),
        }
    }

    fn finish(&mut self, end: TrainingEnd) -> Result<()> {
        let stage = &mut self.running()?.stage;
        if stage.is_last_of_process(end) {
            stage.compare_workers()?;
        }
        let ended = LoopPhase::Ended(self.running()?.position_of_values());
        match std::mem::replace(&mut self.phase, ended) {
            LoopPhase::Running(running) => running.stage.finish(end),
            _ => Ok(()),
        }
    }
}

impl<O> Drop for OwnLoop<'_, O> {
    fn drop(&mut self) {
        if let LoopPhase::Running(running) = &self.phase
            && running.has_unsaved_evaluation()
            && !std::thread::panicking()
        {
            let text = "the program has left its loop, so its last weights have no checkpoint: for early stopping, call OwnLoop::end_early in place of break";
            let _ = running.stage.trial.warn("left-loop", text);
        }
    }
}

fn not_running() -> Error {
    Error::new("this call of OwnLoop belongs inside the loop over next_epoch or next_step")
}
