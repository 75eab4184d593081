//! Encodes the rows of requests for a trained model.

use std::path::Path;

use bonfire_spec::dataset::Encoding;
use bonfire_spec::meaning::Tally;
use bonfire_spec::spec::ColumnKind;
use bonfire_spec::{Batch, BatchInput};
use serde_json::{Map, Value};

use super::encode::{Category, Encoder};
use super::unseen::ModelColumns;
use crate::convert::{ImageReadOptions, NumberFormat, Schema, json_text};
use crate::error::DataError;
use crate::nulls::NullValues;
use crate::number::Decimal;
use crate::source::{RawChunk, RawRows};

/// Maximum number of values in all encoded images of a request, after they are resized. Tiny files
/// would otherwise fill the memory.
const IMAGE_VALUES_MAX: usize = 1 << 25;

/// Encodes rows given as JSON objects. `null` is a missing value, and keys that the model does not
/// use are ignored.
pub struct RequestEncoder {
    model: ModelColumns,
    encoder: Encoder,
    nulls: NullValues,
}

impl RequestEncoder {
    pub fn new(model: ModelColumns) -> RequestEncoder {
        RequestEncoder {
            encoder: model.encoder(),
            nulls: model.nulls(),
            model,
        }
    }

    /// Replaces each value by the one that it means: a number in the unit of the training data, the
    /// name of a category, or null. Returns notes about columns whose values are unknown, far out
    /// or missing.
    ///
    /// # Errors
    /// A text in a numeric column is not a number; the message names the row.
    pub fn read(&self, rows: &mut [Map<String, Value>]) -> Result<Vec<String>, DataError> {
        let mut notes = Vec::new();
        for (index, encoding) in self.model.encodings.iter().enumerate() {
            let column = encoding.column();
            let accepted = self.encoder.accepted(index);
            let mut tally = Tally::default();
            let mut has_texts = false;
            for value in rows.iter_mut().filter_map(|row| row.get_mut(column)) {
                match (encoding.kind(), &*value) {
                    (ColumnKind::Numeric, Value::String(_)) => has_texts = true,
                    _ => self.read_value(index, value, &mut tally),
                }
            }
            if has_texts {
                for row in self.model.read_texts(accepted, rows, &mut notes)? {
                    self.read_value(index, &mut rows[row][column], &mut tally);
                }
            }
            notes.extend(tally.notes(accepted));
        }
        Ok(notes)
    }

    /// Values that do not fit their column stay, and are an error later.
    ///
    /// - `index`: that of the encoding.
    fn read_value(&self, index: usize, value: &mut Value, tally: &mut Tally) {
        let encoding = &self.model.encodings[index];
        match (encoding.kind(), &*value) {
            (_, given) if encoding.embedded().is_some() => {
                // The tensors of a request have no null.
                if given.as_str().is_some_and(|text| text.trim().is_empty()) {
                    *value = Value::Null;
                }
                tally.add_cell(value.is_null());
            }
            (ColumnKind::Image | ColumnKind::Text, _) => {}
            (_, Value::Array(_) | Value::Object(_)) => {}
            (_, Value::Null) => tally.add_missing(1),
            (ColumnKind::Numeric, given) => {
                let Some(x) = given.as_f64().or(given.as_bool().map(f64::from)) else {
                    return;
                };
                if self.nulls.has_number(x) {
                    tally.add_missing(1);
                    *value = Value::Null;
                } else {
                    let accepted = self.encoder.accepted(index);
                    *value = tally
                        .add_number(x, accepted, encoding.margin(accepted), 1)
                        .into();
                }
            }
            (ColumnKind::Categorical, given) => {
                let values = encoding.categories();
                let text = match given {
                    Value::String(text) => text,
                    Value::Number(number) => &json_text(number),
                    other => &other.to_string(),
                };
                match self.encoder.count_category(index, Some(text), tally) {
                    Category::Known(category) if *given == values[category] => {}
                    Category::Known(category) => *value = values[category].as_str().into(),
                    Category::Missing => *value = Value::Null,
                    Category::Unknown => {}
                }
            }
        }
    }

    /// Encodes rows that [`RequestEncoder::read`] has read.
    ///
    /// # Errors
    /// A row lacks a column or has an invalid value; the message names the row.
    pub fn encode(&self, rows: Vec<Map<String, Value>>) -> Result<Batch, DataError> {
        let model = &self.model;
        if let Some(values) = self.encode_fast(&rows) {
            return Ok(model.batch(rows.len(), BatchInput::Values(values)));
        }

        let rows_max = IMAGE_VALUES_MAX / self.encoder.bytes.max(1);
        if model.encoded_images().is_some() && rows.len() > rows_max {
            return Err(DataError::request(format!(
                "a request can have at most {rows_max} images for this model; send them in several requests"
            )));
        }

        let columns = model.columns();
        // The decimal separator does not matter any more, because all numbers were converted.
        let format = NumberFormat::Number(Decimal::Point);
        let plan = |(name, kind): &(&str, ColumnKind)| model.plan(name, *kind, format);
        let mut schema = Schema::of(columns.iter().map(plan).collect());
        schema.images = ImageReadOptions::OfRequest;
        let mut objects = Vec::with_capacity(rows.len());

        for (row, mut given) in rows.into_iter().enumerate() {
            let mut object = Map::new();
            for (name, _) in &columns {
                let value = given.remove(*name).ok_or_else(|| {
                    DataError::value(
                        row as u64,
                        name,
                        "is missing; null stands for an empty cell",
                    )
                })?;
                object.insert((*name).to_owned(), value);
            }
            objects.push(object);
        }

        let chunk = RawChunk {
            file: Path::new("rows").into(),
            rows_before: 0,
            positions: Vec::new(),
            rows: objects.len(),
            content: RawRows::Objects(objects),
        };
        let batch = schema.convert(vec![chunk], None)?;
        let indices: Vec<usize> = (0..columns.len()).collect();
        model.encode_block(&self.encoder, &batch, &indices, 0)
    }

    /// Encodes rows faster, without Arrow tables. `None` if a value is missing, or a category is
    /// unknown.
    pub(super) fn encode_fast(&self, rows: &[Map<String, Value>]) -> Option<Vec<f32>> {
        let pixels = self.model.pixels() as usize;
        let mut all = Vec::with_capacity(rows.len() * self.model.encodings.len());
        for row in rows {
            for (index, encoding) in self.model.encodings.iter().enumerate() {
                let value = row.get(encoding.column())?;
                match (encoding, value) {
                    (_, Value::Number(number)) if encoding.kind() == ColumnKind::Numeric => {
                        let x = Some(number.as_f64()?);
                        encoding
                            .encode_number(x, &mut |input| all.push(input))
                            .ok()?;
                    }
                    (Encoding::Category { .. }, Value::String(text)) => {
                        let Category::Known(category) = self.encoder.category(index, Some(text))
                        else {
                            return None;
                        };
                        all.push(category as f32);
                    }
                    (Encoding::OneHot { values, .. }, Value::String(text)) => {
                        let Category::Known(category) = self.encoder.category(index, Some(text))
                        else {
                            return None;
                        };
                        let start = all.len();
                        all.resize(start + values.len(), 0.0);
                        all[start + category] = 1.0;
                    }
                    (Encoding::Image { scale, .. }, Value::Array(numbers))
                        if numbers.len() == pixels =>
                    {
                        for number in numbers {
                            let pixel = f64::from(number.as_f64()? as f32);
                            all.push((pixel * scale) as f32);
                        }
                    }
                    _ => return None,
                }
            }
        }

        all.iter().all(|value| value.is_finite()).then_some(all)
    }
}
