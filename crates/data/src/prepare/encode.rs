//! Applies encodings: converts the values of a block to the bytes of prepared rows.

use std::collections::HashMap;

use bonfire_spec::dataset::{
    Encoding, InputShape, MISSING_CATEGORY, PAD, UNKNOWN_CATEGORY, standardised,
};
use bonfire_spec::meaning::{Accepted, Categories, Tally, canonical, truth};
use rayon::prelude::*;

use crate::block::Values;
use crate::block_reader::BlobPath;
use crate::error::DataError;
use crate::input_format::ColumnInputs;
use crate::nulls::{Missing, NullValues};
use crate::picture;
use crate::tokenizer::Tokenizer;

/// Writes the features of prepared rows, one column at a time.
pub(super) struct Encoder {
    columns: Vec<ColumnEncoder>,
    /// Pixels of an image, if the model reads one.
    pixels: usize,
    /// Tokens of a text, if the model reads one.
    context: usize,
    /// For the texts of a pretrained model.
    pub tokenizer: Option<Tokenizer>,
    /// Whether texts are prompts that a language model is to continue. A line feed is put before
    /// each, as in training, and only the last `context` bytes are used.
    pub has_prompts: bool,
    /// For new rows: the texts that stand for a missing value, unless they are categories of the
    /// model.
    pub nulls: Option<NullValues>,
    /// For new rows: whether dates may have another unit than in training.
    pub converts_dates: bool,
    /// Bytes of a row without its target.
    pub bytes: usize,
    /// Number of f32 values or tokens in a row.
    pub width: u32,
}

struct ColumnEncoder {
    /// The first byte in a row.
    offset: usize,
    encoding: Encoding,
    /// Whether it writes the index of a category instead of its one-hot inputs.
    is_indexed: bool,
    /// The index of each category. Most values are found here, which is faster than `categories`.
    by_name: HashMap<String, usize>,
    categories: Categories,
    accepted: Accepted,
}

/// What a value of a categorical column means.
pub(super) enum Category {
    /// The index of a category.
    Known(usize),
    Missing,
    Unknown,
}

impl Encoder {
    /// Like [`Encoder::new`], with the tokenizer if one is needed.
    ///
    /// # Errors
    /// The tokenizer cannot be read.
    pub fn open(
        encodings: &[Encoding],
        input: &InputShape,
        blob: BlobPath<'_>,
    ) -> Result<Encoder, DataError> {
        let mut encoder = Encoder::new(encodings, input);
        if let [
            Encoding::Tokens {
                context, tokenizer, ..
            },
        ] = encodings
        {
            let path = blob(tokenizer);
            let json = std::fs::read(&path).map_err(|e| DataError::read(&path, e))?;
            encoder.tokenizer = Some(Tokenizer::new(&json, *context)?);
        }
        Ok(encoder)
    }

    /// Notes about the texts that were cut so far.
    pub fn cut_notes(&self) -> Vec<String> {
        let note = |(tokenizer, column): (&Tokenizer, &ColumnEncoder)| {
            tokenizer.cut_note(column.encoding.column())
        };
        self.tokenizer
            .iter()
            .zip(&self.columns)
            .filter_map(note)
            .collect()
    }

    /// Leaves room for features that were computed in advance, and writes nothing.
    pub fn of_features(width: u32) -> Encoder {
        Encoder {
            bytes: 4 * width as usize,
            width,
            ..Encoder::new(&[], &InputShape::Features(width))
        }
    }

    /// - `input`: only matters for an image or a text.
    pub fn new(encodings: &[Encoding], input: &InputShape) -> Encoder {
        let (pixels, context) = match input {
            InputShape::Features(_) => (0, 0),
            InputShape::Image(sides) => (sides.iter().product::<u32>() as usize, 0),
            InputShape::Bytes { context } => (0, *context as usize),
        };
        let mut bytes = 0;
        let mut width = 0;

        let column = |encoding: &Encoding| {
            let (numbers, size) = match encoding {
                Encoding::Image { .. } => (pixels, 4),
                Encoding::Bytes { .. } => (context, 2),
                Encoding::EncodedImage { .. } => (pixels, 1),
                Encoding::Tokens { .. } => (context, 4),
                _ => (encoding.width().unwrap_or(0), 4),
            };
            let names = encoding.categories();
            let empty = encoding.embedded().map_or(0.0, |embedded| embedded.empty);
            let offset = bytes;
            bytes += numbers * size;
            width += numbers;
            ColumnEncoder {
                offset,
                encoding: encoding.clone(),
                is_indexed: false,
                by_name: names.iter().cloned().zip(0..).collect(),
                categories: Categories::new(names),
                accepted: Accepted::new(encoding.column(), empty, None),
            }
        };

        Encoder {
            columns: encodings.iter().map(column).collect(),
            pixels,
            context,
            tokenizer: None,
            has_prompts: false,
            nulls: None,
            converts_dates: false,
            bytes,
            width: u32::try_from(width).unwrap_or(u32::MAX),
        }
    }

