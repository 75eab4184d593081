//! Reads the files of a dataset version block by block.

use std::fs::File;
use std::path::{Path, PathBuf};

use crate::arrow::array::RecordBatch;
use bonfire_spec::dataset::{DatasetFile, DatasetManifest};
use bonfire_spec::id::Digest;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};

use crate::block::block_rows;
use crate::column_readers::ColumnReaders;
use crate::error::DataError;
use crate::source::run_decoder;

/// Returns the local path of a file by its digest.
pub type BlobPath<'a> = &'a dyn Fn(&Digest) -> PathBuf;

/// Reads some columns of a dataset in blocks of 4,096 rows, or fewer if one of them has encoded
/// images.
pub(crate) struct BlockReader<'a> {
    dataset: &'a DatasetManifest,
    blob: BlobPath<'a>,
    columns: Vec<usize>,
    /// The index of the next file.
    next_file: usize,
    /// The current file, and the number of its rows that have not been returned yet.
    open: Option<(PathBuf, ColumnReaders, u64)>,
    /// Number of rows that have been returned.
    rows_read: u64,
}

impl<'a> BlockReader<'a> {
    /// - `columns`: ascending indices. A block has these columns in this order.
    pub fn new(
        dataset: &'a DatasetManifest,
        blob: BlobPath<'a>,
        columns: &[usize],
    ) -> BlockReader<'a> {
        BlockReader {
            dataset,
            blob,
            columns: columns.to_vec(),
            next_file: 0,
            open: None,
            rows_read: 0,
        }
    }

    /// Starts with the file that has this row.
    pub fn skip_files_before(mut self, row: u64) -> BlockReader<'a> {
        while let Some(file) = self.dataset.files.get(self.next_file)
            && self.rows_read + file.rows <= row
        {
            self.next_file += 1;
            self.rows_read += file.rows;
        }
        self
    }

    /// The next block, and the index of its first row.
    ///
    /// # Errors
    /// A file is missing or does not match the manifest.
    pub fn next(&mut self) -> Result<Option<(u64, RecordBatch)>, DataError> {
        loop {
            let Some((path, reader, rows_left)) = &mut self.open else {
                let Some(file) = self.dataset.files.get(self.next_file) else {
                    return Ok(None);
                };
                self.next_file += 1;
                self.open = Some(self.open_file(file)?);
                continue;
            };

            let batch =
                run_decoder(path, || reader.next()).map_err(|e| DataError::damaged(path, e))?;
            let Some(batch) = batch else {
                if *rows_left > 0 {
                    return Err(DataError::damaged(
                        path,
                        format!("{rows_left} rows are missing"),
                    ));
                }
                self.open = None;
                continue;
            };

            let rows = batch.num_rows() as u64;
            if rows > *rows_left {
                return Err(DataError::damaged(
                    path,
                    "it has more rows than its manifest says",
                ));
            }

            *rows_left -= rows;
            let first = self.rows_read;
            self.rows_read += rows;
            return Ok(Some((first, batch)));
        }
    }

    fn open_file(&self, file: &DatasetFile) -> Result<(PathBuf, ColumnReaders, u64), DataError> {
        let path = (self.blob)(&file.blob.digest);
        let opened = File::open(&path).map_err(|e| DataError::read(&path, e))?;
        check_size(&path, &opened, file.blob.bytes)?;
        let columns = (self.columns.iter()).filter_map(|c| self.dataset.columns.get(*c));
        let rows = block_rows(columns.clone().map(|c| c.width));
        let names = columns.map(|c| c.name.as_str());
        let reader = run_decoder(&path, || {
            let metadata = ArrowReaderMetadata::load(&opened, ArrowReaderOptions::default())?;
            let present = self
                .columns
                .partition_point(|column| *column < metadata.schema().fields().len());
            ColumnReaders::open(
                &path,
                &opened,
                &metadata,
                &self.columns[..present],
                |builder| builder.with_batch_size(rows),
            )
        })
        .map_err(|e| DataError::damaged(&path, e))?;
        let schema = &reader.schema;
        if !schema.fields().iter().map(|f| f.name().as_str()).eq(names) {
            return Err(DataError::damaged(
                &path,
                "its columns differ from those in its manifest",
            ));
        }
        Ok((path, reader, file.rows))
    }
}

/// Checks that a file has the length given in its manifest.
pub(crate) fn check_size(path: &Path, file: &File, bytes: u64) -> Result<(), DataError> {
    let found = file.metadata().map_err(|e| DataError::read(path, e))?.len();
    if found == bytes {
        Ok(())
    } else {
        Err(DataError::damaged(
            path,
            format!("it has {found} bytes, its manifest says {bytes}"),
        ))
    }
}
