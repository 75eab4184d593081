//! Gradient-boosted trees. `forust-ml` grows each tree from gradients; the rounds, the losses and the stored model are here.
//!
//! A round depends only on the seed, its number and the earlier trees. So a checkpoint needs nothing but the trees.
//!
//! Source: Chen and Guestrin 2016, XGBoost, sections 2 and 3.4, <https://arxiv.org/abs/1603.02754>.

pub(crate) mod forest;
mod rows;

use std::collections::HashMap;

use bonfire_spec::dataset::Encoding;
use bonfire_spec::spec::TreesSpec;
use bonfire_spec::{Batch, BatchInput, BatchTarget};

use crate::error::TrainError;
use crate::metrics::MetricName;
use crate::metrics::loss_function::LossFunction;
use crate::metrics::model_info::ModelInfo;
use crate::numbers::random::{Random, hash};
use crate::numbers::shapes::check_length;
use crate::train::trainer::{RoundTrainer, Saved, SavedPart, Snapshot, StepReport, Trainer};
use forest::Forest;
use rows::Rows;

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
    /// The outputs of the trees so far, shape `[rows, outputs]`.
    scores: Vec<f32>,
    /// For each batch that was evaluated, by the digest of its input: the number of trees then, and their outputs. The next evaluation only
    /// adds the newer trees.
    evaluated: HashMap<blake3::Hash, (usize, Vec<f32>)>,
}

impl Booster {
    pub(crate) fn new(
        settings: TreesSpec,
        seed: u64,
        inputs: usize,
        loss: LossFunction,
    ) -> Booster {
        Booster {
            settings,
            seed,
            forest: Forest::new(inputs, loss.outputs()),
            info: ModelInfo::without_tensors(loss),
            training: None,
        }
    }
}

impl RoundTrainer for Booster {
    fn read_rows(
        &mut self,
        encodings: &[Encoding],
        batches: &mut dyn Iterator<Item = Batch>,
    ) -> Result<(), TrainError> {
        let loss = &self.info.loss_function;
        let mut reader = rows::Reader::new(encodings, self.forest.inputs, loss);
        for batch in batches {
            let rows = batch.rows;
            let checked = loss.check(&batch.target, rows);
            checked.map_err(|problem| TrainError::Batch { rows, problem })?;
            reader.add(values_of(&batch, self.forest.inputs)?, &batch);
        }
        let (rows, codes) = reader.finish(&learned_outputs(loss))?;
        if self.forest.trees.is_empty() {
            self.forest.base = base_scores(loss, &rows.target);
            self.forest.codes = codes;
        }
        let mut scores = self.forest.base.repeat(rows.count);
        for tree in &self.forest.trees {
            rows.add_tree(tree, 0..rows.count, &mut scores);
        }
        self.training = Some(Training {
            rows,
            scores,
            evaluated: HashMap::new(),
        });
        Ok(())
    }

    fn round(&mut self, step: u64) -> Result<StepReport, TrainError> {
        let Some(Training { rows, scores, .. }) = &mut self.training else {
            return Err(TrainError::EmptyStep { step });
        };
        let loss_function = &self.info.loss_function;
        let outputs = loss_function.outputs();
        let mut tally = self.info.empty_tally();
        let predictions = predictions(scores, outputs, &rows.target, loss_function);
        self.info
            .count(&mut tally, None, &predictions, &rows.target);
        let loss = self.info.metrics(&tally).first().map(|(_, loss)| *loss);
        if !loss.is_some_and(f64::is_finite) {
            return Err(TrainError::NonFinite { step, what: "loss" });
        }
        let seed = |purpose: u64| hash(&[self.seed, step, purpose].map(u64::to_le_bytes).concat());
        let (drawn, others) = Random(seed(u64::MAX)).draw(rows.count, self.settings.row_share);
        let mut predicted = scores.clone();
        if matches!(loss_function, LossFunction::Classes { .. }) {
            predicted.chunks_exact_mut(outputs).for_each(softmax);
        }
        let mut squares = 0.0;
        for output in learned_outputs(loss_function) {
            let (first, second) = derivatives(loss_function, &predicted, output, &rows.target);
            squares += crate::numbers::flat::sum_of_squares(&first);
            let mut random = Random(seed(output as u64));
            let (features, _) = random.draw(rows.features(), self.settings.column_share);
            let sample = rows::Sample {
                rows: &drawn,
                other_rows: &others,
                features: &features,
            };
            let tree = rows.grow(&self.settings, &sample, (&first, &second), output, scores);
            self.forest.trees.push(tree);
        }
        Ok(StepReport {
            loss,
            grad_norm: (squares / rows.count as f64).sqrt(),
            lr: self.settings.learning_rate,
            samples: rows.count as u64,
            marks: rows.marks,
            metrics: self.info.metrics_of(&tally),
            tally,
        })
    }
}

/// See [`Trainer::predict`].
fn predict(
    forest: &Forest,
    training: Option<&mut Training>,
    loss: &LossFunction,
    batch: &Batch,
) -> Result<Vec<f32>, TrainError> {
    let values = values_of(batch, forest.inputs)?;
    let start = || (0, forest.base.repeat(batch.rows));
    let mut once = start();
    let (trees, scores) = match training {
        Some(training) => {
            let digest = blake3::hash(bytemuck::cast_slice(values));
            training.evaluated.entry(digest).or_insert_with(start)
        }
        None => &mut once,
    };
    forest.add_trees(*trees, values, scores);
    *trees = forest.trees.len();
    Ok(predictions(scores, loss.outputs(), &batch.target, loss))
}

