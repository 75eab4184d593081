//! Gradient-boosted trees: their rounds, evaluations and checkpoints.
//!
//! A round depends only on the seed, its number and the earlier trees. So a checkpoint needs
//! nothing but the trees.
//!
//! Source: Chen and Guestrin 2016, XGBoost, sections 2 and 3.4, <https://arxiv.org/abs/1603.02754>.

mod bins;
mod categories;
mod evaluation;
pub(crate) mod forest;
mod grow;
mod histogram;
mod loss;
mod rows;
mod split;
mod table;
pub(crate) mod tree;

use std::sync::Arc;

use bonfire_spec::Batch;
use bonfire_spec::dataset::Encoding;
use bonfire_spec::spec::{Spec, TreesSpec};

use crate::error::{SavedError, TrainError};
use crate::metrics::MetricName;
use crate::metrics::loss_function::LossFunction;
use crate::metrics::model_info::ModelInfo;
use crate::numbers::random::hash;
use crate::train::trainer::{
    BinnedRows, RoundTrainer, Saved, SavedPart, Snapshot, StepReport, Trainer,
};
use evaluation::ScoreCache;
use forest::Forest;
use loss::predictions;
use rows::{AllRows, Rows, values_of};

/// Trains trees, one round in each step.
pub(crate) struct Booster {
    settings: TreesSpec,
    seed: u64,
    info: ModelInfo,
    forest: Forest,
    /// `None` if the trees only predict.
    training: Option<Training>,
}

struct Training {
    rows: Rows,
    evaluated: ScoreCache,
}

impl Booster {
    pub(crate) fn new(
        settings: TreesSpec,
        spec: &Spec,
        inputs: usize,
        loss: LossFunction,
    ) -> Booster {
        Booster {
            settings,
            seed: spec.train.seed,
            forest: Forest::new(inputs, loss.outputs()),
            info: ModelInfo::without_tensors(loss),
            training: None,
        }
    }
}

impl RoundTrainer for Booster {
    fn bin_rows(
        &self,
        encodings: &[Encoding],
        batches: &mut dyn Iterator<Item = Batch>,
    ) -> Result<BinnedRows, TrainError> {
        let inputs = self.forest.inputs;
        let loss = &self.info.loss_function;
        let rows = AllRows::read(inputs, loss, encodings, batches)?;
        Ok(BinnedRows(Arc::new(rows)))
    }

    fn use_rows(
        &mut self,
        rows: BinnedRows,
        batches: &mut dyn Iterator<Item = Batch>,
    ) -> Result<(), TrainError> {
        let rows = rows.0.downcast().map_err(|_| SavedError::Trees)?;
        self.training = Some(Training {
            rows: Rows::new(rows, &mut self.forest, &self.info.loss_function, batches)?,
            evaluated: ScoreCache::default(),
        });
        Ok(())
    }

    fn round(&mut self, step: u64) -> Result<StepReport, TrainError> {
        let Some(Training { rows, .. }) = &mut self.training else {
            return Err(TrainError::EmptyStep { step });
        };
        let loss_function = &self.info.loss_function;
        let all = Arc::clone(&rows.binned);
        let mut tally = self.info.empty_tally();
        let (predictions, predicted) = predictions(&rows.scores, &all.target, loss_function);
        self.info
            .count(&mut tally, None, &predictions, &all.target, &all.weights);
        let loss = self.info.metrics(&tally).first().map(|(_, loss)| *loss);
        if !loss.is_some_and(f64::is_finite) {
            return Err(TrainError::NonFinite { step, what: "loss" });
        }
        let of_trial = self.seed;
        let seed = |purpose: u64| hash(&[of_trial, step, purpose].map(u64::to_le_bytes).concat());
        let (trees, squares) = rows.grow(&self.settings, loss_function, &predicted, seed);
        self.forest.trees.extend(trees);
        Ok(StepReport {
            loss,
            loss_weight: all.count as f64,
            grad_norm: (squares / all.count as f64).sqrt(),
            lr: self.settings.learning_rate,
            samples: all.count as u64,
            marks: all.marks,
            metrics: self.info.metrics_of(&tally),
            tally,
            ..StepReport::default()
        })
    }
}

impl Trainer for Booster {
    fn info(&self) -> &ModelInfo {
        &self.info
    }

    /// The thresholds and the leaves of the trees so far.
    fn parameters(&self) -> usize {
        self.forest.trees.iter().map(|tree| tree.nodes.len()).sum()
    }

    fn predict(&mut self, batch: &mut Batch) -> Result<Vec<f32>, TrainError> {
        let mut scores = self.forest.base.repeat(batch.rows);
        self.forest
            .add_trees(0, values_of(batch, self.forest.inputs)?, &mut scores);
        Ok(predictions(&scores, &batch.target, &self.info.loss_function).0)
    }

    fn evaluate(
        &mut self,
        next: &mut dyn FnMut(&mut Batch) -> bool,
    ) -> Result<Vec<(MetricName, f64)>, TrainError> {
        let mut unkept = ScoreCache::default();
        let cache = self
            .training
            .as_mut()
            .map_or(&mut unkept, |training| &mut training.evaluated);
        cache.evaluate(&self.forest, &self.info, next)
    }

    fn snapshot(&mut self) -> Result<Snapshot, TrainError> {
        let forest = self.forest.clone();
        Ok(Box::new(move |sink| {
            sink.begin(SavedPart::Weights)?;
            sink.write(&forest.encode()?)?;
            // Trees have no optimiser state.
            sink.begin(SavedPart::Optimizer)?;
            sink.write(&forest::file(&[])?)
        }))
    }

    fn load_weights(&mut self, weights: &[u8]) -> Result<(), TrainError> {
        let outputs = self.info.loss_function.outputs();
        self.forest = Forest::decode(weights, self.forest.inputs, outputs)?;
        self.training = None;
        Ok(())
    }

    fn load(&mut self, saved: &Saved) -> Result<(), TrainError> {
        self.load_weights(&saved.weights)
    }
}
