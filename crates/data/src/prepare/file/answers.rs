//! Reads what an evaluation needs beside the inputs: the labels, and the sample weights.

use bonfire_spec::dataset::{OutputShape, standardised};
use bonfire_spec::meaning::{Categories, beginning};
use bonfire_spec::{BatchTarget, weights};

use super::EncodedRows;
use crate::arrow::array::RecordBatch;
use crate::block::Values;
use crate::error::DataError;

impl EncodedRows {
    /// The sample weights. Empty if the model or the file has none.
    pub(super) fn weights(&self, batch: &RecordBatch) -> Result<Vec<f32>, DataError> {
        let values = self.weight.and_then(|column| Values::of(batch, column, 1));
        let (Some(name), Some(Values::Numbers(numbers))) = (&self.model.weight, values) else {
            return Ok(Vec::new());
        };
        let read = |(weight, row): (Option<f64>, u64)| {
            let weight = weight
                .ok_or_else(|| "is empty, but the evaluation needs the sample weight".to_owned())
                .and_then(weights::checked);
            weight.map_err(|problem| DataError::value(row, name, problem))
        };
        let weights: Vec<f64> = numbers
            .iter()
            .zip(self.first..)
            .map(read)
            .collect::<Result<_, _>>()?;
        let mean = weights.iter().sum::<f64>() / weights.len() as f64;
        let unit = if mean > 0.0 {
            *self.weight_unit.get_or_init(|| mean)
        } else {
            1.0
        };
        Ok(weights
            .iter()
            .map(|weight| (weight / unit).min(1e30) as f32)
            .collect())
    }

    /// For labelled rows of a model with sample weights: whether they count.
    pub(super) fn weight_note(&self) -> Option<String> {
        let name = self
            .model
            .weight
            .as_ref()
            .filter(|_| self.label.is_some())?;
        Some(match self.weight {
            Some(_) => format!("the metrics use the sample weights in column {name:?}"),
            None => format!(
                "the file has no column {name:?}, so all rows count equally; in training they had sample weights"
            ),
        })
    }

    /// Encodes the correct answers.
    pub(super) fn targets(
        &self,
        batch: &RecordBatch,
        column: usize,
        classes: &Categories,
    ) -> Result<BatchTarget, DataError> {
        let name = self.model.label.as_deref().unwrap_or_default();
        let wrong =
            |row: usize, problem: String| DataError::value(self.first + row as u64, name, problem);
        let values = Values::of(batch, column, 1).ok_or_else(|| {
            DataError::request(format!(
                "column {name} is not of the kind that the model needs"
            ))
        })?;
        if let Some(row) = (0..batch.num_rows()).find(|row| values.is_null(*row)) {
            return Err(wrong(
                row,
                "is empty, but the evaluation needs the correct answer".to_owned(),
            ));
        }

        let rows = 0..batch.num_rows();
        match (&self.model.output, &values) {
            (OutputShape::Value { mean, std }, Values::Numbers(numbers)) => {
                let value =
                    |row| standardised(numbers.value(row), *mean, *std).map_err(|e| wrong(row, e));
                Ok(BatchTarget::Values(
                    rows.map(value).collect::<Result<_, _>>()?,
                ))
            }
            (OutputShape::Classes { .. }, _) => {
                let class = |row: usize| {
                    let text = values.text(row);
                    let class = classes.find(&text).map(|index| index as i32);
                    class.ok_or_else(|| {
                        let text = beginning(&text);
                        wrong(row, format!("{text:?} is not a class of the model"))
                    })
                };
                Ok(BatchTarget::Classes(
                    rows.map(class).collect::<Result<_, _>>()?,
                ))
            }
            _ => Err(wrong(0, "is not a number".to_owned())),
        }
    }
}
