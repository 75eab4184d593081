//! A `SupervisedTraining` that sees the settings which burn's type hides.

mod forwarded;

use std::path::{Path, PathBuf};

use bonfire_trial::{Error, Result, Trial, own_folder};
use burn::lr_scheduler::LrSchedulerRecord;
use burn::optim::OptimizerRecord;
use burn::store::ModuleRecord;
use burn::tensor::{Device, GradientCheckpointingStrategy};
use burn::train::checkpoint::{Checkpointer, CheckpointingStrategy};
use burn::train::{
    ExecutionStrategy, Learner, LearnerModel, LearningResult, TrainLoader, TrainingStrategy,
    ValidLoader,
};

use super::kept::{KeptModels, WatchedStrategy};
use super::{LaunchOptions, LaunchTrial};

/// Replaces burn's type, and has the same methods.
///
/// ```no_run
/// # use burn::train::{Learner, LearnerModel, TrainLoader, ValidLoader};
/// use bonfire_burn::{LaunchTrial, SupervisedTraining};
///
/// # fn train<M: LearnerModel>(train: TrainLoader<M>, valid: ValidLoader<M>, learner: Learner<M>) -> bonfire_burn::Result<()> {
/// let result = SupervisedTraining::new("out", train, valid).num_epochs(10).launch_trial(learner)?;
/// # Ok(()) }
/// ```
#[must_use]
pub struct SupervisedTraining<M: LearnerModel> {
    inner: burn::train::SupervisedTraining<M>,
    options: LaunchOptions,
    /// As the program has named it.
    named_folder: PathBuf,
    /// Whether the program has itself called `own_folder` for that folder.
    knows_own_folder: bool,
    folder: PathBuf,
    strategy: Option<TrainingStrategy<M>>,
    has_gradient_checkpointing: bool,
    checkpointers: CheckpointerKind,
    kept: KeptModels,
}

#[derive(PartialEq)]
enum CheckpointerKind {
    None,
    Files,
    Custom,
}

impl<M: LearnerModel> SupervisedTraining<M> {
    /// A trial uses [`own_folder`] in place of an absolute folder.
    pub fn new(folder: impl AsRef<Path>, train: TrainLoader<M>, valid: ValidLoader<M>) -> Self {
        let named_folder = folder.as_ref().to_owned();
        let knows_own_folder = named_folder.strip_prefix("/").is_ok_and(Path::exists);
        // `launch_trial` returns the errors of these two calls.
        let folder = own_folder(folder).map_or_else(|_| named_folder.clone(), PathBuf::from);
        let is_trial = Trial::current().is_ok_and(|trial| !trial.is_by_hand());
        let options = LaunchOptions::default();
        let mut inner = burn::train::SupervisedTraining::new(&folder, train, valid);
        if is_trial {
            // burn asks only its first logger for the values of earlier epochs.
            inner = inner.with_metric_logger(options.metrics.clone());
        }
        SupervisedTraining {
            inner,
            options,
            kept: KeptModels::by_default(folder.clone()),
            named_folder,
            knows_own_folder,
            folder,
            strategy: None,
            has_gradient_checkpointing: false,
            checkpointers: CheckpointerKind::None,
        }
    }

    /// A strategy with one device works everywhere. A trial refuses any other strategy, which by
    /// hand runs as in burn.
    pub fn with_training_strategy(mut self, strategy: TrainingStrategy<M>) -> Self {
        self.strategy = Some(strategy);
        self
    }

    /// As in burn, the model must also be created on `device.autodiff().gradient_checkpointing()`.
    pub fn gradient_checkpointing(mut self) -> Self {
        self.inner = self.inner.gradient_checkpointing();
        self.has_gradient_checkpointing = true;
        self
    }

    /// As in burn. The strategy also knows the epochs before a restart.
    pub fn with_checkpointing_strategy(
        mut self,
        strategy: impl CheckpointingStrategy + 'static,
    ) -> Self {
        self.kept = KeptModels::new(self.folder.clone(), strategy);
        self
    }

    /// As in burn. The files `checkpoint/model-EPOCH.bpk` are also there after a restart.
    pub fn with_default_checkpointers(mut self) -> Self {
        self.inner = self.inner.with_default_checkpointers();
        self.checkpointers = CheckpointerKind::Files;
        self
    }

    /// As in burn. A restart does not restore what these checkpointers have written.
    pub fn with_custom_checkpointers(
        mut self,
        model: impl Checkpointer<ModuleRecord> + 'static,
        optimizer: impl Checkpointer<OptimizerRecord> + 'static,
        schedule: impl Checkpointer<LrSchedulerRecord> + 'static,
    ) -> Self {
        self.inner = self
            .inner
            .with_custom_checkpointers(model, optimizer, schedule);
        self.checkpointers = CheckpointerKind::Custom;
        self
    }

