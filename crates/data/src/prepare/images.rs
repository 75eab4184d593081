//! The steps in which several machines prepare encoded images.
//!
//! Whether a row is for training depends on the labels of all rows, and a prepared file has images
//! from many files of the dataset. So that each of those is downloaded only once, the images are
//! decoded first, and put in their places later:
//!
//! 1. Decode: a file of the dataset gives the pixels of all its rows, and a small copy of itself
//!    without the images.
//! 2. Split: these copies are prepared as usual, but with the number of its image in each row.
//! 3. Write: a file of prepared rows is a stretch of those rows, with the pixels in place of the
//!    numbers.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bonfire_spec::dataset::{
    BLOCK_ROWS, Column, DatasetFile, DatasetManifest, Encoding, InputShape, Preparation,
    PreparedManifest, PreparedPart,
};
use bonfire_spec::spec::Separate;
use parquet::arrow::ArrowWriter;
use parquet::file::properties::WriterProperties;
use rayon::prelude::*;

use super::division::{files_per_part, invalid};
use super::encode::Encoder;
use super::part::{ChecksumBlobs, PartWriter, rows_per_file};
use super::ranges::StoredRows;
use super::{PrepareRequest, report, rows};
use crate::arrow::array::{Array, AsArray, LargeBinaryArray, RecordBatch};
use crate::blob::OutputDir;
use crate::block::Values;
use crate::block_reader::{BlobPath, BlockReader};
use crate::error::{DataError, io_error};
use crate::import::Progress;
use crate::picture;
use crate::remote::BlobReader;

/// The number of an image is a u64, in the place of this many f32 features.
pub(super) const NUMBER_WIDTH: u32 = 2;
const NUMBER_BYTES: usize = 8;

/// The result of decoding: the pixels, their checksums, and the file without images.
type DecodedImages = (PreparedPart, ChecksumBlobs, DatasetFile);
/// The result of writing: files with the index of their part (train, valid or test), and their
/// checksums.
type Written = (Vec<(usize, DatasetFile)>, ChecksumBlobs);

pub(super) struct ImagePreparation<'a> {
    dataset: &'a DatasetManifest,
    separate: Separate<&'a DatasetManifest>,
    preparation: &'a Preparation,
    encoding: Encoding,
    input: InputShape,
    /// The size of a decoded image.
    image_bytes: usize,
}

/// Consecutive files of a dataset.
pub(super) struct Share<'a> {
    dataset: &'a DatasetManifest,
    pub files: &'a [DatasetFile],
}

/// A prepared file: the index of its part, and its rows there.
pub(super) type Stretch = (usize, Range<u64>);

