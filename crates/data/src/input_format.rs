//! How the input of a model is stored in a prepared row.

use bonfire_spec::batch::Input;
use bonfire_spec::dataset::{Encoding, InputShape};

#[derive(Clone, Debug)]
pub(crate) enum InputFormat {
    /// f32 values.
    Floats,
    /// One byte for each value, channel by channel. Has the value of each byte in each channel.
    Pixels(Box<[[f32; 256]; 3]>),
    /// u16 tokens.
    Bytes,
    /// i32 tokens.
    Tokens,
}

impl InputFormat {
    pub fn of(input: &InputShape, encodings: &[Encoding]) -> InputFormat {
        match (input, encodings) {
            (InputShape::Image(_), [Encoding::EncodedImage { preprocessing, .. }]) => {
                let channel = |channel: usize| {
                    let (mean, std) = (preprocessing.mean[channel], preprocessing.std[channel]);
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
            InputFormat::Floats | InputFormat::Tokens => 4,
        }
    }

    /// The input of a batch without rows.
    pub fn empty(&self) -> Input {
        match self {
            InputFormat::Floats | InputFormat::Pixels(_) => Input::Values(Vec::new()),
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

pub(crate) fn floats(bytes: &[u8]) -> impl Iterator<Item = f32> {
    let chunks = bytes.as_chunks().0.iter();
    chunks.map(|bytes| f32::from_le_bytes(*bytes))
}
