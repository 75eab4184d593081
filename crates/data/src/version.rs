//! The digest of a dataset version: computed over names, kinds and rows, so it does not depend on
//! the file format.
//!
//! The encoding is little-endian: a tag; the number of columns; for each column its name (length,
//! bytes), kind (one byte) and width; then for each block of 4,096 rows its columns in order.
//! Numbers are f64 bits (a missing one is the canonical NaN), texts are length and bytes (a missing
//! one has the length 2^64 - 1), and images are one byte (1, or 0 if missing) and f32 bits. The
//! number of rows comes last. Encoded images are like texts, and a dataset that has them has blocks
//! of 32 rows.

use crate::arrow::array::{Array, RecordBatch};
use bonfire_spec::id::Digest;
use bonfire_spec::spec::ColumnKind;

use crate::block::Values;
use crate::convert::ColumnPlan;

const TAG: &[u8] = b"bonfire dataset 1\n";
/// BLAKE3 is faster with long inputs.
const HASHED_BYTES_MIN: usize = 256 << 10;
const CANONICAL_NAN: u64 = 0x7ff8_0000_0000_0000;

pub(crate) struct VersionHasher {
    hasher: blake3::Hasher,
    widths: Vec<u32>,
    buffer: Vec<u8>,
    rows: u64,
}

impl VersionHasher {
    pub fn new(plans: &[ColumnPlan]) -> VersionHasher {
        let mut hasher = blake3::Hasher::new();
        hasher.update(TAG);
        hasher.update(&(plans.len() as u64).to_le_bytes());
        for plan in plans {
            hasher.update(&(plan.name.len() as u64).to_le_bytes());
            hasher.update(plan.name.as_bytes());
            let kind = match plan.kind {
                ColumnKind::Numeric => 0,
                ColumnKind::Categorical => 1,
                ColumnKind::Text => 2,
                ColumnKind::Image => 3,
            };
            hasher.update(&[kind]);
            hasher.update(&plan.width.to_le_bytes());
        }
        let widths = plans.iter().map(|p| p.width).collect();
        VersionHasher {
            hasher,
            widths,
            buffer: Vec::new(),
            rows: 0,
        }
    }

    /// Adds the next block. All blocks except the last are full.
    pub fn add(&mut self, block: &RecordBatch) {
        for (column, width) in self.widths.iter().enumerate() {
            let buffer = &mut self.buffer;
            match Values::of(block, column, *width) {
                Some(Values::Numbers(numbers)) if numbers.null_count() == 0 => {
                    buffer.extend(numbers.values().iter().flat_map(|x| x.to_le_bytes()))
                }
                Some(Values::Numbers(numbers)) => {
                    for x in numbers {
                        buffer.extend_from_slice(
                            &x.map_or(CANONICAL_NAN, f64::to_bits).to_le_bytes(),
                        );
                    }
                }
                Some(Values::Texts(texts)) => {
                    for text in texts {
                        let length = text.map_or(u64::MAX, |t| t.len() as u64);
                        buffer.extend_from_slice(&length.to_le_bytes());
                        buffer.extend_from_slice(text.unwrap_or("").as_bytes());
                    }
                }
                Some(Values::Pixels(pixels)) => {
                    for row in 0..pixels.array.len() {
                        let valid = pixels.array.is_valid(row);
                        buffer.push(u8::from(valid));
                        if valid {
                            pixels.for_each(row, |p| buffer.extend_from_slice(&p.to_le_bytes()));
                        }
                        self.hasher.update(buffer);
                        buffer.clear();
                    }
                }
                Some(Values::Encoded(images)) => {
                    self.hasher.update(&std::mem::take(buffer));
                    for image in images {
                        let length = image.map_or(u64::MAX, |image| image.len() as u64);
                        self.hasher.update(&length.to_le_bytes());
                        self.hasher.update(image.unwrap_or_default());
                    }
                }
                None => {}
            }

            if buffer.len() >= HASHED_BYTES_MIN {
                self.hasher.update(buffer);
                buffer.clear();
            }
        }

        self.rows += block.num_rows() as u64;
    }

    pub fn finish(mut self) -> Digest {
        self.hasher.update(&self.buffer);
        self.hasher.update(&self.rows.to_le_bytes());
        Digest(*self.hasher.finalize().as_bytes())
    }
}
