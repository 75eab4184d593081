//! Evaluates trees. A batch is too small to divide, so the threads predict several batches at once.

use std::collections::{HashMap, VecDeque};

use bonfire_spec::Batch;

use super::forest::Forest;
use super::loss::{learned_outputs, predictions};
use super::rows::values_of;
use crate::error::TrainError;
use crate::metrics::MetricName;
use crate::metrics::loss_function::LossFunction;
use crate::metrics::model_info::ModelInfo;
use crate::numbers::threads::{self, threads};

/// For each thread, batches with about so many inputs are read ahead.
const VALUES_AHEAD: usize = 1 << 14;

/// The scores of each evaluated batch, by the digest of its input. The next evaluation only adds
/// the newer trees.
#[derive(Default)]
pub(super) struct ScoreCache(HashMap<blake3::Hash, Scores>);

#[derive(Clone)]
struct Scores {
    trees: usize,
    values: Vec<f32>,
}

impl ScoreCache {
    /// See `Trainer::evaluate`.
    pub fn evaluate(
        &mut self,
        forest: &Forest,
        info: &ModelInfo,
        next: &mut dyn FnMut(&mut Batch) -> bool,
    ) -> Result<Vec<(MetricName, f64)>, TrainError> {
        let loss = &info.loss_function;
        let rounds = forest.trees.len() / learned_outputs(loss).len();
        let mut batches = std::iter::from_fn(|| {
            let mut batch = Batch::default();
            next(&mut batch).then_some(batch)
        })
        .fuse()
        .filter(|batch| batch.rows > 0);

        let mut ahead = VecDeque::new();
        let mut predicted = Ok(());
        let mut next_predicted = |batch: &mut Batch| {
            if ahead.is_empty() {
                predicted = self.predict_ahead(forest, loss, &mut batches, &mut ahead);
            }
            predicted.is_ok() && ahead.pop_front().map(|first| *batch = first).is_some()
        };
        let metrics = info.evaluate(rounds as u64, &mut next_predicted, &mut |_| {
            Err(TrainError::Backend(
                "a batch lacks its predictions".to_owned(),
            ))
        });
        predicted.and(metrics)
    }

    /// Moves the next batches to `ahead`, with their predictions.
    fn predict_ahead(
        &mut self,
        forest: &Forest,
        loss: &LossFunction,
        batches: &mut dyn Iterator<Item = Batch>,
        ahead: &mut VecDeque<Batch>,
    ) -> Result<(), TrainError> {
        let mut values = 0;
        while values < threads() * VALUES_AHEAD
            && let Some(batch) = batches.next()
        {
            values += batch.rows * forest.inputs;
            ahead.push_back(batch);
        }

        for result in threads::map(ahead.iter_mut(), &|batch| self.predict(forest, loss, batch)) {
            let (digest, scores) = result?;
            self.0.insert(digest, scores);
        }
        Ok(())
    }

    /// Sets the predictions of a batch, and returns its new entry for the cache.
    fn predict(
        &self,
        forest: &Forest,
        loss: &LossFunction,
        batch: &mut Batch,
    ) -> Result<(blake3::Hash, Scores), TrainError> {
        let rows = batch.rows;
        loss.check(&batch.target, rows)
            .map_err(|problem| TrainError::Batch { rows, problem })?;
        let values = values_of(batch, forest.inputs)?;
        let digest = blake3::hash(bytemuck::cast_slice(values));

        let mut scores = self.0.get(&digest).cloned().unwrap_or_else(|| Scores {
            trees: 0,
            values: forest.base.repeat(rows),
        });
        forest.add_trees(scores.trees, values, &mut scores.values);
        scores.trees = forest.trees.len();

        batch.predictions = Some(predictions(&scores.values, &batch.target, loss).0);
        Ok((digest, scores))
    }
}
