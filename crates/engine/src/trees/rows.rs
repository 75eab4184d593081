//! Reads the training rows of trees, and adds the trees of a round to their scores.

use std::sync::Arc;

use bonfire_spec::dataset::Encoding;
use bonfire_spec::spec::TreesSpec;
use bonfire_spec::{Batch, BatchInput, BatchTarget};
use rayon::prelude::*;

use super::forest::Forest;
use super::grow::{Sample, grow};
use super::loss;
use super::table::{Features, Input, Table};
use super::tree::{Code, Tree};
use crate::error::{SavedError, TrainError};
use crate::metrics::loss_function::LossFunction;
use crate::numbers::flat::sum_of_squares;
use crate::numbers::random::Random;
use crate::numbers::shapes::{check_length, feature_ranges};
use crate::numbers::threads::threads;

/// The training rows of trees, sorted into bins. They depend only on the prepared rows, so trials
/// with other settings of the model or the loss can share them.
pub(super) struct AllRows {
    pub(super) count: usize,
    /// See [`Batch::marks`].
    pub(super) marks: u64,
    pub(super) target: BatchTarget,
    /// See [`Batch::weights`].
    pub(super) weights: Vec<f32>,
    codes: Vec<Code>,
    table: Table,
}

/// The training rows of one model.
pub(super) struct Rows {
    pub binned: Arc<AllRows>,
    /// The outputs of the trees so far, shape `[rows, outputs]`.
    pub scores: Vec<f32>,
}

impl AllRows {
    /// - `width`: the number of inputs.
    ///
    /// # Errors
    /// There are no rows or too many, or they do not fit the loss.
    pub(super) fn read(
        width: usize,
        loss: &LossFunction,
        encodings: &[Encoding],
        batches: &mut dyn Iterator<Item = Batch>,
    ) -> Result<AllRows, TrainError> {
        let learned = loss::learned_outputs(loss);
        let mut inputs = empty_inputs(encodings, width);
        let Batch {
            target,
            rows: count,
            marks,
            weights,
            ..
        } = read_all(batches, loss, width, |values| {
            for (index, input) in inputs.iter_mut().enumerate() {
                input
                    .values
                    .extend(values.chunks_exact(width).map(|row| row[index]));
            }
        })?;

        let wanted = |row, output| loss::wanted(&target, row, output);
        let features = Features::new(inputs, &learned, wanted);
        Ok(AllRows {
            count,
            marks,
            target,
            weights,
            codes: features.codes.clone(),
            table: features.into_table(count),
        })
    }

    /// The outputs of a forest for these rows. `None` if it was grown from other bins.
    fn scores(&self, forest: &Forest) -> Option<Vec<f32>> {
        if forest.codes != self.codes {
            return None;
        }
        let mut scores = forest.base.repeat(self.count);
        for tree in &forest.trees {
            self.table.add_tree(tree, forest.base.len(), &mut scores)?;
        }
        Some(scores)
    }
}

impl Rows {
    /// A forest without trees gets its base scores and its codes from these rows.
    ///
    /// - `batches`: the same rows, for a forest that was grown from other bins.
    ///
    /// # Errors
    /// The forest was grown on other rows.
    pub fn new(
        binned: Arc<AllRows>,
        forest: &mut Forest,
        loss: &LossFunction,
        batches: &mut dyn Iterator<Item = Batch>,
    ) -> Result<Rows, TrainError> {
        if forest.trees.is_empty() {
            forest.base = loss::base_scores(loss, &binned.target, &binned.weights);
            forest.codes.clone_from(&binned.codes);
        }

        let scores = match binned.scores(forest) {
            Some(scores) => scores,
            // New trees would ask for codes that this forest does not have.
            None if !binned.codes.is_empty() => return Err(SavedError::Trees.into()),
            None => scores_of_batches(forest, batches)?,
        };
        if scores.len() != binned.count * loss.outputs() {
            return Err(SavedError::Trees.into());
        }
        Ok(Rows { binned, scores })
    }

