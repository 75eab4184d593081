//! Puts our training loop into burn's `SupervisedTraining`, as a custom strategy.

mod batches;
mod checkpoint;
mod kept;
mod metrics;
mod renderer;
mod start;
mod supervised;
mod training;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use bonfire_trial::{Error, Result, Trial};
use burn::tensor::Device;
use burn::train::{
    Learner, LearnerModel, LearningResult, SupervisedLearningStrategy,
    SupervisedTrainingEventProcessor, TrainLoader, TrainingComponents, TrainingStrategy,
    ValidLoader,
};

use self::kept::KeptModels;
use self::metrics::TrialMetricLogger;
pub use self::supervised::SupervisedTraining;
use self::training::TrainingLoop;
use crate::stage::{LengthUnit, Stage, TrainingEnd};

/// Adds [`launch_trial`](LaunchTrial::launch_trial) to our [`SupervisedTraining`], and to burn's.
///
/// ```no_run
/// use bonfire_burn::LaunchTrial;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait LaunchTrial<M: LearnerModel> {
    /// Replaces `launch`. Reports the metrics, as `valid.loss` and so on, saves checkpoints,
    /// continues from them, and trains together with the other workers. The loader for training
    /// must come from [`DataLoaderBuilder`](crate::DataLoaderBuilder).
    ///
    /// This returns only when the training is complete, and only on the first worker; otherwise it
    /// ends the process. So the code after the call runs once, as by hand. An error of the dataset
    /// or of a metric is returned, and not left in the result.
    ///
    /// Use this crate's [`SupervisedTraining`]. burn's own type hides its strategy and
    /// `gradient_checkpointing`, which then have no effect, and its folder, in which a trial then
    /// leaves nothing for `LearnerSummary`.
    ///
    /// ```no_run
    /// # use burn::train::{Learner, LearnerModel, SupervisedTraining};
    /// # use bonfire_burn::LaunchTrial;
    /// # fn train<M: LearnerModel>(training: SupervisedTraining<M>, learner: Learner<M>) -> Result<(), Box<dyn std::error::Error>> {
    /// let result = training.num_epochs(10).launch_trial(learner)?;
    /// result.model.save_file("model.bpk")?;
    /// # Ok(()) }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    fn launch_trial(self, learner: Learner<M>) -> Result<LearningResult<M>>;
}

impl<M: LearnerModel> LaunchTrial<M> for burn::train::SupervisedTraining<M> {
    fn launch_trial(mut self, learner: Learner<M>) -> Result<LearningResult<M>> {
        let options = LaunchOptions::default();
        if !Trial::current()?.is_by_hand() {
            self = self.with_metric_logger(options.metrics.clone());
        }
        launch(self, learner, options)
    }
}

/// What the loop needs beside burn's components. Only our own `SupervisedTraining` sets more than
/// the logger.
#[derive(Default)]
struct LaunchOptions {
    metrics: TrialMetricLogger,
    folder: Option<PathBuf>,
    kept: Option<KeptModels>,
    /// In place of the model's device.
    device: Option<Device>,
    has_next_stage: bool,
}

fn launch<M: LearnerModel>(
    mut training: burn::train::SupervisedTraining<M>,
    learner: Learner<M>,
    options: LaunchOptions,
) -> Result<LearningResult<M>> {
    let is_by_hand = Trial::current()?.is_by_hand();
    if !is_by_hand {
        training = training.renderer(Box::new(renderer::QuietRenderer));
    }

    let of_model = learner
        .model()
        .devices()
        .into_iter()
        .next()
        .filter(Device::is_autodiff);
    let of_model = of_model.ok_or_else(|| {
        Error::new("the model has no weights to train: create it on device.autodiff()")
    })?;
    let device = options.device.clone().unwrap_or(of_model);
    let strategy = Arc::new(TrialStrategy {
        options,
        device,
        outcome: Mutex::new(None),
    });
    let result = training
        .with_training_strategy(TrainingStrategy::Custom(strategy.clone()))
        .launch(learner);

    let outcome = strategy
        .outcome
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .take();
    let (mut stage, end) =
        outcome.ok_or_else(|| Error::new("burn has not started the training"))??;

    if let Some(error) = &result.error {
        return Err(Error::new(error));
    }

    // What follows must draw the same numbers, whether or not a restart has skipped this stage.
    // This is the seed of the last batch of the first worker's validation. By hand, a program with
    // burn's own type keeps the numbers of version 0.4.0.
    let seed = stage.state.seed.wrapping_add(stage.state.validated_batches);
    let seed = stage.broadcast_number(seed)?;
    stage.finish(end)?;

    if !is_by_hand || strategy.options.folder.is_some() {
        strategy.device.seed(seed);
    }

    Ok(result)
}

/// The custom strategy through which burn runs this crate's training loop.
struct TrialStrategy {
    options: LaunchOptions,
    device: Device,
    /// How the training has ended, which `fit` has no way to return.
    outcome: Mutex<Option<Result<(Stage, TrainingEnd)>>>,
}

impl<M: LearnerModel> SupervisedLearningStrategy<M> for TrialStrategy {
    fn fit(
        &self,
        mut components: TrainingComponents<M>,
        mut learner: Learner<M>,
        train: TrainLoader<M>,
        valid: ValidLoader<M>,
        _: usize,
    ) -> (M, SupervisedTrainingEventProcessor<M>) {
        let is_last = !self.options.has_next_stage;
        let outcome =
            Stage::begin(components.num_epochs, LengthUnit::Epochs, is_last).and_then(|stage| {
                let mut training = TrainingLoop {
                    stage,
                    components: &mut components,
                    learner: &mut learner,
                    options: &self.options,
                    device: self.device.clone(),
                    reported_at: Instant::now(),
                };
                let end = training.run(&train, &valid)?;
                Ok((training.stage, end))
            });
        *self.outcome.lock().unwrap_or_else(PoisonError::into_inner) = Some(outcome);
        (learner.model(), components.event_processor)
    }
}
