//! Checks that the same rows give the same batch after a restart, and on all workers.
//!
//! The fingerprints of items show neither tensors nor the work of the batcher, such as a vocabulary
//! in the order of a `HashSet`. Only the model can look into a batch, so this compares gradients.

use bonfire_trial::{Result, Shard};
use burn::module::{Module, ModuleVisitor, Param};
use burn::optim::GradientsParams;
use burn::tensor::Tensor;
use burn::train::{LearnerModel, TrainLoader, TrainStep};

use super::training::TrainingLoop;
use crate::fingerprint::{CPU_TOLERANCE, Fingerprint};
use crate::gradients::{RunningStatistics, read};
use crate::loader::{self, ShardRows};
use crate::stage::{FirstPass, ROWS_DIFFER, Stage, tolerance_on};

/// Rounding changes which values pass a ReLU. So a gradient may differ so many times more than an
/// item.
const GRADIENT_TOLERANCE_FACTOR: f64 = 10.0;

/// `None` if the stage has already recorded a pass, or will never be restarted.
pub fn first_pass(stage: &Stage, model: &impl Module, shard: &Shard) -> Option<FirstPass> {
    let is_first = stage.state.step == 0 && stage.state.first_pass.is_none();
    (is_first && !stage.trial.is_by_hand() && stage.trial.rank() == 0).then(|| FirstPass {
        shard: ShardRows {
            rows: shard.rows.clone(),
            seed: shard.seed,
        },
        conditions: conditions_of(stage, model),
        weights: fingerprint_of(model, None),
        gradient: Fingerprint::default(),
    })
}

/// A fork, a new build and another backend may rightly give another gradient.
fn conditions_of(stage: &Stage, model: &impl Module) -> String {
    let trial = stage.trial.label().unwrap_or_default();
    format!(
        "{trial} {:?} {:?}",
        stage.state.build,
        model.devices().first()
    )
}

impl<M: LearnerModel> TrainingLoop<'_, M> {
    /// Must come before the checkpoint is loaded, while the program's model can still get its first
    /// weights.
    pub fn repeat_first_pass(&mut self, train: &TrainLoader<M>) -> Result<()> {
        let Some(first) = self.usable_first_pass() else {
            return Ok(());
        };
        let model = self.learner.model();
        // The visit also draws the weights that are still missing.
        let has_same_weights = fingerprint_of(&model, None).is_close(&first.weights, CPU_TOLERANCE);
        let has_same_conditions = first.conditions == conditions_of(&self.stage, &model);
        if has_same_conditions && !has_same_weights {
            let text = "bonfire cannot check that the batches are the same after a restart, because the program has made other first weights: call device.seed with a fixed seed before the model is made";
            self.stage.trial.warn("unchecked-rows", text)?;
        }
        let found = self.gradient_of(&model, train, &first.shard)?;
        // Without a comparable record, a second pass still shows random numbers that do not come
        // from burn.
        let expected = if has_same_weights && has_same_conditions {
            first.gradient
        } else {
            self.gradient_of(&model, train, &first.shard)?
        };
        if !self.is_close(&found, &expected) {
            self.warn_of_batches("after a restart")?;
        }
        Ok(())
    }

    /// Must come after the last step of this process, because reading may advance a generator of
    /// the dataset.
    pub fn compare_batches_of_workers(&mut self, train: &TrainLoader<M>) -> Result<()> {
        if self.stage.trial.workers() == 1 {
            return Ok(());
        }
        // Some models only take batches of their usual size.
        let Some(FirstPass { mut shard, .. }) = self.stage.broadcast(&self.usable_first_pass())?
        else {
            return Ok(());
        };
        // Neighbouring rows of a streamed dataset are downloaded together.
        if let Some(loader) = self.stage.train.as_ref().filter(|loader| loader.has_files) {
            shard.rows = (0..loader.dataset_rows)
                .cycle()
                .take(shard.rows.len())
                .collect();
        }
        let own = self.gradient_of(&self.learner.model(), train, &shard)?;
        let of_first = self.stage.broadcast(&own)?;
        let differs = !self.is_close(&own, &of_first);
        if self.stage.group.any([differs])? == [true] {
            self.warn_of_batches("between the workers")?;
        }
        Ok(())
    }

    /// A fork may have a smaller dataset.
    fn usable_first_pass(&self) -> Option<FirstPass> {
        let rows = self.stage.train.as_ref()?.dataset_rows;
        let first = self.stage.state.first_pass.clone()?;
        first
            .shard
            .rows
            .iter()
            .all(|row| *row < rows)
            .then_some(first)
    }

    fn gradient_of(
        &self,
        model: &M,
        train: &TrainLoader<M>,
        shard: &ShardRows,
    ) -> Result<Fingerprint> {
        let statistics = RunningStatistics::of(model);
        let input = loader::load_shard(&**train, shard.clone())?;
        self.device.seed(shard.seed);
        let gradients = TrainStep::step(model, input).grads;
        // This restores the statistics.
        statistics.take_changes(model);
        Ok(fingerprint_of(model, Some(&gradients)))
    }

    fn is_close(&self, found: &Fingerprint, expected: &Fingerprint) -> bool {
        expected.is_close(
            found,
            GRADIENT_TOLERANCE_FACTOR * tolerance_on(&self.device),
        )
    }

    fn warn_of_batches(&self, occasion: &str) -> Result<()> {
        let text = format!(
            "the gradients of the same rows differ {occasion}, so the weights are not those of an undisturbed run, and may be useless: build vocabularies and labels in a sorted order, not in that of a HashSet, and draw random numbers only with Tensor::random"
        );
        self.stage.trial.warn(ROWS_DIFFER, &text)
    }
}

/// Of the gradients, or without them of the weights.
pub fn fingerprint_of(model: &impl Module, gradients: Option<&GradientsParams>) -> Fingerprint {
    struct TensorReader<'a> {
        gradients: Option<&'a GradientsParams>,
        fingerprint: Fingerprint,
    }
    impl ModuleVisitor for TensorReader<'_> {
        fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
            let tensor = match self.gradients {
                Some(gradients) => gradients.get(param.id),
                None => Some(param.val()),
            };
            // Quantised weights are not drawn, but loaded.
            if let Some(tensor) = tensor.filter(|tensor| tensor.dtype().is_float()) {
                self.fingerprint.add_tensor(&read(tensor));
            }
        }
    }
    let mut reader = TensorReader {
        gradients,
        fingerprint: Fingerprint::default(),
    };
    model.visit(&mut reader);
    reader.fingerprint
}
