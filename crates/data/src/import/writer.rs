//! Dataset files: Parquet with one row group per block.

use std::collections::HashSet;
use std::io::{self, Write};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::arrow::array::{AsArray, RecordBatch};
use crate::arrow::datatypes::{Float64Type, SchemaRef};
use bonfire_spec::dataset::{BLOCK_ROWS, DatasetFile};
use bonfire_spec::spec::ColumnKind;
use foldhash::fast::RandomState;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::{ArrowRowGroupWriterFactory, compute_leaves};
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::ColumnPath;

use crate::blob::{BLOB_BYTES_AIM, BlobWriter, OutputDir};
use crate::block::map_columns;
use crate::convert::Schema;
use crate::error::{DataError, io_error};

/// The blob is shared with the Parquet writer, because that does not return it after an error.
#[derive(Clone)]
struct SharedBlob(Arc<Mutex<Option<BlobWriter>>>);

impl SharedBlob {
    fn with<T>(&self, act: impl FnOnce(&mut BlobWriter) -> io::Result<T>) -> io::Result<T> {
        let mut blob = self.0.lock();
        blob.as_mut()
            .map_or_else(|| Err(io::Error::other("the blob is finished")), act)
    }
}

impl Write for SharedBlob {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.with(|b| b.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Maximum number of columns of an ordinary table. In a wider one, dictionaries and Zstandard are
/// turned off, since each column would need 60 to 100 KB of memory for them, even with few rows.
const NARROW_MAX: usize = 1_024;

/// Maximum number of row groups in a file. Tiny images would otherwise exceed the 32,767 that
/// Parquet allows.
const GROUPS_MAX: usize = 8_192;

/// Encodes and compresses the columns of each block on all cores.
struct FileWriter {
    file: SerializedFileWriter<SharedBlob>,
    encoders: ArrowRowGroupWriterFactory,
}

impl FileWriter {
    fn write_group(
        &mut self,
        schema: &SchemaRef,
        block: &RecordBatch,
    ) -> parquet::errors::Result<()> {
        // No column of a dataset is nested, so each has one encoder.
        let encoders = self
            .encoders
            .create_column_writers(self.file.flushed_row_groups().len())?;
        let columns = encoders
            .into_iter()
            .zip(schema.fields().iter().zip(block.columns()));
        let chunks = map_columns(
            columns,
            block.num_rows(),
            |(mut encoder, (field, array))| {
                compute_leaves(field, array)?
                    .iter()
                    .try_for_each(|leaf| encoder.write(leaf))?;
                encoder.close()
            },
        );
        let mut group = self.file.next_row_group()?;
        for chunk in chunks {
            chunk?.append_to_row_group(&mut group)?;
        }
        group.close().map(drop)
    }
}

pub(crate) struct DatasetWriter {
    schema: SchemaRef,
    properties: WriterProperties,
    /// The current file and its number of rows.
    open: Option<(FileWriter, SharedBlob, u64)>,
    files: Vec<DatasetFile>,
}

impl DatasetWriter {
    pub fn new(schema: &Schema) -> DatasetWriter {
        let is_narrow = schema.plans.len() <= NARROW_MAX;
        let compression = if is_narrow {
            Compression::ZSTD(ZstdLevel::try_new(1).unwrap_or_default())
        } else {
            Compression::SNAPPY
        };
        let mut properties = WriterProperties::builder()
            .set_compression(compression)
            .set_statistics_enabled(EnabledStatistics::None)
            .set_max_row_group_row_count(Some(BLOCK_ROWS as usize))
            .set_dictionary_enabled(is_narrow)
            .set_created_by("bonfire".to_owned());
        for plan in schema.plans.iter().filter(|p| p.kind == ColumnKind::Image) {
            properties = properties
                .set_column_dictionary_enabled(ColumnPath::new(vec![plan.name.clone()]), false);
        }
        DatasetWriter {
            schema: schema.file_schema.clone(),
            properties: properties.build(),
            open: None,
            files: Vec::new(),
        }
    }

    /// Writes a block as one row group.
    pub fn write(&mut self, out: &mut OutputDir, block: &RecordBatch) -> Result<(), DataError> {
        let (mut writer, blob, rows) = match self.open.take() {
            Some(open) => open,
            None => {
                if self.files.is_empty() {
                    self.drop_dictionaries(block);
                }
                let blob = SharedBlob(Arc::new(Mutex::new(Some(out.begin()?))));
                let properties = Some(self.properties.clone());
                let writer = ArrowWriter::try_new(blob.clone(), self.schema.clone(), properties);
                let (file, encoders) = writer
                    .and_then(ArrowWriter::into_serialized_writer)
                    .map_err(|e| failed(&blob, e))?;
                (FileWriter { file, encoders }, blob, 0)
            }
        };
        writer
            .write_group(&self.schema, block)
            .map_err(|e| failed(&blob, e))?;
        let rows = rows + block.num_rows() as u64;
        let has_many_groups = writer.file.flushed_row_groups().len() >= GROUPS_MAX;
        if writer.file.bytes_written() as u64 >= BLOB_BYTES_AIM || has_many_groups {
            self.close(out, writer, &blob, rows)
        } else {
            self.open = Some((writer, blob, rows));
            Ok(())
        }
    }

    /// Turns off the dictionary for columns of mostly different numbers: they are written faster
    /// and the file is no larger.
    fn drop_dictionaries(&mut self, first: &RecordBatch) {
        let mut properties = self.properties.clone().into_builder();
        for (column, field) in first.columns().iter().zip(first.schema().fields()) {
            if let Some(numbers) = column.as_primitive_opt::<Float64Type>() {
                let bits = numbers.values().iter().map(|x| x.to_bits());
                let distinct: HashSet<u64, RandomState> = bits.collect();
                if distinct.len() > numbers.len() / 2 {
                    let path = ColumnPath::new(vec![field.name().clone()]);
                    properties = properties.set_column_dictionary_enabled(path, false);
                }
            }
        }
        self.properties = properties.build();
    }

    fn close(
        &mut self,
        out: &mut OutputDir,
        writer: FileWriter,
        blob: &SharedBlob,
        rows: u64,
    ) -> Result<(), DataError> {
        writer.file.close().map_err(|e| failed(blob, e))?;
        let finished = blob.0.lock().take();
        if let Some(finished) = finished {
            self.files.push(out.finish(finished, rows)?);
        }
        Ok(())
    }

    pub fn finish(mut self, out: &mut OutputDir) -> Result<Vec<DatasetFile>, DataError> {
        if let Some((writer, blob, rows)) = self.open.take() {
            self.close(out, writer, &blob, rows)?;
        }
        Ok(self.files)
    }
}

fn failed(blob: &SharedBlob, error: parquet::errors::ParquetError) -> DataError {
    let path = blob.0.lock().as_ref().map(|b| b.path.clone());
    DataError::write(&path.unwrap_or_default(), io_error(error))
}