    /// [`LaunchTrial::launch_trial`] with burn's signature.
    ///
    /// # Panics
    /// If `launch_trial` returns an error.
    pub fn launch(self, learner: Learner<M>) -> LearningResult<M> {
        self.launch_trial(learner)
            .unwrap_or_else(|error| panic!("{error}"))
    }

    /// Like [`LaunchTrial::launch_trial`], for a stage that another training follows. The stage
    /// keeps its own `num_epochs`, and returns on all workers. After a restart, a finished stage
    /// returns its model without training.
    ///
    /// ```no_run
    /// # use burn::{module::Module, train::{Learner, LearnerModel}};
    /// # use bonfire_burn::{LaunchTrial, Result, SupervisedTraining};
    /// # fn train<M: LearnerModel>(training: fn() -> SupervisedTraining<M>, learner: fn(M) -> Learner<M>, model: M) -> Result<()> {
    /// let with_head = training().num_epochs(2).launch_stage(learner(model))?.model;
    /// let result = training().num_epochs(8).launch_trial(learner(with_head.train().unfreeze()))?;
    /// # Ok(()) }
    /// ```
    pub fn launch_stage(mut self, learner: Learner<M>) -> Result<LearningResult<M>> {
        self.options.has_next_stage = true;
        self.launch_trial(learner)
    }

    fn warn_of_files(&self, trial: &Trial) -> Result<()> {
        let own = own_folder(&self.named_folder)?;
        if self.folder != self.named_folder && !self.knows_own_folder {
            let shared = self.named_folder.display();
            let text = format!(
                "all trials would share the absolute folder {shared}, so burn's files go to {own} of each trial. The program's own code still reads and overwrites the files in {shared}: take the path from bonfire_burn::own_folder"
            );
            trial.warn("shared-folder", &text)?;
        }
        if self.checkpointers == CheckpointerKind::Custom && trial.resume().is_some() {
            let text = "what custom checkpointers have written before a restart is not in the working directory: to load the best model after the training, use with_default_checkpointers";
            trial.warn("custom-checkpointers", text)?;
        }
        Ok(())
    }
}

impl<M: LearnerModel> LaunchTrial<M> for SupervisedTraining<M> {
    fn launch_trial(mut self, learner: Learner<M>) -> Result<LearningResult<M>> {
        let trial = Trial::current()?;
        self.warn_of_files(trial)?;
        let carries_models = self.checkpointers == CheckpointerKind::Files && !trial.is_by_hand();
        self.options.kept = carries_models.then(|| self.kept.clone());
        self.options.folder = Some(self.folder);
        let inner = self.inner.with_checkpointing_strategy(WatchedStrategy {
            kept: self.kept,
            waits: carries_models,
        });
        let of_model = learner.model().devices().into_iter().next();
        let recomputes = of_model.and_then(|device| device.gradient_checkpointing_strategy())
            == Some(GradientCheckpointingStrategy::Balanced);
        // burn only switches the batches, and then panics, because the weights keep the setting
        // with which they were made.
        if self.has_gradient_checkpointing && !recomputes {
            return Err(Error::new(
                "gradient_checkpointing cannot change the weights of a model: also create the model on device.autodiff().gradient_checkpointing()",
            ));
        }

        if let Some(strategy) = self.strategy {
            let device = match only_device(&strategy) {
                Ok(device) => device.inner().autodiff(),
                Err(refusal) if !trial.is_by_hand() => return Err(refusal),
                Err(_) => {
                    let result = inner.with_training_strategy(strategy).launch(learner);
                    return result
                        .error
                        .clone()
                        .map_or(Ok(result), |error| Err(Error::new(error)));
                }
            };
            self.options.device = Some(if recomputes {
                device.gradient_checkpointing()
            } else {
                device
            });
        }

        super::launch(inner, learner, self.options)
    }
}

fn only_device<M: LearnerModel>(strategy: &TrainingStrategy<M>) -> Result<Device> {
    use ExecutionStrategy::{DistributedDataParallel, MultiDevice};
    match strategy {
        TrainingStrategy::Custom(_) => Err(Error::new(
            "a trial cannot save or resume the custom strategy in with_training_strategy: write its loop with bonfire_burn::OwnLoop, or remove the strategy",
        )),
        TrainingStrategy::Default(
            MultiDevice(devices, _) | DistributedDataParallel { devices, .. },
        ) if devices.len() != 1 => Err(Error::new(format!(
            "with_training_strategy names {0} devices, but each process of a trial has one: name the GPU with the number LOCAL_RANK, and set resources: {{ workers: {0}, gpu: 1 }}",
            devices.len()
        ))),
        TrainingStrategy::Default(execution) => Ok(execution.main_device().clone()),
    }
}
