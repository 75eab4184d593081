//! Puts our training loop into burn's `SupervisedTraining`, as a custom strategy.

mod checkpoint;
mod metrics;
mod renderer;
mod start;
mod training;

use std::process;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bonfire_trial::{Error, Result, Trial};
use burn::train::{
    Learner, LearnerModel, LearningResult, SupervisedLearningStrategy, SupervisedTraining,
    SupervisedTrainingEventProcessor, TrainLoader, TrainingComponents, TrainingStrategy,
    ValidLoader,
};

use self::metrics::TrialMetricLogger;
use self::training::{TrainingEnd, TrainingLoop};

/// Adds [`launch_trial`](LaunchTrial::launch_trial) to `SupervisedTraining`.
///
/// ```no_run
/// use bonfire_burn::LaunchTrial;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait LaunchTrial<M: LearnerModel> {
    /// Replaces `launch`. Reports the metrics, as `valid.loss` and so on, saves checkpoints, continues from them, and trains together
    /// with the other workers. The loader for training must come from [`DataLoaderBuilder`](crate::DataLoaderBuilder).
    ///
    /// This returns only when the training is complete, and only on the first worker; otherwise it ends the process. So the code after
    /// the call runs once, as by hand. An error of the dataset or of a metric is returned, and not left in the result.
    ///
    /// `with_training_strategy` and `gradient_checkpointing` of the training have no effect, because burn does not show them to other
    /// crates. Use `resources.workers` for several GPUs, and create the model on `device.autodiff().gradient_checkpointing()`.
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

impl<M: LearnerModel> LaunchTrial<M> for SupervisedTraining<M> {
    fn launch_trial(mut self, learner: Learner<M>) -> Result<LearningResult<M>> {
        static IS_LAUNCHED: AtomicBool = AtomicBool::new(false);
        let trial = Trial::current()?;
        let strategy = Arc::new(TrialStrategy {
            trial,
            metrics: TrialMetricLogger::default(),
            end: OnceLock::new(),
        });
        if !trial.is_by_hand() {
            if IS_LAUNCHED.swap(true, Ordering::Relaxed) {
                return Err(Error::new(
                    "a trial has the epochs and checkpoints of one Learner, but launch_trial is called again: make each training a trial of its own",
                ));
            }
            self = self
                .with_metric_logger(strategy.metrics.clone())
                .renderer(Box::new(renderer::QuietRenderer));
        }
        let result = self
            .with_training_strategy(TrainingStrategy::Custom(strategy.clone()))
            .launch(learner);
        match (strategy.end.get(), &result.error) {
            (Some(Err(error)), _) => Err(error.clone()),
            (_, Some(error)) => Err(Error::new(error)),
            (Some(Ok(TrainingEnd::Stopped)), _) => trial.exit_stopped(),
            _ if trial.rank() > 0 => process::exit(0),
            _ => Ok(result),
        }
    }
}

/// The custom strategy through which burn runs this crate's training loop.
struct TrialStrategy {
    trial: &'static Trial,
    metrics: TrialMetricLogger,
    /// How the training has ended, which `fit` has no way to return.
    end: OnceLock<Result<TrainingEnd>>,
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
        self.end.get_or_init(|| {
            TrainingLoop::start(self.trial, &mut components, &mut learner, &self.metrics)?
                .run(&train, &valid)
        });
        (learner.model(), components.event_processor)
    }
}
