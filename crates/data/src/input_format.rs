//! How the input of a model is stored in a prepared row.

use bonfire_spec::batch::Input;
use bonfire_spec::dataset::{Encoding, InputShape};

#[derive(Clone, Debug)]
pub(crate) enum InputFormat {
    /// f32 values.
    Floats,
    /// The same for a table, but each one-hot column of several categories is a u32: its index + 1,
    /// or 0 for none.
    Indexed(Box<[ColumnInputs]>),
    /// One byte for each value, channel by channel. Has the value of each byte in each channel.
    Pixels(Box<[[f32; 256]; 3]>),
    /// u16 tokens.
    Bytes,
    /// i32 tokens.
    Tokens,
}

/// The inputs of a column in [`InputFormat::Indexed`], with their number.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ColumnInputs {
    Floats(usize),
    OneHot(usize),
}

impl ColumnInputs {
    pub fn of(encoding: &Encoding) -> ColumnInputs {
        match encoding {
            Encoding::OneHot { values, .. } if values.len() > 1 => {
                ColumnInputs::OneHot(values.len())
            }
            _ => ColumnInputs::Floats(encoding.width().unwrap_or(0)),
        }
    }

    /// Its stored size.
    pub fn bytes(self) -> usize {
        match self {
            ColumnInputs::Floats(count) => 4 * count,
            ColumnInputs::OneHot(_) => 4,
        }
    }
}

impl InputFormat {
    /// The format of a table whose categories are stored by their index, and the bytes of an input.
    /// `None` if it has no such column, or is no table.
    pub fn indexed(input: &InputShape, encodings: &[Encoding]) -> Option<(InputFormat, u64)> {
        let spans: Box<[ColumnInputs]> = encodings.iter().map(ColumnInputs::of).collect();
        let width: usize = encodings.iter().filter_map(Encoding::width).sum();
        let bytes: usize = spans.iter().map(|span| span.bytes()).sum();
        let is_table = matches!(input, InputShape::Features(count) if *count as usize == width);
        (is_table && bytes < 4 * width).then_some((InputFormat::Indexed(spans), bytes as u64))
    }

    pub fn of(input: &InputShape, encodings: &[Encoding]) -> InputFormat {
        match (input, encodings) {
            (InputShape::Image(_), [Encoding::EncodedImage { preprocessing, .. }]) => {
                let channel = |channel: usize| {
                    let mean = preprocessing.mean[channel];
                    let std = preprocessing.std[channel];
                    std::array::from_fn(|byte| ((byte as f64 / 255.0 - mean) / std) as f32)
                };
                InputFormat::Pixels(Box::new(std::array::from_fn(channel)))
            }
            (InputShape::Features(_) | InputShape::Image(_), _) => InputFormat::Floats,
            (InputShape::Bytes { .. }, [Encoding::Tokens { .. }]) => InputFormat::Tokens,
            (InputShape::Bytes { .. }, _) => InputFormat::Bytes,
        }
    }

    /// Bytes of a stored value or token.
    pub fn value_bytes(&self) -> usize {
        match self {
            InputFormat::Pixels(_) => 1,
            InputFormat::Bytes => 2,
            InputFormat::Floats | InputFormat::Indexed(_) | InputFormat::Tokens => 4,
        }
    }

    /// The input of a batch without rows.
    pub fn empty(&self) -> Input {
        match self {
            InputFormat::Floats | InputFormat::Indexed(_) | InputFormat::Pixels(_) => {
                Input::Values(Vec::new())
            }
            InputFormat::Bytes | InputFormat::Tokens => Input::Tokens(Vec::new()),
        }
    }

    /// Reads rows without targets.
    pub fn read(&self, rows: &[u8], row_bytes: usize) -> Input {
        let mut input = self.empty();
        for row in rows.chunks_exact(row_bytes.max(1)) {
            self.append(&mut input, row);
        }
        input
    }

    /// Appends one row to an input from [`InputFormat::empty`].
    pub fn append(&self, input: &mut Input, bytes: &[u8]) {
        match (self, input) {
            (InputFormat::Pixels(tables), Input::Values(values)) => {
                for (table, channel) in tables.iter().zip(bytes.chunks_exact(bytes.len() / 3)) {
                    values.extend(channel.iter().map(|byte| table[usize::from(*byte)]));
                }
            }
            (InputFormat::Indexed(spans), Input::Values(values)) => {
                append_indexed(spans, bytes, values);
            }
            (_, Input::Values(values)) => values.extend(floats(bytes)),
            (InputFormat::Bytes, Input::Tokens(tokens)) => {
                let words = bytes.as_chunks().0.iter();
                tokens.extend(words.map(|word| i32::from(u16::from_le_bytes(*word))));
            }
            (_, Input::Tokens(tokens)) => {
                let words = bytes.as_chunks().0.iter();
                tokens.extend(words.map(|word| i32::from_le_bytes(*word)));
            }
        }
    }
}

fn append_indexed(spans: &[ColumnInputs], mut bytes: &[u8], values: &mut Vec<f32>) {
    for span in spans {
        let stored;
        (stored, bytes) = bytes.split_at(span.bytes());
        match *span {
            ColumnInputs::Floats(_) => values.extend(floats(stored)),
            ColumnInputs::OneHot(count) => {
                let start = values.len();
                values.resize(start + count, 0.0);
                let number = stored.first_chunk().map_or(0, |b| u32::from_le_bytes(*b));
                if let Some(index) = (number as usize).checked_sub(1).filter(|i| *i < count) {
                    values[start + index] = 1.0;
                }
            }
        }
    }
}

pub(crate) fn floats(bytes: &[u8]) -> impl Iterator<Item = f32> {
    let chunks = bytes.as_chunks().0.iter();
    chunks.map(|bytes| f32::from_le_bytes(*bytes))
}
