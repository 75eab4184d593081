//! Processes blocks in parallel: one thread computes digest and statistics, another writes files,
//! while the caller reads the next blocks. All three share their columns among all cores.

use std::panic::resume_unwind;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

use bonfire_spec::dataset::{Column, DatasetFile};
use bonfire_spec::id::Digest;

use super::writer::DatasetWriter;
use crate::arrow::array::RecordBatch;
use crate::arrow::compute::concat_batches;
use crate::arrow::datatypes::SchemaRef;
use crate::blob::OutputDir;
use crate::convert::Schema;
use crate::error::DataError;
use crate::notice::Notice;
use crate::stats::DatasetStatistics;
use crate::version::VersionHasher;

/// Maximum number of values in queued blocks, so that only few blocks of a wide table or of large
/// images are in memory.
const QUEUED_VALUES_MAX: usize = 1 << 24;
/// Maximum number of queued blocks.
const QUEUED_BLOCKS_MAX: usize = 4;

pub(crate) struct Pipeline {
    schema: SchemaRef,
    block_rows: usize,
    statistics: Stage<(VersionHasher, DatasetStatistics)>,
    files: Stage<(DatasetWriter, OutputDir)>,
    /// Rows that do not fill a block yet, and their number.
    rest: Vec<RecordBatch>,
    rest_rows: usize,
}

/// A dataset version whose files are written.
pub(crate) struct WrittenVersion {
    pub version: Digest,
    pub columns: Vec<Column>,
    pub notices: Vec<Notice>,
    pub files: Vec<DatasetFile>,
    /// Removes the written files, unless `keep` is called.
    pub out: OutputDir,
}

impl Pipeline {
    /// # Errors
    /// A thread cannot be started.
    pub fn new(schema: &Schema, out: OutputDir) -> Result<Pipeline, DataError> {
        let widths = schema.plans.iter().map(|plan| plan.width as usize);
        let block_rows = schema.block_rows();
        let queue_length = if schema.has_encoded_images() {
            0
        } else {
            QUEUED_VALUES_MAX / (widths.sum::<usize>().max(1) * block_rows)
        };
        let queue_length = queue_length.min(QUEUED_BLOCKS_MAX);
        let statistics = (
            VersionHasher::new(&schema.plans),
            DatasetStatistics::new(&schema.plans),
        );
        Ok(Pipeline {
            schema: schema.file_schema.clone(),
            block_rows,
            rest: Vec::new(),
            rest_rows: 0,
            statistics: Stage::start(queue_length, statistics, |(version, statistics), block| {
                version.add(block);
                statistics.add(block);
                Ok(())
            })?,
            files: Stage::start(
                queue_length,
                (DatasetWriter::new(schema), out),
                |(writer, out), block| writer.write(out, block),
            )?,
        })
    }

    /// Adds rows in batches of any size.
    ///
    /// # Errors
    /// An earlier block could not be written.
    pub fn add(&mut self, batch: RecordBatch) -> Result<(), DataError> {
        if self.rest_rows == 0 && batch.num_rows() == self.block_rows {
            return self.add_block(batch);
        }
        self.rest_rows += batch.num_rows();
        self.rest.push(batch);
        if self.rest_rows >= self.block_rows {
            self.flush(false)
        } else {
            Ok(())
        }
    }

    /// Processes all full blocks of `rest`, and at the end also the last one.
    fn flush(&mut self, is_end: bool) -> Result<(), DataError> {
        let all = concat_batches(&self.schema, &self.rest)
            .map_err(|e| DataError::request(e.to_string()))?;
        self.rest.clear();
        let mut start = 0;
        let rows = all.num_rows();
        while start < rows {
            let length = (rows - start).min(self.block_rows);
            let block = all.slice(start, length);
            if length < self.block_rows && !is_end {
                self.rest.push(block);
                break;
            }
            self.add_block(block)?;
            start += length;
        }
        self.rest_rows = rows - start;
        Ok(())
    }

    /// Passes a block to both threads. All blocks except the last are full.
    fn add_block(&mut self, block: RecordBatch) -> Result<(), DataError> {
        self.statistics.add(block.clone())?;
        self.files.add(block)
    }

    /// # Errors
    /// A file could not be written.
    pub fn finish(mut self) -> Result<WrittenVersion, DataError> {
        self.flush(true)?;
        let (writer, mut out) = self.files.finish()?;
        let (version, statistics) = self.statistics.finish()?;
        Ok(WrittenVersion {
            version: version.finish(),
            notices: statistics.notices(),
            columns: statistics.finish(),
            files: writer.finish(&mut out)?,
            out,
        })
    }
}

/// Processes blocks on a separate thread.
struct Stage<T> {
    blocks: Option<SyncSender<RecordBatch>>,
    thread: Option<JoinHandle<Result<T, DataError>>>,
}

impl<T: Send + 'static> Stage<T> {
    fn start(
        queue_length: usize,
        mut state: T,
        act: fn(&mut T, &RecordBatch) -> Result<(), DataError>,
    ) -> Result<Stage<T>, DataError> {
        let (blocks, queue) = sync_channel::<RecordBatch>(queue_length);
        let thread = std::thread::Builder::new()
            .name("import".into())
            .spawn(move || {
                for block in queue {
                    act(&mut state, &block)?;
                }
                Ok(state)
            });
        let thread =
            thread.map_err(|e| DataError::request(format!("cannot start a thread: {e}")))?;
        Ok(Stage {
            blocks: Some(blocks),
            thread: Some(thread),
        })
    }

    fn add(&mut self, block: RecordBatch) -> Result<(), DataError> {
        let sent = self
            .blocks
            .as_ref()
            .is_some_and(|blocks| blocks.send(block).is_ok());
        if sent {
            Ok(())
        } else {
            // The thread ended early; `finish` returns its error.
            self.finish().map(drop)
        }
    }

    fn finish(&mut self) -> Result<T, DataError> {
        self.blocks = None;
        let ended = self.thread.take().map(JoinHandle::join);
        match ended {
            Some(Ok(state)) => state,
            Some(Err(panic)) => resume_unwind(panic),
            None => Err(DataError::request("the import has ended")),
        }
    }
}

impl<T> Drop for Stage<T> {
    /// Waits for the thread, so that everything it holds is released.
    fn drop(&mut self) {
        self.blocks = None;
        if let Some(thread) = self.thread.take() {
            // The thread's error does not matter: this is dropped unfinished only after another
            // error.
            let _ = thread.join();
        }
    }
}
