//! Parquet: columns in their own types, read a few thousand rows at a time.

mod types;

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use bonfire_spec::dataset::BLOCK_ROWS;
use parquet::errors::ParquetError;
use parquet::file::metadata::ParquetMetaData;

use self::types::ColumnTypes;
use super::import_log::ImportLog;
use super::{Heading, RawChunk, RawColumn, RawRows, RowReader, check_names};
use crate::arrow::array::RecordBatch;
use crate::column_readers::ColumnReaders;
use crate::error::DataError;
use crate::notice::Notice;
use crate::options::Reading;

/// Approximate maximum size of the rows that are decoded at a time.
const BATCH_BYTES: i64 = 128 << 20;

pub(super) struct ParquetRows {
    path: Arc<Path>,
    reader: ColumnReaders,
    headings: Vec<Heading>,
    types: ColumnTypes,
    /// Decoded rows that have not been returned yet.
    rest: Option<RecordBatch>,
    rows_read: u64,
    rows: u64,
    bytes: u64,
    /// Bytes already added to the log.
    bytes_logged: u64,
    log: ImportLog,
}

impl ParquetRows {
    /// # Errors
    /// The file is not Parquet, or it has no columns.
    pub fn open(path: &Path, log: ImportLog, reading: &Reading) -> Result<ParquetRows, DataError> {
        let file = File::open(path).map_err(|e| DataError::read(path, e))?;
        let bytes = file.metadata().map_err(|e| DataError::read(path, e))?.len();
        let opened = run_decoder(path, || {
            let (metadata, types) = ColumnTypes::load(&file)?;
            let index = types.index.iter().filter(|name| !reading.is_named(name));
            let excluded: Vec<String> = index.cloned().collect();
            let rows = metadata.metadata().file_metadata().num_rows();
            let fields = metadata.schema().fields().iter().enumerate();
            let kept: Vec<usize> = fields
                .filter(|(_, field)| !excluded.contains(field.name()))
                .map(|(i, _)| i)
                .collect();
            let batch_rows = batch_rows(metadata.metadata());
            let thinned = log
                .thinning()
                .map(|thinning| thinning.rows(metadata.metadata()));
            let reader = ColumnReaders::open(path, &file, &metadata, &kept, |builder| {
                let builder = builder.with_batch_size(batch_rows);
                match thinned.clone() {
                    Some((groups, selection)) => builder
                        .with_row_groups(groups)
                        .with_row_selection(selection),
                    None => builder,
                }
            });
            Ok((rows, reader?, types, excluded))
        });
        let (rows, reader, types, excluded) = opened?;

        if !excluded.is_empty() {
            let names = excluded.join(", ");
            log.note(Notice::source(format!(
                "the row index of a pandas table ({names}) is left out"
            )));
        }

        let fields = reader.schema.fields().iter();
        let headings: Vec<Heading> = fields
            .map(|field| Heading::new(field.name().as_str(), types.kind(field)))
            .collect();
        if headings.is_empty() && rows > 0 {
            return Err(DataError::source(path, "empty: there are no columns"));
        }

        check_names(path, &headings)?;
        Ok(ParquetRows {
            path: path.into(),
            reader,
            headings,
            types,
            rest: None,
            rows_read: 0,
            rows: u64::try_from(rows).unwrap_or(0),
            bytes,
            bytes_logged: 0,
            log,
        })
    }
}

impl RowReader for ParquetRows {
    fn headings(&self) -> Option<&[Heading]> {
        Some(&self.headings)
    }

    fn is_empty(&self) -> bool {
        self.rows == 0
    }

    fn read(&mut self, rows: usize) -> Result<Option<RawChunk>, DataError> {
        let batch = match self.rest.take() {
            Some(batch) => batch,
            None => match run_decoder(&self.path, || self.reader.next())? {
                Some(batch) => batch,
                None => return Ok(None),
            },
        };
        let count = rows.min(batch.num_rows());
        if count < batch.num_rows() {
            self.rest = Some(batch.slice(count, batch.num_rows() - count));
        }

        let batch = batch.slice(0, count);
        let rows_before = self.rows_read;
        self.rows_read += count as u64;
        let bytes_read = u128::from(self.bytes) * u128::from(self.rows_read)
            / u128::from(self.rows.max(self.rows_read).max(1));
        let bytes_read = u64::try_from(bytes_read).unwrap_or(self.bytes);
        self.log
            .add_bytes(bytes_read.saturating_sub(self.bytes_logged));
        self.bytes_logged = bytes_read;
        let columns = self.headings.iter().zip(batch.columns());
        let content =
            columns.map(
                |(heading, array)| match self.types.integers_as_text(heading, array) {
                    Some(cells) => RawColumn::Cells(cells),
                    None => RawColumn::Array(self.types.with_class_names(heading, array)),
                },
            );

        Ok(Some(RawChunk {
            file: self.path.clone(),
            rows_before,
            positions: Vec::new(),
            rows: count,
            content: RawRows::Columns(content.collect()),
        }))
    }

    fn close(&mut self) -> Result<(), DataError> {
        match self.log.thinning() {
            Some(_) => Ok(()),
            None => self.log.hash_file(&self.path),
        }
    }
}

/// The number of rows that are decoded at a time: a block, or fewer if rows are large, as with
/// encoded images.
fn batch_rows(metadata: &ParquetMetaData) -> usize {
    let groups = metadata.row_groups().iter();
    let row_bytes = groups.map(|group| group.total_byte_size() / group.num_rows().max(1));
    let rows = BATCH_BYTES / row_bytes.max().unwrap_or(0).max(1);
    rows.clamp(1, BLOCK_ROWS.cast_signed()) as usize
}

/// Runs the Parquet decoder. If it fails or panics, because the file is damaged, the error names
/// the file.
pub(crate) fn run_decoder<T>(
    path: &Path,
    decode: impl FnOnce() -> Result<T, ParquetError>,
) -> Result<T, DataError> {
    // The decoder is not used again after a panic, so its state does not matter.
    match std::panic::catch_unwind(std::panic::AssertUnwindSafe(decode)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(e)) => Err(DataError::source(
            path,
            format!("not a readable Parquet file: {e}"),
        )),
        Err(_) => Err(DataError::source(
            path,
            "not a readable Parquet file: its content is damaged",
        )),
    }
}
