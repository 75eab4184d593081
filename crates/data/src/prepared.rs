//! Prepared rows, memory-mapped and returned as batches.

use std::fs::File;
use std::ops::Range;

use bonfire_spec::batch::{Batch, Input, Target, mark};
use bonfire_spec::dataset::{
    HAS_TARGET, InputShape, NO_TOKEN, OutputShape, PreparedManifest, PreparedPart,
};
use memmap2::Mmap;

use crate::block_reader::{BlobPath, check_size};
use crate::error::DataError;
use crate::input_format::{InputFormat, floats};
use crate::order::Order;

/// Random access to training, validation and test rows. Processes that open the same files share
/// the memory.
#[derive(Debug)]
pub struct Prepared {
    train: Rows,
    valid: Rows,
    test: Rows,
    layout: RowLayout,
}

/// How the bytes of a row become a part of a batch.
#[derive(Clone, Debug)]
pub(crate) struct RowLayout {
    input: InputFormat,
    /// That of a batch without rows.
    target: Target,
    has_weights: bool,
    pub row_bytes: usize,
    /// The same if categories are not stored by their index.
    expanded_bytes: u64,
}

/// Bytes of a target, unless it is text.
pub(crate) const TARGET_BYTES: usize = 4;
pub(crate) const WEIGHT_BYTES: usize = 4;

#[derive(Debug, Default)]
struct Rows {
    count: u64,
    /// The first row of each file, and its bytes.
    files: Vec<(u64, Mmap)>,
}

impl Prepared {
    /// Maps the files of a manifest into memory without reading them.
    ///
    /// The content of the files is not compared with their digests.
    ///
    /// # Errors
    /// A file is missing or has another length than in the manifest, or the manifest contradicts
    /// itself.
    pub fn open(manifest: &PreparedManifest, blob: BlobPath<'_>) -> Result<Prepared, DataError> {
        let layout = RowLayout::of(manifest)?;
        let bytes = manifest.row_bytes.into();
        let test = manifest.test.as_ref();
        Ok(Prepared {
            train: Rows::open(&manifest.train, bytes, blob)?,
            valid: Rows::open(&manifest.valid, bytes, blob)?,
            test: test.map_or(Ok(Rows::default()), |test| Rows::open(test, bytes, blob))?,
            layout,
        })
    }

    pub fn train_rows(&self) -> u64 {
        self.train.count
    }

    /// See [`RowLayout::batch_row_bytes`].
    pub(crate) fn batch_row_bytes(&self) -> u64 {
        self.layout.batch_row_bytes()
    }

    pub fn valid_rows(&self) -> u64 {
        self.valid.count
    }

    /// The training rows at some positions of an epoch's order. Positions past the last row are
    /// left out, so the last batch may be smaller.
    pub fn train_batch(&self, order: &Order, epoch: u32, positions: Range<u64>) -> Batch {
        let order = order.epoch(epoch);
        let positions = positions.start..positions.end.min(self.train.count);
        self.batch(&self.train, positions.map(|p| order.row(p)))
    }

    /// Validation rows in stored order. Rows past the last are left out.
    pub fn valid_batch(&self, rows: Range<u64>) -> Batch {
        self.batch(&self.valid, rows)
    }

    /// Test rows in stored order. Rows past the last are left out.
    pub fn test_batch(&self, rows: Range<u64>) -> Batch {
        self.batch(&self.test, rows)
    }

    /// Training rows in stored order. Rows past the last are left out.
    pub fn train_rows_batch(&self, rows: Range<u64>) -> Batch {
        self.batch(&self.train, rows)
    }

    /// The stored bytes of a training row, without its target.
    pub(crate) fn train_input(&self, row: u64) -> Option<&[u8]> {
        let bytes = self.train.row(row, self.layout.row_bytes)?;
        Some(&bytes[..bytes.len() - TARGET_BYTES])
    }

    fn batch(&self, part: &Rows, rows: impl Iterator<Item = u64>) -> Batch {
        let mut batch = self.layout.empty_batch();
        for row in rows {
            let Some(bytes) = part.row(row, self.layout.row_bytes) else {
                break;
            };
            self.layout.add_row(&mut batch, row, bytes);
        }
        batch
    }
}

impl RowLayout {
    /// # Errors
    /// The manifest contradicts itself.
    pub fn of(manifest: &PreparedManifest) -> Result<RowLayout, DataError> {
        let mut input = InputFormat::of(&manifest.input, &manifest.encodings);
        let (target, bytes) =
            layout(&manifest.input, &input, &manifest.output).ok_or_else(|| {
                DataError::request(
                    "the input and the output of the prepared data do not fit together",
                )
            })?;

        let weight_bytes = u64::from(manifest.has_weights) * WEIGHT_BYTES as u64;
        let expanded_bytes = bytes.saturating_add(weight_bytes);
        let mut bytes = expanded_bytes;
        if expanded_bytes > u64::from(manifest.row_bytes)
            && let Some(indexed) = InputFormat::indexed(&manifest.input, &manifest.encodings)
        {
            input = indexed.0;
            bytes = indexed.1 + TARGET_BYTES as u64 + weight_bytes;
        }

        if bytes != u64::from(manifest.row_bytes) {
            return Err(DataError::request(format!(
                "prepared rows have {} bytes, but their shape needs {bytes}",
                manifest.row_bytes
            )));
        }

        let row_bytes = manifest.row_bytes as usize;
        Ok(RowLayout {
            input,
            target,
            has_weights: manifest.has_weights,
            row_bytes,
            expanded_bytes,
        })
    }