fn values_of(batch: &Batch, inputs: usize) -> Result<&[f32], TrainError> {
    let rows = batch.rows;
    let values = match &batch.input {
        BatchInput::Values(values) => values.as_slice(),
        BatchInput::Tokens(_) => &[],
    };
    let checked = check_length("input", values.len(), rows, inputs);
    checked.map_err(|problem| TrainError::Batch { rows, problem })?;
    Ok(values)
}

/// The outputs that get a tree in each round. Of two classes, the first keeps a constant logit.
fn learned_outputs(loss: &LossFunction) -> std::ops::Range<usize> {
    match loss.outputs() {
        2 => 1..2,
        outputs => 0..outputs,
    }
}

/// The outputs before the first tree: the logarithms of the classes' shares, or 0 for a standardised value.
fn base_scores(loss: &LossFunction, target: &BatchTarget) -> Vec<f32> {
    let (
        LossFunction::Classes {
            classes, weights, ..
        },
        BatchTarget::Classes(labels),
    ) = (loss, target)
    else {
        return vec![0.0];
    };
    // A class may have no training rows.
    let mut sums = vec![0.5; *classes];
    for label in labels.iter().map(|label| *label as usize) {
        sums[label] += weights
            .as_ref()
            .map_or(1.0, |weights| f64::from(weights[label]));
    }
    let all: f64 = sums.iter().sum();
    sums.iter().map(|sum| libm::log(sum / all) as f32).collect()
}

/// The first and second derivative of each row's loss with respect to one output.
///
/// - `predicted`: probabilities or values, shape `[rows, outputs]`.
fn derivatives(
    loss: &LossFunction,
    predicted: &[f32],
    output: usize,
    target: &BatchTarget,
) -> (Vec<f32>, Vec<f32>) {
    match (loss, target) {
        (
            LossFunction::Classes {
                classes,
                smoothing,
                weights,
                ..
            },
            BatchTarget::Classes(labels),
        ) => {
            let (own, share) = (1.0 - *smoothing as f32, *smoothing as f32 / *classes as f32);
            // If each class gets a tree, their steps add up. Friedman 2001, algorithm 6, <https://doi.org/10.1214/aos/1013203451>.
            let factor = match *classes {
                ..=2 => 1.0,
                classes => classes as f32 / (classes - 1) as f32,
            };
            let of_row = |(row, label): (&[f32], &i32)| {
                let (p, label) = (row[output], *label as usize);
                let weight = weights.as_ref().map_or(1.0, |weights| weights[label]);
                let wanted = share + if label == output { own } else { 0.0 };
                (
                    weight * (p - wanted),
                    weight * (factor * p * (1.0 - p)).max(1e-12),
                )
            };
            predicted
                .chunks_exact(*classes)
                .zip(labels)
                .map(of_row)
                .unzip()
        }
        (_, BatchTarget::Values(values)) => {
            let errors = predicted.iter().zip(values);
            errors
                .map(|(predicted, value)| (predicted - value, 1.0))
                .unzip()
        }
        _ => (Vec::new(), Vec::new()),
    }
}

/// Converts outputs into the form of [`LossFunction::read_predictions`]. Rows without a label get a log probability of 0.
fn predictions(
    scores: &[f32],
    outputs: usize,
    target: &BatchTarget,
    loss: &LossFunction,
) -> Vec<f32> {
    if !matches!(loss, LossFunction::Classes { .. }) {
        return scores.to_vec();
    }
    let labels = match target {
        BatchTarget::Classes(labels) => labels.as_slice(),
        _ => &[],
    };
    let log_p = scores
        .chunks_exact(outputs)
        .enumerate()
        .map(|(row, logits)| {
            let label = labels
                .get(row)
                .and_then(|label| logits.get(*label as usize));
            label.map_or(0.0, |logit| {
                let max = logits.iter().copied().fold(f32::MIN, f32::max);
                let sum: f32 = logits.iter().map(|logit| libm::expf(logit - max)).sum();
                logit - max - libm::logf(sum)
            })
        });
    log_p.chain(scores.iter().copied()).collect()
}

fn softmax(logits: &mut [f32]) {
    let max = logits.iter().copied().fold(f32::MIN, f32::max);
    logits.iter_mut().for_each(|x| *x = libm::expf(*x - max));
    let sum: f32 = logits.iter().sum();
    logits.iter_mut().for_each(|x| *x /= sum);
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
        predict(&self.forest, None, &self.info.loss_function, batch)
    }

    fn evaluate(
        &mut self,
        next: &mut dyn FnMut(&mut Batch) -> bool,
    ) -> Result<Vec<(MetricName, f64)>, TrainError> {
        let loss = &self.info.loss_function;
        let rounds = self.forest.trees.len() / learned_outputs(loss).len();
        self.info.evaluate(rounds as u64, next, &mut |batch| {
            let (rows, checked) = (batch.rows, loss.check(&batch.target, batch.rows));
            checked.map_err(|problem| TrainError::Batch { rows, problem })?;
            predict(&self.forest, self.training.as_mut(), loss, batch)
        })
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
