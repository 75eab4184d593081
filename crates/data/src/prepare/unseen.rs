//! Encodes new rows in the same way as the rows that a model was trained on.

use std::collections::BTreeMap;
use std::sync::Arc;

use bonfire_spec::dataset::{ENCODED, Encoding, InputShape, OutputShape};
use bonfire_spec::meaning::Accepted;
use bonfire_spec::spec::{ColumnKind, DataSpec, Reading};
use bonfire_spec::{Batch, BatchInput, BatchTarget};

use super::embedded::ColumnNetwork;
use super::encode::Encoder;
use crate::arrow::array::RecordBatch;
use crate::block::Values;
use crate::convert::{ColumnPlan, NumberFormat};
use crate::error::DataError;
use crate::input_format::InputFormat;
use crate::nulls::NullValues;
use crate::picture;
use crate::tokenizer::Tokenizer;

/// The columns that a model reads, and its output.
#[derive(Clone, Debug)]
pub struct ModelColumns {
    pub encodings: Vec<Encoding>,
    pub input: InputShape,
    pub output: OutputShape,
    /// The column with the correct answers.
    pub label: Option<String>,
    /// The column with sample weights, which labelled rows may have.
    pub weight: Option<String>,
    /// How the files of the dataset are written. New files are read in the same way.
    pub reading: Reading,
    /// Whether its `day_first` is that of the dataset. The same rows may also have been imported
    /// from a source with another order.
    pub is_order_assumed: bool,
    /// The decimal separator of the dataset, `.` or `,`, if known. Ambiguous numbers in new rows
    /// are read accordingly.
    pub default_decimal: Option<String>,
    /// For the texts of a pretrained model.
    pub tokenizer: Option<Tokenizer>,
    /// For each column that is [`Encoding::Embedded`].
    pub networks: BTreeMap<String, ColumnNetwork>,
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
            weight: data.and_then(|data| data.weight.clone()),
            reading: data.map_or_else(Reading::default, |data| data.reading.clone()),
            is_order_assumed: false,
            default_decimal: None,
            tokenizer: None,
            networks: BTreeMap::new(),
            accepted: Vec::new(),
        }
    }

    /// Sets what the columns accept. Without it, numbers are neither converted nor compared with a
    /// range.
    pub fn accept(&mut self, accepted: Vec<Accepted>) {
        self.accepted = accepted;
    }

    /// The texts that stand for a missing value in any column.
    pub fn null_texts(reading: &Reading) -> Vec<String> {
        NullValues::new(reading.null_values.clone()).texts()
    }

    /// Column names and kinds, in the order of the encodings.
    pub fn columns(&self) -> Vec<(&str, ColumnKind)> {
        let encodings = self.encodings.iter();
        encodings.map(|e| (e.column(), e.kind())).collect()
    }

    /// The name of the column, if the model reads JPEG, PNG or WebP images and nothing else.
    pub fn encoded_images(&self) -> Option<&str> {
        match &self.encodings[..] {
            [Encoding::EncodedImage { column, .. }] => Some(column),
            [_] => self.embedded_images().next(),
            _ => None,
        }
    }

    /// The columns of a table that have such images.
    pub(super) fn embedded_images(&self) -> impl Iterator<Item = &str> {
        let is_image = |e: &&Encoding| e.embedded().is_some() && e.kind() == ColumnKind::Image;
        self.encodings.iter().filter(is_image).map(Encoding::column)
    }

    /// A picture of the image in a row of a batch, as an address for a web page. `None` if the
    /// model reads no image.
    pub fn picture(&self, batch: &Batch, row: usize) -> Option<String> {
        let (InputShape::Image([channels, height, width]), BatchInput::Values(values)) =
            (&self.input, &batch.input)
        else {
            return None;
        };
        let channels = *channels as usize;
        let pixels = (height * width) as usize;
        let image = values.chunks_exact(channels * pixels).nth(row)?;
        let (mean, std) = match &self.encodings[..] {
            [Encoding::EncodedImage { preprocessing, .. }] => {
                (preprocessing.mean, preprocessing.std)
            }
            _ => ([0.0; 3], [1.0; 3]),
        };
        picture::data_url([*height, *width], |colour, pixel| {
            let channel = if channels < 3 { 0 } else { colour };
            f64::from(image[channel * pixels + pixel]) * std[colour] + mean[colour]
        })
    }

    /// The width of a column with images.
    pub(super) fn pixels(&self) -> u32 {
        match &self.input {
            _ if self.encoded_images().is_some() => ENCODED,
            _ if self.embedded_images().next().is_some() => ENCODED,
            InputShape::Image(sides) => sides.iter().product(),
            _ => 1,
        }
    }

    pub(super) fn encoder(&self) -> Encoder {
        let mut encoder = Encoder::new(&self.encodings, &self.input);
        encoder.tokenizer.clone_from(&self.tokenizer);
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
            width: match kind {
                ColumnKind::Image => self.pixels(),
                _ => 1,
            },
            forced: true,
            is_for_model: true,
            ..ColumnPlan::new(name.to_owned(), kind, number_format, Arc::new(self.nulls()))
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
            let name = encoding.column();
            let values = Values::of(batch, *column, width).ok_or_else(|| {
                DataError::request(format!(
                    "column {name} is not of the kind that the model needs"
                ))
            })?;

            if let Some(embedded) = encoding.embedded() {
                let network = self.networks.get(name).zip(batch.project(&[*column]).ok());
                let (network, cells) = network.ok_or_else(|| {
                    DataError::request(format!("the model has no network for column {name}"))
                })?;
                let written = network.features(embedded, &cells, &mut |row, features| {
                    encoder.write_features(i, features, &mut bytes[row * encoder.bytes..]);
                });
                written.map_err(|(row, problem)| {
                    DataError::value(first + row as u64, name, problem)
                })?;
                continue;
            }

            if matches!(values, Values::Pixels(_) | Values::Encoded(_))
                && let Some(row) = (0..rows).find(|row| values.is_null(*row))
            {
                let problem = "no image, and the model needs one: remove such rows";
                return Err(DataError::value(first + row as u64, name, problem));
            }

            let encoded = encoder.encode(i, &values, |_| true, &mut bytes, encoder.bytes.max(1));
            encoded
                .map_err(|(row, problem)| DataError::value(first + row as u64, name, problem))?;
        }

        let input = InputFormat::of(&self.input, &self.encodings).read(&bytes, encoder.bytes);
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