    /// About how many bytes a row takes in a batch.
    pub fn batch_row_bytes(&self) -> u64 {
        self.expanded_bytes * (size_of::<f32>() / self.input.value_bytes()) as u64
    }

    pub fn empty_batch(&self) -> Batch {
        Batch {
            input: self.input.empty(),
            target: self.target.clone(),
            ..Batch::default()
        }
    }

    /// Appends the row with this number to a batch from [`RowLayout::empty_batch`].
    pub fn add_row(&self, batch: &mut Batch, row: u64, bytes: &[u8]) {
        batch.rows += 1;
        batch.marks += mark(row);
        let (bytes, weight) =
            bytes.split_at(bytes.len() - usize::from(self.has_weights) * WEIGHT_BYTES);
        batch.weights.extend(floats(weight));
        match (&mut batch.input, &mut batch.target) {
            (Input::Tokens(tokens), Target::Tokens(next))
                if matches!(self.input, InputFormat::Tokens) =>
            {
                let example: Vec<i32> = bytes
                    .as_chunks()
                    .0
                    .iter()
                    .copied()
                    .map(i32::from_le_bytes)
                    .collect();
                tokens.extend(&example[..example.len() - 1]);
                let target = |[token, next]: &[i32; 2]| {
                    if *token >= HAS_TARGET {
                        next & !HAS_TARGET
                    } else {
                        NO_TOKEN
                    }
                };
                next.extend(example.array_windows().map(target));
            }
            (Input::Tokens(tokens), Target::Tokens(next)) => {
                tokens.extend(bytes[..bytes.len() - 1].iter().map(|b| i32::from(*b)));
                next.extend(bytes[1..].iter().map(|b| i32::from(*b)));
            }
            (input, target) => {
                let (input_bytes, target_bytes) = bytes.split_at(bytes.len() - TARGET_BYTES);
                self.input.append(input, input_bytes);
                match target {
                    Target::Values(values) => values.extend(floats(target_bytes)),
                    Target::Classes(ids) | Target::Tokens(ids) => {
                        ids.extend(target_bytes.first_chunk().map(|b| i32::from_le_bytes(*b)));
                    }
                }
            }
        }
    }
}

/// Maps a blob into memory, which all processes that read it then share.
///
/// # Errors
/// The system refuses.
#[allow(unsafe_code)]
pub fn map_blob(file: &File) -> std::io::Result<Mmap> {
    // SAFETY: a blob never changes once it is named by its digest, so nobody writes or truncates
    // it.
    unsafe { Mmap::map(file) }
}

impl Rows {
    fn open(part: &PreparedPart, row_bytes: u64, blob: BlobPath<'_>) -> Result<Rows, DataError> {
        let mut files = Vec::with_capacity(part.files.len());
        let mut count = 0;
        for file in part.files.iter().filter(|f| f.rows > 0) {
            let path = blob(&file.blob.digest);
            if file.rows.checked_mul(row_bytes) != Some(file.blob.bytes) {
                return Err(DataError::damaged(
                    &path,
                    format!(
                        "{} rows of {row_bytes} bytes cannot have {} bytes",
                        file.rows, file.blob.bytes
                    ),
                ));
            }
            let open = File::open(&path).map_err(|e| DataError::read(&path, e))?;
            check_size(&path, &open, file.blob.bytes)?;
            let map = map_blob(&open).map_err(|e| DataError::read(&path, e))?;
            files.push((count, map));
            count += file.rows;
        }
        if count != part.rows {
            return Err(DataError::request(format!(
                "prepared data should have {} rows, but its files have {count}",
                part.rows
            )));
        }
        Ok(Rows { count, files })
    }

    fn row(&self, row: u64, row_bytes: usize) -> Option<&[u8]> {
        let file = self
            .files
            .partition_point(|(first, _)| *first <= row)
            .checked_sub(1)?;
        let (first, map) = &self.files[file];
        let start = usize::try_from(row - first).ok()?.checked_mul(row_bytes)?;
        map.get(start..start.checked_add(row_bytes)?)
    }
}

/// The target of a batch without rows, and the size of a row in bytes. `None` if input and output
/// do not fit together.
///
/// A row has the model's input, then its target (a u32 class or an f32). For a language model it is
/// context + 1 bytes or tokens. See also [`PreparedManifest`].
fn layout(input: &InputShape, format: &InputFormat, output: &OutputShape) -> Option<(Target, u64)> {
    let target = match (output, input) {
        (OutputShape::Classes { .. }, _) => Target::Classes(Vec::new()),
        (OutputShape::Value { .. }, _) => Target::Values(Vec::new()),
        (OutputShape::NextByte, InputShape::Bytes { context }) => {
            return Some((Target::Tokens(Vec::new()), u64::from(*context) + 1));
        }
        (OutputShape::NextToken { .. }, InputShape::Bytes { context }) => {
            let bytes = (u64::from(*context) + 1) * format.value_bytes() as u64;
            return Some((Target::Tokens(Vec::new()), bytes));
        }
        (OutputShape::NextByte | OutputShape::NextToken { .. }, _) => return None,
    };
    let mut sides = match input {
        InputShape::Features(count) | InputShape::Bytes { context: count } => {
            std::slice::from_ref(count).iter()
        }
        InputShape::Image(shape) => shape.iter(),
    };
    let bytes = sides.try_fold(format.value_bytes() as u64, |n, d| {
        n.checked_mul((*d).into())
    })?;
    Some((target, bytes.checked_add(TARGET_BYTES as u64)?))
}
