//! The features that a pretrained network computes for each row of a dataset version. All splits
//! and labels share them.
//!
//! They take long, so they are stored in pieces. Each piece has a manifest of its own, and that of
//! all rows lists the same files.

#[cfg(test)]
mod tests;

use std::ops::Range;

use bonfire_spec::BatchInput;
use bonfire_spec::dataset::{
    BLOCK_ROWS, DatasetManifest, InputShape, OutputShape, Preparation, PreparedManifest,
    PreparedPart,
};
use bonfire_spec::id::Digest;

use super::columns::column_index;
use super::encode::Encoder;
use super::part::{ChecksumBlobs, PartWriter};
use super::report;
use crate::arrow::array::RecordBatch;
use crate::blob::{Output, OutputDir};
use crate::block::Values;
use crate::block_reader::{BlobPath, BlockReader};
use crate::error::DataError;
use crate::import::Progress;
use crate::input_format::InputFormat;
use crate::prepared::TARGET_BYTES;

/// Maximum number of rows between two reports of progress.
const ROWS_MAX: usize = 256;
/// Coordinators keep the manifest of each piece in memory, so the pieces of a large dataset have
/// several blocks.
const PIECES_MAX: u64 = 256;

/// Which features to compute.
#[derive(Clone, Copy)]
pub struct FeatureJob<'a> {
    pub dataset: &'a DatasetManifest,
    /// From [`Preparation::sources_of_features`].
    pub preparation: &'a Preparation,
    pub blob: BlobPath<'a>,
    /// The first pieces, if an earlier job has computed them.
    pub stored: &'a [PreparedManifest],
}

/// The keys of the pieces of a dataset with that many rows, in their order. The last piece has
/// none, since it completes the whole.
pub fn feature_piece_keys(preparation: &Preparation, rows: u64) -> Vec<Digest> {
    let key = preparation.key().hex();
    let size = piece_rows(rows);
    let ends = (1..rows.div_ceil(size)).map(|pieces| pieces * size);
    ends.map(|end| Digest::of(format!("{key} rows {}..{end}", end - size).as_bytes()))
        .collect()
}

pub(super) fn piece_rows(rows: u64) -> u64 {
    rows.div_ceil(PIECES_MAX * BLOCK_ROWS).max(1) * BLOCK_ROWS
}

