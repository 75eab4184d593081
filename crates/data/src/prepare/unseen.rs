//! Encodes new rows in the same way as the rows that a model was trained on.

use std::sync::Arc;

use bonfire_spec::dataset::{Encoding, InputShape, OutputShape};
use bonfire_spec::meaning::Accepted;
use bonfire_spec::spec::{ColumnKind, DataSpec, Reading};
use bonfire_spec::{Batch, BatchInput, BatchTarget};

use super::encode::Encoder;
use crate::arrow::array::RecordBatch;
use crate::block::Values;
use crate::convert::{ColumnPlan, NumberFormat};
use crate::error::DataError;
use crate::nulls::NullValues;
use crate::prepared::{floats, tokens};

/// The columns that a model reads, and its output.
#[derive(Clone, Debug)]
pub struct ModelColumns {
    pub encodings: Vec<Encoding>,
    pub input: InputShape,
    pub output: OutputShape,
    /// The column with the correct answers.
    pub label: Option<String>,
    /// How the files of the dataset are written. New files are read in the same way.
    pub reading: Reading,
    /// The decimal separator of the dataset, `.` or `,`, if known. Ambiguous numbers in new rows are read accordingly.
    pub default_decimal: Option<String>,
    /// What is known about the columns from the training data.
    accepted: Vec<Accepted>,
}

impl ModelColumns {
    pub fn new(
        encodings: Vec<Encoding>,
        input: InputShape,
        output: OutputShape,
        data: Option<&DataSpec>,
    ) -> ModelColumns {
        ModelColumns {
            encodings,
            input,
            output,
            label: data.and_then(|data| data.label.clone()),
            reading: data.map_or_else(Reading::default, |data| data.reading.clone()),
            default_decimal: None,
            accepted: Vec::new(),
        }
    }

    /// Sets what the columns accept. Without it, numbers are neither converted nor compared with a range.
    pub fn accept(&mut self, accepted: Vec<Accepted>) {
        self.accepted = accepted;
    }

    /// The texts that stand for a missing value in any column.
    pub fn null_texts(reading: &Reading) -> Vec<String> {
        NullValues::new(reading.null_values.clone()).texts()
    }

    /// Column names and kinds, in the order of the encodings.
    pub fn columns(&self) -> Vec<(&str, ColumnKind)> {
        let column = |encoding: &'_ Encoding| match encoding {
            Encoding::Standardise { .. } => ColumnKind::Numeric,
            Encoding::OneHot { .. } => ColumnKind::Categorical,
            Encoding::Image { .. } => ColumnKind::Image,
            Encoding::Bytes { .. } => ColumnKind::Text,
        };
        self.encodings
            .iter()
            .map(|e| (name(e), column(e)))
            .collect()
    }

    pub(super) fn pixels(&self) -> u32 {
        match &self.input {
            InputShape::Image(sides) => sides.iter().product(),
            _ => 1,
        }
    }

    pub(super) fn encoder(&self) -> Encoder {
        let context = match &self.input {
            InputShape::Bytes { context } => *context as usize,
            _ => 0,
        };
        let mut encoder = Encoder::new(&self.encodings, self.pixels() as usize, context);
        encoder.has_prompts = self.output == OutputShape::NextByte;
        encoder.nulls = Some(self.nulls());
        encoder.accept(&self.accepted);
        encoder
    }

    pub(super) fn nulls(&self) -> NullValues {
        NullValues::new(self.reading.null_values.clone())
    }

    /// How to convert a column of a request.
    pub(super) fn plan(
        &self,
        name: &str,
        kind: ColumnKind,
        number_format: NumberFormat,
    ) -> ColumnPlan {
        ColumnPlan {
            name: name.to_owned(),
            kind,
            width: match kind {
                ColumnKind::Image => self.pixels(),
                _ => 1,
            },
            forced: true,
            is_for_model: true,
            takes_truth_values: false,
            has_byte_pixels: false,
            number_format,
            nulls: Arc::new(self.nulls()),
        }
    }

    /// Encodes the features of a block. The target is a placeholder.
    ///
    /// - `columns`: for each encoding, its column in the block.
    /// - `first`: the index of the block's first row.
    pub(super) fn encode_block(
        &self,
        encoder: &Encoder,
        batch: &RecordBatch,
        columns: &[usize],
        first: u64,
    ) -> Result<Batch, DataError> {
        let rows = batch.num_rows();
        let mut bytes = vec![0u8; rows * encoder.bytes];
        for (i, (column, encoding)) in columns.iter().zip(&self.encodings).enumerate() {
            let width = match encoding {
                Encoding::Image { .. } => self.pixels(),
                _ => 1,
            };
            let name = name(encoding);
            let values = Values::of(batch, *column, width).ok_or_else(|| {
                DataError::request(format!(
                    "column {name} is not of the kind that the model needs"
                ))
            })?;
            if matches!(encoding, Encoding::Image { .. })
                && let Some(row) = (0..rows).find(|row| values.is_null(*row))
            {
                let problem = "no image, and the model needs one: remove such rows";
                return Err(DataError::value(first + row as u64, name, problem));
            }
            let encoded = encoder.encode(i, &values, |_| true, &mut bytes, encoder.bytes.max(1));
            encoded
                .map_err(|(row, problem)| DataError::value(first + row as u64, name, problem))?;
        }
        let input = match &self.input {
            InputShape::Bytes { .. } => BatchInput::Tokens(tokens(&bytes).collect()),
            _ => BatchInput::Values(floats(&bytes).collect()),
        };
        Ok(self.batch(rows, input))
    }

    /// A batch with a placeholder as the target.
    pub(super) fn batch(&self, rows: usize, input: BatchInput) -> Batch {
        Batch {
            rows,
            input,
            target: match self.output {
                OutputShape::Value { .. } => BatchTarget::Values(vec![0.0; rows]),
                _ => BatchTarget::Classes(vec![0; rows]),
            },
            ..Batch::default()
        }
    }
}

/// The name of the column.
pub(super) fn name(encoding: &Encoding) -> &str {
    match encoding {
        Encoding::Standardise { column, .. }
        | Encoding::OneHot { column, .. }
        | Encoding::Image { column, .. }
        | Encoding::Bytes { column } => column,
    }
}
