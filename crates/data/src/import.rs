//! Turns a source into an immutable dataset version: Parquet files with row groups of 4,096 rows,
//! named by content, and their manifest.

pub(crate) mod pipeline;
mod survey;
#[cfg(test)]
mod tests;
mod writer;

use std::path::{Path, PathBuf};

use bonfire_spec::dataset::{BLOCK_ROWS, Column, DatasetManifest};

use self::pipeline::Pipeline;
pub use self::survey::survey;
use crate::blob::{Output, OutputDir};
use crate::convert::{ImageReadOptions, Schema, SchemaInference};
use crate::error::{DataError, SkippedRow};
use crate::notice::Notice;
use crate::options::ImportOptions;
use crate::sample::RowSample;
use crate::source::{Format, RawChunk, SourceReader, find_files, report_files};
use crate::stats::DatasetStatistics;

/// Progress of a job. The callback that receives it returns false to cancel the job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Bytes of the source.
    Bytes { done: u64, total: Option<u64> },
    /// Rows read. A job that reads the rows several times counts them each time. An import counts
    /// files instead: without a total while it lists them, and with one while it checks them.
    Rows { done: u64, total: Option<u64> },
}

impl Progress {
    /// Passes this to the caller's function, which cancels the work by returning false.
    pub(crate) fn report(
        self,
        progress: &mut dyn FnMut(Progress) -> bool,
    ) -> Result<(), DataError> {
        progress(self).ok_or(DataError::Cancelled)
    }
}