    /// Grows a tree for each output that gets one, and adds them to the scores. Also returns the
    /// sum of the squared first derivatives.
    ///
    /// - `predicted`: probabilities or values, shape `[count, outputs]`.
    /// - `seed`: a seed of this round for each number.
    pub fn grow(
        &mut self,
        settings: &TreesSpec,
        loss: &LossFunction,
        predicted: &[f32],
        seed: impl Fn(u64) -> u64 + Sync,
    ) -> (Vec<Tree>, f64) {
        let all = &*self.binned;
        let (rows, other_rows) = &Random(seed(u64::MAX)).draw(all.count, settings.row_share);
        let features = |output: usize, count| {
            Random(seed(output as u64))
                .draw(count, settings.column_share)
                .0
        };
        let learned = loss::learned_outputs(loss);

        let derivatives = |output: usize| {
            let (mut first, mut second) = loss::derivatives(loss, predicted, output, &all.target);
            for ((first, second), weight) in first.iter_mut().zip(&mut second).zip(&all.weights) {
                *first *= weight;
                *second *= weight;
            }
            (first, second)
        };

        let of_output = |output: usize| {
            let (first, second) = derivatives(output);
            let features = &features(output, all.table.sources);
            let sample = Sample {
                rows,
                other_rows,
                features,
            };
            (
                grow(&all.table, settings, &sample, &first, &second, output),
                sum_of_squares(&first),
            )
        };
        let grown: Vec<_> = if learned.len() > 1 && threads() > 1 {
            learned.into_par_iter().map(of_output).collect()
        } else {
            learned.map(of_output).collect()
        };

        let mut trees = Vec::new();
        let mut squares = 0.0;
        for ((tree, leaves), of_tree) in grown {
            let scores = self.scores.chunks_exact_mut(loss.outputs());
            scores
                .zip(leaves)
                .for_each(|(scores, leaf)| scores[tree.output] += leaf);
            trees.push(tree);
            squares += of_tree;
        }
        (trees, squares)
    }
}

/// The outputs of a forest, as a prediction computes them.
fn scores_of_batches(
    forest: &Forest,
    batches: &mut dyn Iterator<Item = Batch>,
) -> Result<Vec<f32>, TrainError> {
    let mut all = Vec::new();
    for batch in batches {
        let mut scores = forest.base.repeat(batch.rows);
        forest.add_trees(0, values_of(&batch, forest.inputs)?, &mut scores);
        all.extend(scores);
    }
    Ok(all)
}

fn empty_inputs(encodings: &[Encoding], width: usize) -> Vec<Input> {
    let mut inputs: Vec<_> = (0..width).map(|_| Input::default()).collect();
    for (encoding, range) in encodings
        .iter()
        .zip(feature_ranges(encodings).unwrap_or_default())
    {
        if let (Encoding::Category { values, .. }, Some(input)) =
            (encoding, inputs.get_mut(range.start))
        {
            input.categories = Some(values.len());
        }
    }
    inputs
}

/// Passes the input of each batch to `add`. Returns a batch of all rows, without the input.
fn read_all(
    batches: &mut dyn Iterator<Item = Batch>,
    loss: &LossFunction,
    width: usize,
    mut add: impl FnMut(&[f32]),
) -> Result<Batch, TrainError> {
    let mut target = None;
    let mut count = 0;
    let mut marks = 0;
    let mut weights = Vec::new();
    for batch in batches {
        let rows = batch.rows;
        let checked = loss.check(&batch.target, rows);
        checked.map_err(|problem| TrainError::Batch { rows, problem })?;
        add(values_of(&batch, width)?);
        count += rows;
        marks += batch.marks;
        weights.extend(batch.weights);
        match (&mut target, batch.target) {
            (Some(BatchTarget::Classes(all)), BatchTarget::Classes(new)) => all.extend(new),
            (Some(BatchTarget::Values(all)), BatchTarget::Values(new)) => all.extend(new),
            (all, first) => *all = Some(first),
        }
    }

    if u32::try_from(count).is_err() {
        let problem = format!("trees can read at most {} rows", u32::MAX);
        return Err(TrainError::Batch {
            rows: count,
            problem,
        });
    }

    let target = target.filter(|_| count > 0);
    Ok(Batch {
        target: target.ok_or(TrainError::EmptyStep { step: 0 })?,
        rows: count,
        marks,
        weights,
        ..Batch::default()
    })
}

pub(super) fn values_of(batch: &Batch, inputs: usize) -> Result<&[f32], TrainError> {
    let rows = batch.rows;
    let values = match &batch.input {
        BatchInput::Values(values) => values.as_slice(),
        BatchInput::Tokens(_) => &[],
    };
    let checked = check_length("input", values.len(), rows, inputs);
    checked.map_err(|problem| TrainError::Batch { rows, problem })?;
    Ok(values)
}