/// Writes the features of all rows, in their order, as training rows with the target 0. A missing
/// image has features that mean nothing.
///
/// - `compute`: returns the features for the input of a number of rows. It is called on this
///   thread, while others decode the next rows.
/// - `store`: gets the manifest of each new piece that has a key, once its files are written.
///
/// # Errors
/// See [`super::prepare`]; also those of `compute`.
pub fn prepare_features(
    job: FeatureJob<'_>,
    out: impl Into<Output>,
    compute: &mut dyn FnMut(BatchInput, usize) -> Result<Vec<f32>, DataError>,
    store: &mut dyn FnMut(&PreparedManifest),
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<PreparedManifest, DataError> {
    prepare_pieces(job, None, out.into(), compute, store, progress)
}

/// Like [`prepare_features`], for one piece. Returns a manifest with only its rows.
///
/// # Errors
/// As there.
pub fn prepare_feature_piece(
    job: FeatureJob<'_>,
    piece: usize,
    out: impl Into<Output>,
    compute: &mut dyn FnMut(BatchInput, usize) -> Result<Vec<f32>, DataError>,
    store: &mut dyn FnMut(&PreparedManifest),
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<PreparedManifest, DataError> {
    let job = FeatureJob { stored: &[], ..job };
    prepare_pieces(job, Some(piece), out.into(), compute, store, progress)
}

fn prepare_pieces(
    job: FeatureJob<'_>,
    only: Option<usize>,
    out: Output,
    compute: &mut dyn FnMut(BatchInput, usize) -> Result<Vec<f32>, DataError>,
    store: &mut dyn FnMut(&PreparedManifest),
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<PreparedManifest, DataError> {
    let FeatureJob {
        dataset,
        preparation,
        ..
    } = job;
    let encoding = preparation.fixed_encoding();
    let input = encoding.as_ref().and_then(|encoding| encoding.input());
    let (Some(network), Some(encoding), Some(input)) = (&preparation.network, encoding, input)
    else {
        return Err(DataError::request("the network does not fit the data"));
    };
    let name = encoding.column().to_owned();
    let column = column_index(dataset, &name, "data")?;
    let encodings = vec![encoding];
    let features = network.architecture.features();
    let decoder = Decoder {
        encoder: Encoder::open(&encodings, &input, job.blob)?,
        format: InputFormat::of(&input, &encodings),
        width: dataset.columns[column].width,
        name,
    };
    let empty = PreparedManifest {
        key: preparation.key(),
        version: dataset.version,
        input: InputShape::Features(features),
        output: OutputShape::Value {
            mean: 0.0,
            std: 1.0,
        },
        row_bytes: 4 * features + TARGET_BYTES as u32,
        has_weights: false,
        train: no_rows(),
        valid: no_rows(),
        test: None,
        encodings,
        checksums: ChecksumBlobs::new(),
    };
    let mut whole = empty.clone();
    let mut keys = feature_piece_keys(preparation, dataset.rows)
        .into_iter()
        .skip(only.unwrap_or(0));
    for piece in job.stored {
        if keys.next() != Some(piece.key) {
            return Err(DataError::request("the features belong to other rows"));
        }
        append(&mut whole, piece);
    }

    let size = piece_rows(dataset.rows);
    let skipped = size * only.unwrap_or(0) as u64;
    let last = only.map_or(dataset.rows, |_| dataset.rows.min(skipped + size));
    let mut slices = Slices::new(job, column, skipped + whole.train.rows..last);
    let first = slices.next()?;
    let mut current = first.map(|slice| decoder.decode(&slice)).transpose()?;
    while current.is_some() {
        let mut out = OutputDir::open(out.clone())?;
        let mut writer = PartWriter::new(empty.row_bytes);
        let end = skipped + whole.train.rows + size;
        while let Some(DecodedBatch { first, rows, input }) =
            current.take_if(|next| next.first < end)
        {
            let slice = slices.next()?;
            let mut next = None;
            let computed = rayon::in_place_scope(|scope| {
                scope.spawn(|_| next = slice.map(|slice| decoder.decode(&slice)));
                compute(input, rows)
            });
            for row in computed?.chunks_exact(features as usize) {
                let values = row.iter().chain(&[0.0]);
                let bytes: Vec<u8> = values.flat_map(|x| x.to_le_bytes()).collect();
                writer.write(&mut out, &bytes)?;
            }
            report(progress, first + rows as u64, dataset.rows)?;
            current = next.transpose()?;
        }

        let mut piece = empty.clone();
        piece.train = writer.finish(&mut out, &mut piece.checksums)?;
        out.keep()?;
        append(&mut whole, &piece);
        if let Some(key) = keys.next() {
            store(&PreparedManifest { key, ..piece });
        }
    }
    Ok(whole)
}

fn no_rows() -> PreparedPart {
    PreparedPart {
        rows: 0,
        files: Vec::new(),
    }
}

pub(super) fn append(whole: &mut PreparedManifest, piece: &PreparedManifest) {
    whole.train.rows += piece.train.rows;
    whole.train.files.extend(&piece.train.files);
    whole.checksums.extend(&piece.checksums);
}

/// Consecutive rows of one column, and the number of the first.
type Slice = (u64, RecordBatch);

/// Divides the rows into those that are computed together. This affects the last digits of
/// features, so it does not depend on the piece at which a job begins.
struct Slices<'a> {
    blocks: BlockReader<'a>,
    /// What is left of the current block.
    rest: Option<Slice>,
    /// The rows that are not returned yet.
    wanted: Range<u64>,
    piece_rows: u64,
}

impl<'a> Slices<'a> {
    fn new(job: FeatureJob<'a>, column: usize, wanted: Range<u64>) -> Slices<'a> {
        Slices {
            blocks: BlockReader::new(job.dataset, job.blob, &[column])
                .skip_files_before(wanted.start),
            rest: None,
            wanted,
            piece_rows: piece_rows(job.dataset.rows),
        }
    }

    fn next(&mut self) -> Result<Option<Slice>, DataError> {
        // The next file may not be on this machine.
        while !self.wanted.is_empty() {
            if self.rest.is_none() {
                self.rest = self.blocks.next()?;
            }
            let Some((first, block)) = self.rest.take() else {
                return Ok(None);
            };
            let left_in_piece = (self.piece_rows - first % self.piece_rows) as usize;
            let rows = ROWS_MAX.min(block.num_rows()).min(left_in_piece);
            let others = block.num_rows() - rows;
            self.rest = (others > 0).then(|| (first + rows as u64, block.slice(rows, others)));
            if first >= self.wanted.start {
                self.wanted.start = first + rows as u64;
                return Ok(Some((first, block.slice(0, rows))));
            }
        }
        Ok(None)
    }
}

/// Turns a column into the input of the network.
struct Decoder {
    encoder: Encoder,
    format: InputFormat,
    /// Those of the column.
    name: String,
    width: u32,
}

struct DecodedBatch {
    first: u64,
    rows: usize,
    input: BatchInput,
}

impl Decoder {
    fn decode(&self, (first, block): &Slice) -> Result<DecodedBatch, DataError> {
        let Decoder { encoder, name, .. } = self;
        let values = Values::of(block, 0, self.width).ok_or_else(|| {
            DataError::request(format!("column {name} is stored in the wrong type"))
        })?;
        let mut bytes = vec![0; block.num_rows() * encoder.bytes];
        let encoded = encoder.encode(0, &values, |_| true, &mut bytes, encoder.bytes);
        encoded.map_err(|(row, problem)| DataError::value(first + row as u64, name, problem))?;
        Ok(DecodedBatch {
            first: *first,
            rows: block.num_rows(),
            input: self.format.read(&bytes, encoder.bytes),
        })
    }
}
