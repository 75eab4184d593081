//! Texts and images in a table. In training their features are stored; for new rows, the network
//! computes them.

use std::fmt;
use std::sync::Arc;

use bonfire_spec::BatchInput;
use bonfire_spec::dataset::{Embedded, Encoding, InputShape, Preparation};

use super::PrepareRequest;
use super::encode::Encoder;
use crate::arrow::array::RecordBatch;
use crate::block::Values;
use crate::error::DataError;
use crate::input_format::{InputFormat, floats};
use crate::nulls::ALWAYS_NULL;
use crate::tokenizer::Tokenizer;

/// Maximum number of new images and texts that a network gets at a time.
const IMAGES_MAX: usize = 32;
const TEXTS_MAX: usize = 256;

/// Whether a cell has no image or no text. Words such as `NA` count as none in every format, since
/// they do in CSV.
pub(super) fn is_empty(values: &Values<'_>, row: usize) -> bool {
    let is_blank = |text: &str| text.is_empty() || ALWAYS_NULL.contains(&text);
    values.is_null(row)
        || matches!(values, Values::Texts(texts) if is_blank(texts.value(row).trim()))
}

impl PrepareRequest<'_> {
    /// The stored features of a cell; `None` if it is empty.
    ///
    /// - `source`: the index of its column in `embed`.
    /// - `first`: the index of the block's first row.
    pub(super) fn features_of(
        &self,
        source: usize,
        values: &Values<'_>,
        first: u64,
        row: usize,
    ) -> Result<Option<Vec<f32>>, String> {
        if is_empty(values, row) {
            return Ok(None);
        }
        let stored = self.features.get(source);
        let bytes = stored.and_then(|stored| stored.train_input(first + row as u64));
        let features: Vec<_> = floats(bytes.ok_or("has no features")?).collect();
        check_finite(&features)?;
        Ok(Some(features))
    }
}

fn check_finite(features: &[f32]) -> Result<(), &'static str> {
    let are_finite = features.iter().all(|x| x.is_finite());
    are_finite
        .ok_or("the network computes features that are not finite; its weights may be damaged")
}

/// The statistics of a column's features in the training rows.
#[derive(Default)]
pub(super) struct FeatureSums {
    sums: Vec<f64>,
    squares: f64,
    filled: u64,
    empty: u64,
}

impl FeatureSums {
    pub fn add(&mut self, features: Option<&[f32]>) {
        let Some(features) = features else {
            self.empty += 1;
            return;
        };
        self.filled += 1;
        self.sums.resize(features.len(), 0.0);
        for (sum, x) in self.sums.iter_mut().zip(features) {
            *sum += f64::from(*x);
            self.squares += f64::from(*x) * f64::from(*x);
        }
    }

    pub fn finish(self, column: &str, preparation: &Preparation) -> Result<Encoding, DataError> {
        let problem =
            |text: &str| DataError::request(format!("data.embed: column {column} {text}"));
        let input = preparation
            .head_on(column)
            .and_then(|head| head.fixed_encoding())
            .ok_or_else(|| problem("does not fit its network"))?;
        if self.filled == 0 {
            return Err(problem("is empty in all training rows; remove it"));
        }
        let rows = self.filled as f64;
        let centre: Vec<_> = self.sums.iter().map(|sum| sum / rows).collect();
        let variance = self.squares / rows - centre.iter().map(|x| x * x).sum::<f64>();
        let variance = variance / centre.len() as f64;
        let empty = self.empty as f64 / (self.empty + self.filled) as f64;
        let embedded = Embedded::new(input, centre, variance, empty, preparation.for_trees);
        Ok(Encoding::Embedded(embedded))
    }
}

type Compute = dyn Fn(&BatchInput, usize) -> Result<Vec<f32>, String> + Send + Sync;

/// The pretrained network of a column.
#[derive(Clone)]
pub struct ColumnNetwork {
    /// If it reads texts.
    pub tokenizer: Option<Tokenizer>,
    /// Returns the features for the input of a number of rows.
    pub compute: Arc<Compute>,
}

impl ColumnNetwork {
    /// Computes the features of each row, and passes them to `write` with the index of the row.
    ///
    /// - `column`: has no other columns.
    ///
    /// # Errors
    /// The index of a row, and the problem there.
    pub(super) fn features(
        &self,
        embedded: &Embedded,
        column: &RecordBatch,
        write: &mut dyn FnMut(usize, Option<&[f32]>),
    ) -> Result<(), (usize, String)> {
        let encodings = std::slice::from_ref(&*embedded.input);
        let input = embedded.input.input().unwrap_or(InputShape::Features(0));
        let mut encoder = Encoder::new(encodings, &input);
        let format = InputFormat::of(&input, encodings);
        encoder.tokenizer.clone_from(&self.tokenizer);
        let row_bytes = encoder.bytes.max(1);
        let width = embedded.centre.len().max(1);
        let rows_max = if self.tokenizer.is_some() {
            TEXTS_MAX
        } else {
            IMAGES_MAX
        };
        for first in (0..column.num_rows()).step_by(rows_max) {
            let part = column.slice(first, rows_max.min(column.num_rows() - first));
            let values =
                Values::of(&part, 0, 1).ok_or_else(|| (first, "is no text or image".to_owned()))?;
            let is_filled = |row: usize| !is_empty(&values, row);
            let mut bytes = vec![0; part.num_rows() * row_bytes];
            let encoded = encoder.encode(0, &values, is_filled, &mut bytes, row_bytes);
            encoded.map_err(|(row, problem)| (first + row, problem))?;
            let mut input = format.empty();
            let mut filled = Vec::new();

            for (row, bytes) in bytes.chunks_exact(row_bytes).enumerate() {
                if is_filled(row) {
                    format.append(&mut input, bytes);
                    filled.push(first + row);
                } else {
                    write(first + row, None);
                }
            }

            if filled.is_empty() {
                continue;
            }

            let all = (self.compute)(&input, filled.len()).map_err(|problem| (first, problem))?;
            if all.len() != filled.len() * width {
                return Err((
                    first,
                    "the network does not fit the description of the model".to_owned(),
                ));
            }

            for (row, features) in filled.into_iter().zip(all.chunks_exact(width)) {
                check_finite(features).map_err(|problem| (row, problem.to_owned()))?;
                write(row, Some(features));
            }
        }

        if let Some((own, used)) = self.tokenizer.as_ref().zip(encoder.tokenizer.as_ref()) {
            own.add_cut(used.texts_cut());
        }

        Ok(())
    }
}

impl fmt::Debug for ColumnNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a pretrained network")
    }
}
