//! The data that each member of a group sends to the first member for its share of an evaluation.
//!
//! A member sends the predictions of each batch. The batch's targets and sample weights precede
//! the predictions, so that the first member need not download the other members' rows. Class and
//! token ids are sent as f32, which is exact because they are below 2^24.

use std::ops::Range;

use bonfire_domain::batch::{Batch, Target};
use bonfire_domain::dataset::{InputShape, OutputShape};
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_runtime::executor::trial::Trial;

use super::model_data::{EvalSplit, ModelData};

type Batches<'a> = Box<dyn Iterator<Item = Result<Batch, AttemptEnd>> + 'a>;

#[derive(Clone, Copy)]
pub(super) struct Predictions<'a> {
    trial: &'a Trial<'a>,
    data: &'a ModelData,
    /// The numbers of targets, weights and predictions that are sent for a row.
    targets: usize,
    weights: usize,
    predictions: usize,
}

impl<'a> Predictions<'a> {
    pub fn new(trial: &'a Trial<'a>, data: &'a ModelData, per_row: usize) -> Predictions<'a> {
        let manifest = &data.manifest;
        let targets = match (&manifest.output, &manifest.input) {
            (output, InputShape::Bytes { context }) if output.is_text() => *context as usize,
            _ => 1,
        };
        Predictions {
            trial,
            data,
            targets,
            weights: usize::from(manifest.has_weights),
            predictions: per_row,
        }
    }

    pub fn values_per_row(self) -> usize {
        self.targets + self.weights + self.predictions
    }

    /// Appends a batch's targets and sample weights, which are sent before its predictions.
    pub fn append_labels(self, batch: &Batch, values: &mut Vec<f32>) {
        match &batch.target {
            Target::Values(targets) => values.extend_from_slice(targets),
            Target::Classes(ids) | Target::Tokens(ids) => {
                values.extend(ids.iter().map(|id| *id as f32));
            }
        }
        values.extend_from_slice(&batch.weights);
    }

    /// The batches with the rows of all other members.
    ///
    /// - `received`: the values that the members have sent; empty if a member was lost. The batches
    ///   then have inputs but no predictions, so this worker computes the predictions itself.
    pub fn batches(self, split: EvalSplit, rows: Range<u64>, received: Vec<f32>) -> Batches<'a> {
        if received.is_empty() {
            return match self.data.read(self.trial, split, rows) {
                Err(end) => Box::new(std::iter::once(Err(end))),
                Ok(batches) => Box::new(batches.map(|batch| {
                    let mut batch = batch?;
                    batch.predictions = Some(Vec::new());
                    Ok(batch)
                })),
            };
        }

        let mut received = received.into_iter();
        let mut take = move |count: usize| received.by_ref().take(count).collect::<Vec<_>>();
        let size = self.data.eval_batch_rows;
        let end = rows.end;
        Box::new(rows.step_by(size as usize).map(move |start| {
            let rows = size.min(end - start) as usize;
            let targets = take(rows * self.targets);
            let weights = take(rows * self.weights);
            let predictions = take(rows * self.predictions);
            Ok(Batch {
                rows,
                target: decode_targets(&self.data.manifest.output, targets),
                weights,
                predictions: Some(predictions),
                ..Batch::default()
            })
        }))
    }
}

/// Restores the targets that [`Predictions::append_labels`] has appended.
fn decode_targets(output: &OutputShape, values: Vec<f32>) -> Target {
    let ids = |values: Vec<f32>| values.into_iter().map(|id| id as i32).collect::<Vec<_>>();
    match output {
        OutputShape::Classes { .. } => Target::Classes(ids(values)),
        OutputShape::NextByte | OutputShape::NextToken { .. } => Target::Tokens(ids(values)),
        OutputShape::Value { .. } => Target::Values(values),
    }
}
