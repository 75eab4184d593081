//! Divides a preparation into steps with parts, so that several machines can do it together. The
//! result is that of one machine.
//!
//! A part needs the results of all earlier steps. They are JSON, and name the blobs that the part
//! has written.

#[cfg(test)]
mod tests;

use std::ops::Range;

use bonfire_spec::dataset::{
    DatasetFile, DatasetManifest, Encoding, Preparation, PreparedManifest,
};
use bonfire_spec::id::Digest;
use bonfire_spec::spec::Separate;

use super::features::{append, feature_piece_keys, piece_rows};
use super::images::ImagePreparation;
use crate::blob::{Output, OutputDir};
use crate::block_reader::BlobPath;
use crate::error::DataError;
use crate::import::Progress;
use crate::remote::BlobReader;

/// A step has at most this many parts. Those of a larger dataset have several files.
const PARTS_MAX: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrepareStep {
    /// Decodes the images in a file of the dataset.
    Decode,
    /// Decides which rows are for training, validation and test. It has one part, which reads no
    /// images.
    Split,
    /// Writes a file of prepared rows.
    Write,
    /// Computes a piece of features: see [`super::prepare_feature_piece`].
    Features,
}

/// A part of the first step that has no results yet.
#[derive(Clone, Copy)]
pub struct PendingPart<'a> {
    /// For each earlier step, those of all its parts.
    pub results: &'a [Vec<String>],
    pub number: usize,
}

/// A preparation that can be divided.
pub struct Division<'a> {
    dataset: &'a DatasetManifest,
    preparation: &'a Preparation,
    /// `None` if features are computed.
    images: Option<ImagePreparation<'a>>,
}

impl<'a> Division<'a> {
    /// `None` if the encoding depends on statistics of all rows, or if there is too little to
    /// divide.
    pub fn of(
        dataset: &'a DatasetManifest,
        separate: Separate<&'a DatasetManifest>,
        preparation: &'a Preparation,
    ) -> Option<Division<'a>> {
        let images = match preparation.fixed_encoding()? {
            _ if preparation.computes_features() => None,
            Encoding::EncodedImage { .. } if preparation.sources_of_features().is_empty() => {
                Some(ImagePreparation::of(dataset, separate, preparation)?)
            }
            _ => return None,
        };
        let division = Division {
            dataset,
            preparation,
            images,
        };
        (division.parts(&[]).ok()? > 1).then_some(division)
    }

    pub fn steps(&self) -> &'static [PrepareStep] {
        match self.images {
            Some(_) => &[PrepareStep::Decode, PrepareStep::Split, PrepareStep::Write],
            None => &[PrepareStep::Features],
        }
    }

    /// The number of parts of the step after those with these results.
    ///
    /// # Errors
    /// A result is invalid.
    pub fn parts(&self, results: &[Vec<String>]) -> Result<usize, DataError> {
        Ok(match (&self.images, results) {
            (None, _) => self.dataset.rows.div_ceil(piece_rows(self.dataset.rows)) as usize,
            (Some(images), []) => images.shares().len(),
            (Some(_), [_]) => 1,
            (Some(images), [_, split, ..]) => {
                let files = images.files(&manifest(split)?);
                files.chunks(files_per_part(files.len())).len()
            }
        })
    }

    /// The files that a part opens by their paths.
    ///
    /// # Errors
    /// A result is invalid.
    pub fn inputs(&self, part: PendingPart<'_>) -> Result<Vec<DatasetFile>, DataError> {
        Ok(match (&self.images, part.results) {
            (None, _) => {
                let size = piece_rows(self.dataset.rows);
                let first = size * part.number as u64;
                files_with(self.dataset, first..first + size)
            }
            (Some(images), []) => images.share(part.number)?.files.to_vec(),
            (Some(_), [decoded]) => ImagePreparation::other_columns(decoded)?,
            (Some(_), _) => Vec::new(),
        })
    }

    /// The key under which the fleet may have the result of a part from an earlier preparation.
    pub fn stored_key(&self, number: usize) -> Option<Digest> {
        let keys = feature_piece_keys(self.preparation, self.dataset.rows);
        keys.get(number).copied().filter(|_| self.images.is_none())
    }

    /// Does a part of another step than [`PrepareStep::Features`], and returns its result.
    ///
    /// - `blob`: finds its [`Division::inputs`].
    /// - `blobs`: reads what earlier steps have written.
    ///
    /// # Errors
    /// Those of [`super::prepare`].
    pub fn run(
        &self,
        part: PendingPart<'_>,
        blob: BlobPath<'_>,
        blobs: &dyn BlobReader,
        out: impl Into<Output>,
        progress: &mut dyn FnMut(Progress) -> bool,
    ) -> Result<String, DataError> {
        let images = self.images.as_ref().ok_or_else(invalid)?;
        let mut out = OutputDir::open(out.into())?;
        let result = match part.results {
            [] => images.decode(&images.share(part.number)?, blob, &mut out, progress)?,
            [decoded] => images.split(decoded, blob, &mut out, progress)?,
            [decoded, split, ..] => {
                let split = manifest(split)?;
                let files = images.files(&split);
                let mut parts = files.chunks(files_per_part(files.len()));
                let files = parts.nth(part.number).ok_or_else(invalid)?;
                images.write(decoded, &split, files, blobs, &mut out, progress)?
            }
        };
        out.keep()?;
        Ok(result)
    }

    /// The manifest, from the results of all steps.
    ///
    /// # Errors
    /// A result is invalid.
    pub fn join(&self, results: &[Vec<String>]) -> Result<PreparedManifest, DataError> {
        match (&self.images, results) {
            (Some(images), [_, split, written]) => images.join(manifest(split)?, written),
            (None, [pieces]) => {
                let mut whole = manifest(pieces)?;
                for piece in pieces.chunks(1).skip(1) {
                    append(&mut whole, &manifest(piece)?);
                }
                whole.key = self.preparation.key();
                Ok(whole)
            }
            _ => Err(invalid()),
        }
    }
}

pub(super) fn files_per_part(files: usize) -> usize {
    files.div_ceil(PARTS_MAX).max(1)
}

pub(super) fn invalid() -> DataError {
    DataError::request("the parts of the prepared data do not fit together")
}

/// The manifest that is the first of these results.
fn manifest(results: &[String]) -> Result<PreparedManifest, DataError> {
    let first = results.first().ok_or_else(invalid)?;
    serde_json::from_str(first).map_err(|_| invalid())
}

fn files_with(dataset: &DatasetManifest, rows: Range<u64>) -> Vec<DatasetFile> {
    let mut end = 0;
    let has_some = |file: &DatasetFile| {
        end += file.rows;
        end > rows.start && end - file.rows < rows.end
    };
    dataset.files.iter().copied().filter(has_some).collect()
}