impl<'a> ImagePreparation<'a> {
    /// `None` if a dataset lacks the images. Preparing it in one go says what is wrong.
    pub fn of(
        dataset: &'a DatasetManifest,
        separate: Separate<&'a DatasetManifest>,
        preparation: &'a Preparation,
    ) -> Option<ImagePreparation<'a>> {
        let encoding = preparation.fixed_encoding()?;
        let input = encoding.input()?;
        let is_image = |c: &Column| c.name == encoding.column() && c.has_encoded_images();
        let mut datasets = separate.each().map(|(_, one)| one).chain([dataset]);
        let has_images = datasets.all(|one| one.columns.iter().any(is_image));
        has_images.then(|| ImagePreparation {
            image_bytes: Encoder::new(std::slice::from_ref(&encoding), &input).bytes,
            dataset,
            separate,
            preparation,
            encoding,
            input,
        })
    }

    /// The parts of decoding, first those of the main dataset.
    pub fn shares(&self) -> Vec<Share<'a>> {
        let separate = self.separate.each().map(|(_, one)| one);
        [self.dataset]
            .into_iter()
            .chain(separate)
            .flat_map(shares_of)
            .collect()
    }

    pub fn share(&self, number: usize) -> Result<Share<'a>, DataError> {
        self.shares().into_iter().nth(number).ok_or_else(invalid)
    }

    pub fn decode(
        &self,
        share: &Share<'_>,
        blob: BlobPath<'_>,
        out: &mut OutputDir,
        progress: &mut dyn FnMut(Progress) -> bool,
    ) -> Result<String, DataError> {
        let dataset = DatasetManifest {
            files: share.files.to_vec(),
            ..share.dataset.clone()
        };
        let rows = share.files.iter().map(|file| file.rows).sum();
        let columns: Vec<_> = (0..dataset.columns.len()).collect();
        let mut blocks = BlockReader::new(&dataset, blob, &columns);
        let mut pixels = PartWriter::new(self.image_bytes as u32);
        let mut copy_blob = out.begin()?;
        let path = copy_blob.path.clone();
        let failed = |error| DataError::write(&path, io_error(error));
        let mut next = blocks.next()?;
        let schema = next.as_ref().ok_or_else(invalid)?.1.schema();

        let properties = WriterProperties::builder();
        let properties = properties.set_max_row_group_row_count(Some(BLOCK_ROWS as usize));
        let mut copy = ArrowWriter::try_new(&mut copy_blob, schema, Some(properties.build()))
            .map_err(failed)?;
        while let Some((first, block)) = next {
            let mut images = vec![0; block.num_rows() * self.image_bytes];
            let rest = self.decode_block(&block, &mut images, &path)?;
            copy.write(&rest).map_err(failed)?;
            for image in images.chunks_exact(self.image_bytes) {
                pixels.write(out, image)?;
            }
            report(progress, first + block.num_rows() as u64, rows)?;
            next = blocks.next()?;
        }

        copy.close().map_err(failed)?;
        let mut checksums = ChecksumBlobs::new();
        let pixels = pixels.finish(out, &mut checksums)?;
        let decoded: DecodedImages = (pixels, checksums, out.finish(copy_blob, rows)?);
        serde_json::to_string(&decoded).map_err(|_| invalid())
    }

    /// Writes the pixels, and returns the block without images. In their place is what is wrong
    /// with them, usually nothing. That only becomes an error if the row is used.
    fn decode_block(
        &self,
        block: &RecordBatch,
        pixels: &mut [u8],
        path: &Path,
    ) -> Result<RecordBatch, DataError> {
        let Encoding::EncodedImage {
            column,
            preprocessing,
        } = &self.encoding
        else {
            return Err(invalid());
        };
        let schema = block.schema();
        let mut columns = block.columns().to_vec();
        for (field, values) in schema.fields().iter().zip(&mut columns) {
            let Some(images) = values.as_binary_opt::<i64>() else {
                continue;
            };
            let decode = |(row, out): (usize, &mut [u8])| {
                let decode = || picture::write_square(images.value(row), preprocessing, out).err();
                let is_input = field.name() == column;
                let problem = || is_input.then(decode).flatten().unwrap_or_default();
                images.is_valid(row).then(problem)
            };
            let rows = pixels.par_chunks_exact_mut(self.image_bytes).enumerate();
            let problems: Vec<Option<String>> = rows.map(decode).collect();
            *values = Arc::new(LargeBinaryArray::from_iter(problems));
        }
        RecordBatch::try_new(schema, columns).map_err(|e| DataError::damaged(path, e))
    }

    /// The files without images.
    pub fn other_columns(decoded: &[String]) -> Result<Vec<DatasetFile>, DataError> {
        let copies = decoded.iter().map(|result| Ok(read_decoded(result)?.2));
        copies.collect()
    }

    /// Returns the manifest of the rows with numbers.
    pub fn split(
        &self,
        decoded: &[String],
        blob: BlobPath<'_>,
        out: &mut OutputDir,
        progress: &mut dyn FnMut(Progress) -> bool,
    ) -> Result<String, DataError> {
        let copies = ImagePreparation::other_columns(decoded)?;
        let mut copies = &copies[..];
        let mut without_images = |dataset: &DatasetManifest| {
            let files = copies
                .split_off(..shares_of(dataset).count())
                .ok_or_else(invalid)?;
            Ok::<_, DataError>(DatasetManifest {
                files: files.to_vec(),
                ..dataset.clone()
            })
        };
        let dataset = without_images(self.dataset)?;
        let separate = self.separate.try_map(without_images)?;
        let job = PrepareRequest {
            dataset: &dataset,
            preparation: self.preparation,
            blob,
            features: &[],
            first_image: Some(0),
        };
        let numbered = rows::prepare(&job, separate.as_ref(), out, progress)?;
        serde_json::to_string(&numbered).map_err(|_| invalid())
    }

    fn row_bytes(&self, numbered: &PreparedManifest) -> u32 {
        numbered.row_bytes.saturating_sub(NUMBER_BYTES as u32) + self.image_bytes as u32
    }

    /// All files of the prepared rows.
    pub fn files(&self, numbered: &PreparedManifest) -> Vec<Stretch> {
        let size = rows_per_file(self.row_bytes(numbered).into());
        let of_part = |(index, part): (usize, &PreparedPart)| {
            let rows = part.rows;
            (0..rows.div_ceil(size))
                .map(move |file| (index, file * size..rows.min((file + 1) * size)))
        };
        parts(numbered).enumerate().flat_map(of_part).collect()
    }

    pub fn write(
        &self,
        decoded: &[String],
        numbered: &PreparedManifest,
        files: &[Stretch],
        blobs: &dyn BlobReader,
        out: &mut OutputDir,
        progress: &mut dyn FnMut(Progress) -> bool,
    ) -> Result<String, DataError> {
        let mut pixel_files = Vec::new();
        let mut checksums = ChecksumBlobs::new();
        for result in decoded {
            let (pixels, of_pixels, _) = read_decoded(result)?;
            pixel_files.extend(pixels.files);
            checksums.extend(of_pixels);
        }

        let images = StoredRows {
            files: &pixel_files,
            checksums: &checksums,
            row_bytes: self.image_bytes as u64,
            blobs,
        };

        let total = files.iter().map(|(_, rows)| rows.end - rows.start).sum();
        let mut written = Written::default();
        let mut done = 0;
        for (index, rows) in files {
            let part = StoredRows {
                files: &parts(numbered).nth(*index).ok_or_else(invalid)?.files,
                checksums: &numbered.checksums,
                row_bytes: numbered.row_bytes.into(),
                blobs,
            };

            // What follows the number in each row: its target, and perhaps its weight.
            let mut numbers = Vec::new();
            let mut ends = Vec::new();
            part.read(&rows.clone().collect::<Vec<_>>(), &mut |row| {
                let (number, end) = row.split_first_chunk().ok_or_else(invalid)?;
                numbers.push(u64::from_le_bytes(*number));
                ends.push(end.to_vec());
                Ok(())
            })?;

            let mut writer = PartWriter::new(self.row_bytes(numbered));
            let mut ends = ends.iter();
            images.read(&numbers, &mut |image| {
                let end = ends.next().ok_or_else(invalid)?;
                writer.write(out, &[image, end.as_slice()].concat())?;
                done += 1;
                report(progress, done, total)
            })?;

            let new = writer.finish(out, &mut written.1)?.files;
            written.0.extend(new.into_iter().map(|file| (*index, file)));
        }

        serde_json::to_string(&written).map_err(|_| invalid())
    }

    pub fn join(
        &self,
        numbered: PreparedManifest,
        written: &[String],
    ) -> Result<PreparedManifest, DataError> {
        let mut files = Vec::new();
        let mut checksums = ChecksumBlobs::new();
        for result in written {
            let one: Written = serde_json::from_str(result).map_err(|_| invalid())?;
            files.extend(one.0);
            checksums.extend(one.1);
        }
        let part = |index: usize, rows: u64| {
            let files: Vec<DatasetFile> = files
                .iter()
                .filter(|(of, _)| *of == index)
                .map(|(_, file)| *file)
                .collect();
            if files.iter().map(|file| file.rows).sum::<u64>() == rows {
                Ok(PreparedPart { rows, files })
            } else {
                Err(invalid())
            }
        };
        let test = numbered.test.as_ref().map(|test| part(2, test.rows));
        Ok(PreparedManifest {
            input: self.input.clone(),
            row_bytes: self.row_bytes(&numbered),
            train: part(0, numbered.train.rows)?,
            valid: part(1, numbered.valid.rows)?,
            test: test.transpose()?,
            checksums,
            ..numbered
        })
    }
}

/// Writes the number of an image into a row.
///
/// - `problems`: the column of the images in a file without them.
///
/// # Errors
/// What is wrong with the image.
pub(super) fn write_number(
    problems: &Values<'_>,
    row: usize,
    number: u64,
    out: &mut [u8],
) -> Result<(), String> {
    if let Values::Encoded(problems) = problems
        && !problems.value(row).is_empty()
    {
        return Err(String::from_utf8_lossy(problems.value(row)).into_owned());
    }
    out[..NUMBER_BYTES].copy_from_slice(&number.to_le_bytes());
    Ok(())
}

fn shares_of(dataset: &DatasetManifest) -> impl Iterator<Item = Share<'_>> {
    let shares = dataset.files.chunks(files_per_part(dataset.files.len()));
    shares.map(move |files| Share { dataset, files })
}

fn parts(manifest: &PreparedManifest) -> impl Iterator<Item = &PreparedPart> {
    [&manifest.train, &manifest.valid]
        .into_iter()
        .chain(&manifest.test)
}

fn read_decoded(result: &str) -> Result<DecodedImages, DataError> {
    serde_json::from_str(result).map_err(|_| invalid())
}