    /// Makes the rows of a table those of [`crate::input_format::InputFormat::Indexed`].
    pub fn index_categories(&mut self) {
        let has_index = |column: &ColumnEncoder| {
            matches!(ColumnInputs::of(&column.encoding), ColumnInputs::OneHot(_))
        };
        if !self.columns.iter().any(has_index) {
            return;
        }
        self.bytes = 0;
        for column in &mut self.columns {
            column.offset = self.bytes;
            column.is_indexed = has_index(column);
            self.bytes += ColumnInputs::of(&column.encoding).bytes();
        }
    }

    /// Sets what is known about the columns from the training data. Other columns are ignored.
    pub fn accept(&mut self, accepted: &[Accepted]) {
        let by_name: HashMap<&str, &Accepted> = accepted
            .iter()
            .map(|one| (one.column.as_str(), one))
            .collect();
        for column in &mut self.columns {
            if let Some(accepted) = by_name.get(column.encoding.column()) {
                column.accepted = (*accepted).clone();
                column.encoding.complete(&mut column.accepted);
            }
        }
    }

    /// - `index`: that of the encoding.
    pub fn accepted(&self, index: usize) -> &Accepted {
        &self.columns[index].accepted
    }

    /// What a value means.
    ///
    /// - `index`: that of the encoding.
    pub fn category(&self, index: usize, text: Option<&str>) -> Category {
        let column = &self.columns[index];
        let Some(text) = text.filter(|text| *text != MISSING_CATEGORY) else {
            return Category::Missing;
        };
        if let Some(category) = column.by_name.get(text) {
            return Category::Known(*category);
        }
        if text.trim().is_empty() {
            return Category::Missing;
        }
        let is_null = |nulls: &NullValues| {
            nulls.classify(text) == Missing::Always || nulls.has_text(canonical(text))
        };
        match column.categories.find(text) {
            Some(category) => Category::Known(category),
            None if self.nulls.as_ref().is_some_and(is_null) => Category::Missing,
            None => Category::Unknown,
        }
    }

    /// Like [`Encoder::category`], and counts the value.
    pub fn count_category(&self, index: usize, text: Option<&str>, tally: &mut Tally) -> Category {
        let category = self.category(index, text);
        match category {
            Category::Missing => tally.add_missing(1),
            Category::Known(_) => tally.add_category("", true, 1),
            Category::Unknown => tally.add_category(text.unwrap_or_default(), false, 1),
        }
        category
    }

    /// Writes a column of the selected rows.
    ///
    /// - `index`: that of the encoding.
    /// - `rows`: the prepared rows, with `row_bytes` zeroed bytes each.
    ///
    /// # Errors
    /// The index of the row in the block, and the problem there.
    pub fn encode(
        &self,
        index: usize,
        values: &Values<'_>,
        is_selected: impl Fn(usize) -> bool + Sync,
        rows: &mut [u8],
        row_bytes: usize,
    ) -> Result<(), (usize, String)> {
        let Some(column) = self.columns.get(index) else {
            return Ok(());
        };
        let write = |(i, row): (usize, &mut [u8])| {
            if is_selected(i) {
                self.write(index, values, i, &mut row[column.offset..])
                    .map_err(|e| (i, e))
            } else {
                Ok(())
            }
        };
        // Only decoding and tokenising are worth other threads.
        if column.encoding.input().is_none() {
            return rows
                .chunks_exact_mut(row_bytes)
                .enumerate()
                .try_for_each(write);
        }
        let results = rows.par_chunks_exact_mut(row_bytes).enumerate().map(write);
        results.find_first(Result::is_err).unwrap_or(Ok(()))
    }

