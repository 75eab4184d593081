//! Decodes the columns of a Parquet file on several threads.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use bonfire_spec::dataset::BLOCK_ROWS;
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder,
};
use parquet::errors::ParquetError;

use crate::arrow::array::{RecordBatch, RecordBatchReader};
use crate::arrow::datatypes::{Schema, SchemaRef};
use crate::block::map_columns;

/// Each reader opens the file itself, since the clones of a descriptor would share their position.
const READERS_MAX: usize = 32;

type Builder = ParquetRecordBatchReaderBuilder<File>;

/// A reader for each group of neighbouring columns.
pub(crate) struct ColumnReaders {
    readers: Vec<ParquetRecordBatchReader>,
    pub schema: SchemaRef,
}

impl ColumnReaders {
    /// - `file`: the file at `path`, from which `metadata` was read.
    /// - `columns`: ascending indices.
    /// - `configure`: chooses the rows, and the size of the batches.
    pub fn open(
        path: &Path,
        file: &File,
        metadata: &ArrowReaderMetadata,
        columns: &[usize],
        configure: impl Fn(Builder) -> Builder,
    ) -> Result<ColumnReaders, ParquetError> {
        let is_small = metadata.metadata().file_metadata().num_rows() <= BLOCK_ROWS.cast_signed();
        let groups: Vec<_> = if is_small || columns.is_empty() {
            vec![columns]
        } else {
            columns
                .chunks(
                    columns
                        .len()
                        .div_ceil(READERS_MAX.min(2 * rayon::current_num_threads())),
                )
                .collect()
        };

        let open = |(number, group): (usize, &[usize])| {
            let own = if number == 0 {
                file.try_clone()?
            } else {
                File::open(path)?
            };
            if own.metadata()?.ino() != file.metadata()?.ino() {
                return Err(ParquetError::General(
                    "it was replaced while it was opened".to_owned(),
                ));
            }
            let mask = ProjectionMask::roots(metadata.parquet_schema(), group.iter().copied());
            configure(Builder::new_with_metadata(own, metadata.clone()).with_projection(mask))
                .build()
        };

        let readers: Vec<_> = groups
            .into_iter()
            .enumerate()
            .map(open)
            .collect::<Result<_, _>>()?;
        let fields: Vec<_> = readers
            .iter()
            .flat_map(|reader| reader.schema().fields().to_vec())
            .collect();
        Ok(ColumnReaders {
            readers,
            schema: Arc::new(Schema::new(fields)),
        })
    }

    /// The next batch that has rows.
    pub fn next(&mut self) -> Result<Option<RecordBatch>, ParquetError> {
        let read = |reader: &mut ParquetRecordBatchReader| {
            reader.find(|batch| !matches!(batch, Ok(batch) if batch.num_rows() == 0))
        };
        let mut parts: Vec<_> = map_columns(&mut self.readers, BLOCK_ROWS as usize, read)
            .into_iter()
            .flatten()
            .collect::<Result<_, _>>()?;
        if parts.is_empty() || self.readers.len() == 1 {
            return Ok(parts.pop());
        }
        // This fails if the columns of a damaged file have different lengths.
        let columns = parts.iter().flat_map(RecordBatch::columns).cloned();
        Ok(Some(RecordBatch::try_new(
            self.schema.clone(),
            columns.collect(),
        )?))
    }
}