/// Reads a source as a stream and writes it as a dataset version. Also returns its assumptions and
/// the rows that it skipped.
///
/// - `source`: a file (CSV, Parquet, JSON, a workbook, text or an image), or a folder or pattern of
///   files in one format, read in path order.
///
/// Column kinds are inferred from the first 4,096 rows. If one of the columns is missing or empty
/// there, or a later row does not fit, they are inferred from all rows, and the import starts
/// again. Memory does not grow with the number of rows. Rows whose encoded image cannot be read are
/// always skipped.
///
/// # Errors
/// The first file, row and column that cannot be read or whose kind is unclear, an empty source, an
/// unwritable `out`, or [`DataError::Cancelled`].
pub fn import(
    source: &Path,
    options: &ImportOptions,
    out: impl Into<Output>,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<ImportedTable, DataError> {
    let out = out.into();
    import_into(source, options, &|| OutputDir::open(out.clone()), progress)
}

/// The size of the files of a source; 0 if there are none, or if `progress` cancels.
pub fn source_bytes(source: &Path, progress: &mut dyn FnMut(Progress) -> bool) -> u64 {
    let found = find_files(source, false, progress);
    let files = found.map(|files| files.paths).unwrap_or_default();
    let size = |(done, file): (usize, &PathBuf)| {
        report_files(done, Some(files.len()), progress).ok()?;
        Some(file.metadata().map_or(0, |metadata| metadata.len()))
    };
    let sum: Option<u64> = files.iter().enumerate().map(size).sum();
    sum.unwrap_or_default()
}

type ImportedTable = (DatasetManifest, Vec<Notice>, Vec<SkippedRow>);

fn import_into(
    source: &Path,
    options: &ImportOptions,
    out: &dyn Fn() -> Result<OutputDir, DataError>,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<ImportedTable, DataError> {
    drop(out()?); // reports an unwritable folder before anything is read
    if let Some(imported) = import_at_once(source, options, out, progress)? {
        return Ok(imported);
    }
    let mut rows = SourceReader::open(source, options, progress)?;
    let schema = infer_from_all(&mut rows, progress)?.finish(&rows, options)?;
    let notices = rows.log().notices();
    drop(rows); // it may have the names of millions of files
    let mut rows = SourceReader::open(source, options, progress)?;
    let block = rows.read_block(schema.block_rows())?;
    let (manifest, later, skipped) = write(rows, &schema, block, true, options, out()?, progress)?;
    // Only the statistics have found these.
    let of_columns: Vec<_> = later
        .into_iter()
        .filter(|one| one.column.is_some() && !notices.contains(one))
        .collect();
    Ok((manifest, [notices, of_columns].concat(), skipped))
}

/// Imports with the column kinds of the first block. `None` if these must be inferred from all
/// rows.
fn import_at_once(
    source: &Path,
    options: &ImportOptions,
    out: &dyn Fn() -> Result<OutputDir, DataError>,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<Option<ImportedTable>, DataError> {
    let mut rows = SourceReader::open(source, options, progress)?;
    let mut block = rows.read_block(BLOCK_ROWS as usize)?;
    let inference = infer_from_block(&rows, &mut block)?;
    let is_all = rows.has_ended();
    let mut typed = options.types.keys();
    let has_all_columns =
        !rows.may_have_more_columns() || typed.all(|name| inference.has_column(name));
    if is_all || (has_all_columns && inference.all_columns_have_values()) {
        let schema = inference.finish(&rows, options)?;
        // Encoded images need smaller blocks, and take so long that they should be read only once.
        if !schema.has_encoded_images() {
            // Unless all rows have been seen, a value that does not fit may mean that the column
            // has another kind.
            match write(rows, &schema, block, is_all, options, out()?, progress) {
                Err(DataError::Cell(_)) if !is_all => {}
                result => return result.map(Some),
            }
        }
    }
    Ok(None)
}

/// Returns an error if more rows were skipped than allowed.
fn check_skipped(
    source: &Path,
    options: &ImportOptions,
    rows: u64,
    skipped: &[SkippedRow],
) -> Result<(), DataError> {
    let all = rows + skipped.len() as u64;
    let share = skipped.len() as f64 / all as f64;
    match skipped.first() {
        Some(first) if share > options.unreadable_max.unwrap_or_default() => {
            let count = skipped.len();
            let error = &first.error;
            let problem = format!(
                "{count} of {all} rows cannot be read, more than allowed; the first error: {error}"
            );
            Err(DataError::source(source, problem))
        }
        _ => Ok(()),
    }
}

/// Writes all rows, beginning with those of `block`.
///
/// - `is_final`: whether the column kinds were inferred from all rows. Then a value that does not
///   fit is an error, or its row is skipped.
fn write(
    mut rows: SourceReader,
    schema: &Schema,
    mut block: Vec<RawChunk>,
    is_final: bool,
    options: &ImportOptions,
    out: OutputDir,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<ImportedTable, DataError> {
    let log = rows.log().clone();
    let log = is_final.then_some(&log);
    let mut pipeline = Pipeline::new(schema, out)?;
    while !block.is_empty() {
        pipeline.add(schema.convert(block, log)?)?;
        report(&rows, progress)?;
        block = rows.read_block(schema.block_rows())?;
    }

    let written = pipeline.finish()?;
    let manifest = DatasetManifest {
        version: written.version,
        rows: written.files.iter().map(|f| f.rows).sum(),
        files: written.files,
        columns: written.columns,
        source: rows.path().display().to_string(),
        source_digest: rows.digest(progress)?,
        day_first: schema.is_day_first(),
        decimal: schema.decimal.map(|decimal| decimal.setting().to_owned()),
        tree: None,
    };

    let log = rows.log();
    let mut skipped = log.take_skipped();
    if manifest.rows > 0 {
        check_skipped(rows.path(), options, manifest.rows, &skipped)?;
    }

    skipped.extend(log.take_skipped_images());
    if manifest.rows == 0 && !skipped.is_empty() {
        return Err(unreadable(&rows, skipped));
    }

    written.out.keep()?;
    Ok((manifest, [log.notices(), written.notices].concat(), skipped))
}

fn unreadable(source: &SourceReader, rows: Vec<SkippedRow>) -> DataError {
    let path = source.first_file().to_owned();
    DataError::Unreadable { path, rows }
}

fn report(
    rows: &SourceReader,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<(), DataError> {
    let done = rows.log().bytes();
    let total = Some(rows.bytes_total);
    Progress::Bytes { done, total }.report(progress)
}

fn infer_from_block(
    rows: &SourceReader,
    block: &mut [RawChunk],
) -> Result<SchemaInference, DataError> {
    if block.is_empty() {
        let skipped = rows.log().take_skipped();
        if !skipped.is_empty() {
            return Err(unreadable(rows, skipped));
        }
        let problem = match rows.format() {
            Format::Csv | Format::Workbook => "empty: there are no rows below the header",
            _ => "empty: there are no rows",
        };
        return Err(DataError::source(rows.first_file(), problem));
    }
    let mut inference = SchemaInference::new(rows);
    inference.add(rows, block)?;
    Ok(inference)
}

/// Reads all rows of a source to infer its columns.
pub(crate) fn infer_from_all(
    rows: &mut SourceReader,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<SchemaInference, DataError> {
    let mut inference = SchemaInference::new(rows);
    loop {
        let mut block = rows.read_block(BLOCK_ROWS as usize)?;
        if block.is_empty() {
            return Ok(inference);
        }
        inference.add(rows, &mut block)?;
        report(rows, progress)?;
    }
}

/// What the header and the first 4,096 rows contain, or the rows of a [`survey`].
#[derive(Clone, Debug, PartialEq)]
pub struct Peek {
    /// The columns, with statistics over these rows.
    pub columns: Vec<Column>,
    /// Number of rows read.
    pub rows: u64,
    /// Whether the source has no more rows.
    pub is_all: bool,
    /// Rows of the whole source, estimated from its bytes if it has more.
    pub rows_expected: u64,
    /// Bytes of the whole source.
    pub bytes: u64,
    /// Assumptions about the source.
    pub notices: Vec<Notice>,
    /// The rows themselves.
    pub sample: RowSample,
    /// `day_first` and `offsets`, as far as a model needs them in its spec.
    pub date_settings: bonfire_spec::spec::Reading,
}

/// Reads the beginning of a source. Encoded images are not checked.
///
/// # Errors
/// See [`import`], for the rows read.
pub fn peek(source: &Path, options: &ImportOptions) -> Result<Peek, DataError> {
    peek_with_progress(source, options, &mut |_| true)
}

/// Like [`peek`], and reports the search for the files.
///
/// # Errors
/// As [`peek`], or [`DataError::Cancelled`].
pub fn peek_with_progress(
    source: &Path,
    options: &ImportOptions,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<Peek, DataError> {
    let mut rows = SourceReader::open(source, options, progress)?;
    let mut block = rows.read_block(BLOCK_ROWS as usize)?;
    let mut schema = infer_from_block(&rows, &mut block)?.finish(&rows, options)?;
    schema.images = ImageReadOptions::Unread;
    let batch = schema.convert(block, Some(rows.log()))?;
    let mut statistics = DatasetStatistics::new(&schema.plans);
    statistics.add(&batch);
    let seen = batch.num_rows() as u64;
    let bytes = rows.bytes_total;
    // Text files are read further than the rows returned, so the estimate uses the lines in the
    // bytes read.
    let rows_read = match rows.log().lines() {
        0 => seen,
        lines => lines,
    };

    let estimate =
        u128::from(bytes) * u128::from(rows_read) / u128::from(rows.log().bytes().max(1));
    let is_all = rows.read_block(1)?.is_empty();
    let expected = if is_all {
        seen
    } else {
        u64::try_from(estimate).unwrap_or(u64::MAX).max(seen)
    };

    Ok(Peek {
        columns: statistics.finish(),
        rows: seen,
        is_all,
        rows_expected: expected,
        bytes,
        notices: rows.log().notices(),
        sample: RowSample(batch),
        date_settings: schema.date_settings.clone(),
    })
}