    /// Like [`Encoder::encode`], for several columns with their indices. All cores take tiles of
    /// rows that fit into their caches.
    ///
    /// # Errors
    /// The first bad row, the index of its first bad column, and the problem.
    pub fn encode_all(
        &self,
        columns: &[(usize, &Values<'_>)],
        is_selected: impl Fn(usize) -> bool + Sync,
        rows: &mut [u8],
        row_bytes: usize,
    ) -> Result<(), (usize, usize, String)> {
        const TILE_BYTES: usize = 32 << 10;
        let tile_rows = TILE_BYTES.div_ceil(row_bytes);
        let encode_tile = |(number, tile): (usize, &mut [u8])| {
            let errors = columns.iter().filter_map(|&(index, values)| {
                let column = self.columns.get(index)?;
                let mut cells = (number * tile_rows..)
                    .zip(tile.chunks_exact_mut(row_bytes))
                    .filter(|(i, _)| is_selected(*i))
                    .map(|(i, row)| (i, &mut row[column.offset..]));
                match (&column.encoding, values.full_numbers()) {
                    // Most cells of most tables.
                    (Encoding::Standardise { mean, std, .. }, Some(numbers))
                        if !self.converts_dates =>
                    {
                        cells.find_map(|(i, cell)| {
                            let written = standardised(numbers[i], *mean, *std)
                                .map(|x| cell[..4].copy_from_slice(&x.to_le_bytes()));
                            Some((i, index, written.err()?))
                        })
                    }
                    _ => cells.find_map(|(i, cell)| {
                        Some((i, index, self.write(index, values, i, cell).err()?))
                    }),
                }
            });
            errors.min()
        };

        rows.par_chunks_mut(tile_rows * row_bytes)
            .enumerate()
            .find_map_first(encode_tile)
            .map_or(Ok(()), Err)
    }

    /// Writes the inputs for the features of a text or an image in a table. `None` is an empty
    /// cell.
    ///
    /// - `index`: that of the encoding.
    pub fn write_features(&self, index: usize, features: Option<&[f32]>, row: &mut [u8]) {
        let column = &self.columns[index];
        if let Some(embedded) = column.encoding.embedded() {
            let places = row[column.offset..].as_chunks_mut::<4>().0.iter_mut();
            for (place, input) in places.zip(embedded.inputs(features)) {
                *place = input.to_le_bytes();
            }
        }
    }

    fn write(
        &self,
        index: usize,
        values: &Values<'_>,
        i: usize,
        row: &mut [u8],
    ) -> Result<(), String> {
        let column = &self.columns[index];
        match (&column.encoding, values) {
            (Encoding::Standardise { .. } | Encoding::Number { .. } | Encoding::Date { .. }, _) => {
                let x = match values {
                    _ if values.is_null(i) => None,
                    Values::Numbers(numbers) if self.converts_dates => {
                        let (meant, _) = column.accepted.number(numbers.value(i));
                        Some(meant).filter(|x| !column.accepted.is_non_date(*x))
                    }
                    Values::Numbers(numbers) => Some(numbers.value(i)),
                    // A validation dataset may have truth values for 0 and 1.
                    _ => Some(truth(&values.text(i)).ok_or("is not a number")?.into()),
                };
                let mut at = 0;
                column.encoding.encode_number(x, &mut |input| {
                    row[at..at + 4].copy_from_slice(&input.to_le_bytes());
                    at += 4;
                })?;
            }
            (Encoding::OneHot { .. } | Encoding::Category { .. }, _) => {
                let category = match values {
                    _ if values.is_null(i) => Category::Missing,
                    Values::Texts(texts) => self.category(index, Some(texts.value(i))),
                    _ => self.category(index, Some(&values.text(i))),
                };
                let category = match category {
                    Category::Known(category) => Some(category),
                    Category::Missing => column.by_name.get(MISSING_CATEGORY).copied(),
                    Category::Unknown => None,
                };
                if let Encoding::Category { .. } = column.encoding {
                    let input = category.map_or(UNKNOWN_CATEGORY, |category| category as f32);
                    row[..4].copy_from_slice(&input.to_le_bytes());
                } else if column.is_indexed {
                    let number = category.map_or(0, |category| category as u32 + 1);
                    row[..4].copy_from_slice(&number.to_le_bytes());
                } else if let Some(category) = category {
                    row[4 * category..4 * category + 4].copy_from_slice(&1_f32.to_le_bytes());
                }
            }
            (Encoding::Image { scale, .. }, Values::Pixels(pixels)) => {
                let mut out = row[..4 * self.pixels].as_chunks_mut().0.iter_mut();
                pixels.for_each(i, |p| {
                    if let Some(out) = out.next() {
                        *out = ((f64::from(p) * scale) as f32).to_le_bytes();
                    }
                });
            }
            (Encoding::Bytes { .. }, Values::Texts(texts)) => {
                let text = if values.is_null(i) {
                    ""
                } else {
                    texts.value(i)
                };
                let row = &mut row[..2 * self.context];
                if self.has_prompts {
                    let skipped_bytes = (text.len() + 1).saturating_sub(self.context);
                    let all = std::iter::once(b'\n').chain(text.bytes());
                    write_tokens(all.skip(skipped_bytes), row);
                } else {
                    write_tokens(text.bytes(), row);
                }
            }
            (Encoding::EncodedImage { preprocessing, .. }, Values::Encoded(images))
                if !values.is_null(i) =>
            {
                picture::write_square(images.value(i), preprocessing, &mut row[..self.pixels])?;
            }
            (Encoding::Tokens { .. }, Values::Texts(texts)) => {
                let tokenizer = self
                    .tokenizer
                    .as_ref()
                    .ok_or("the model has no tokenizer")?;
                let text = if values.is_null(i) {
                    ""
                } else {
                    texts.value(i)
                };
                tokenizer.write(text, &mut row[..4 * self.context])?;
            }
            _ => {}
        }

        Ok(())
    }
}

/// Writes the tokens of a text, then padding.
fn write_tokens(text: impl Iterator<Item = u8>, row: &mut [u8]) {
    let tokens = text.map(u16::from).chain(std::iter::repeat(PAD));
    for (out, token) in row.as_chunks_mut().0.iter_mut().zip(tokens) {
        *out = token.to_le_bytes();
    }
}
