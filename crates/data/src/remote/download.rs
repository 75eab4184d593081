//! Downloads and checks the chunks that contain some rows, and keeps only these rows.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use memmap2::{Mmap, MmapMut};
use parking_lot::Mutex;

use super::row_set::{Chunk, RowSet};
use super::{MappedRows, RemotePart};
use crate::checksums::chunk_rows;
use crate::error::DataError;

/// Number of ranges that are read at a time. Most are single chunks, whose time is that of the
/// request.
const THREADS: usize = 16;
/// Adjacent chunks are read together, up to this size.
const RANGE_BYTES_MAX: u64 = 1 << 20;

/// Held while a whole file is in memory, so that there is only one in this process.
static WHOLE_FILE: Mutex<()> = Mutex::new(());

/// Writes bytes at an offset of a piece.
type WriteAt<'a> = &'a (dyn Fn(usize, &[u8]) -> Result<(), DataError> + Sync);

impl RemotePart {
    /// Returns the bytes of the rows in ascending order.
    ///
    /// - `earlier`: pieces from which rows are copied instead.
    pub(super) fn download_to_memory(
        &self,
        rows: &RowSet,
        earlier: &[Arc<MappedRows>],
        is_dropped: &AtomicBool,
    ) -> Result<Mmap, DataError> {
        // Unlike a vector, this is returned to the system as soon as it is dropped.
        let memory = MmapMut::map_anon(rows.count() * self.layout.row_bytes);
        let memory = Mutex::new(memory.map_err(DataError::Download)?);
        self.download(rows, earlier, is_dropped, &|offset, bytes| {
            memory.lock()[offset..][..bytes.len()].copy_from_slice(bytes);
            Ok(())
        })?;
        let memory = memory.into_inner();
        memory.make_read_only().map_err(DataError::Download)
    }

    /// Like [`RemotePart::download_to_memory`], with a file that has no name. Problems of the disk
    /// are [`DataError::Write`].
    pub(super) fn download_to_disk(
        &self,
        rows: &RowSet,
        earlier: &[Arc<MappedRows>],
        is_dropped: &AtomicBool,
    ) -> Result<Mmap, DataError> {
        static FILES: AtomicU64 = AtomicU64::new(0);
        let number = FILES.fetch_add(1, Ordering::Relaxed);
        let name = format!("rows-{}-{number}", std::process::id());
        let path = self.limits.folder.join(name);
        let failed = |error: io::Error| DataError::write(&path, error);
        let file = File::create_new(&path).map_err(failed)?;
        fs::remove_file(&path).map_err(failed)?;
        self.download(rows, earlier, is_dropped, &|offset, bytes| {
            file.write_all_at(bytes, offset as u64).map_err(failed)
        })?;
        // Nobody else can open the file, so it does not change while it is mapped.
        #[allow(unsafe_code)]
        let bytes = unsafe { Mmap::map(&file) }.map_err(failed)?;
        Ok(bytes)
    }

    /// Writes the bytes of the rows one after the other.
    fn download(
        &self,
        rows: &RowSet,
        earlier: &[Arc<MappedRows>],
        is_dropped: &AtomicBool,
        write: WriteAt<'_>,
    ) -> Result<(), DataError> {
        let check_wanted = || {
            if is_dropped.load(Ordering::Relaxed) {
                Err(DataError::Cancelled)
            } else {
                Ok(())
            }
        };

        let size = self.row_bytes();
        let chunk_rows = chunk_rows(self.row_bytes());
        // Each with the index of its file.
        let mut missing: Vec<(usize, &Chunk)> = Vec::new();
        for chunk in &rows.chunks {
            let first_row = chunk.number * chunk_rows;
            match earlier
                .iter()
                .find_map(|piece| self.copy_rows(piece, chunk))
            {
                Some(bytes) => write(chunk.first_index() * size as usize, &bytes)?,
                None => missing.push((
                    self.files.partition_point(|f| f.rows.end <= first_row),
                    chunk,
                )),
            }
        }

        let range_chunks = (RANGE_BYTES_MAX / (chunk_rows * size)).max(1);
        let ranges: Vec<&[(usize, &Chunk)]> = missing
            .chunk_by(|(file, a), (next_file, b)| {
                file == next_file
                    && a.number + 1 == b.number
                    && !b.number.is_multiple_of(range_chunks)
            })
            .collect();

        // The files that have no checksums, or of which a range was damaged.
        let unchecked = Mutex::new(BTreeSet::new());
        in_parallel(ranges.len(), &|job| {
            check_wanted()?;
            let range = ranges[job];
            let (index, first) = ranges[job][0];
            if unchecked.lock().contains(&index) {
                return Ok(());
            }
            let file = &self.files[index];
            let start = first.number - file.rows.start / chunk_rows;
            match file.read_chunks(&*self.blobs, start..start + range.len() as u64, size) {
                Some(bytes) => self.write_rows(range, &bytes, first.number * chunk_rows, write),
                None => {
                    unchecked.lock().insert(index);
                    Ok(())
                }
            }
        })?;

        // The digest of the whole file shows whether the stored copy is damaged.
        let unchecked = unchecked.into_inner();
        for chunks in missing.chunk_by(|a, b| a.0 == b.0) {
            if unchecked.contains(&chunks[0].0) {
                let _only_one = WHOLE_FILE.lock();
                let file = &self.files[chunks[0].0];
                check_wanted()?;
                let bytes = file.read_whole(&*self.blobs).map_err(DataError::Download)?;
                self.write_rows(chunks, &bytes, file.rows.start, write)?;
            }
        }

        Ok(())
    }

    /// The bytes of the rows of a chunk, if the piece has them all.
    fn copy_rows(&self, piece: &MappedRows, chunk: &Chunk) -> Option<Vec<u8>> {
        let held = piece.rows.chunk(chunk.number)?;
        let size = self.layout.row_bytes;
        let mut bytes = Vec::new();
        for row in chunk.rows() {
            bytes.extend_from_slice(&piece.bytes[held.index(row)? * size..][..size]);
        }
        Some(bytes)
    }

    /// Writes the rows of some chunks. `bytes` has these chunks, and begins with the row `first`.
    fn write_rows(
        &self,
        chunks: &[(usize, &Chunk)],
        bytes: &[u8],
        first: u64,
        write: WriteAt<'_>,
    ) -> Result<(), DataError> {
        let size = self.layout.row_bytes;
        let mut selected = Vec::new();
        for (_, chunk) in chunks {
            let start = chunk.number * chunk_rows(self.row_bytes()) - first;
            selected.clear();
            for row in chunk.rows() {
                selected.extend_from_slice(&bytes[(start + row) as usize * size..][..size]);
            }
            write(chunk.first_index() * size, &selected)?;
        }
        Ok(())
    }
}

/// Calls `run` with each of `0..jobs` on up to [`THREADS`] threads, until one call fails.
fn in_parallel(
    jobs: usize,
    run: &(dyn Fn(usize) -> Result<(), DataError> + Sync),
) -> Result<(), DataError> {
    let next = AtomicUsize::new(0);
    let work = || -> Result<(), DataError> {
        loop {
            let job = next.fetch_add(1, Ordering::Relaxed);
            if job >= jobs {
                return Ok(());
            }
            // Stops the other threads.
            run(job).inspect_err(|_| next.store(jobs, Ordering::Relaxed))?;
        }
    };
    std::thread::scope(|scope| {
        // If a thread cannot be started, the others do its jobs.
        let spawn = |_| std::thread::Builder::new().spawn_scoped(scope, work).ok();
        let others: Vec<_> = (1..THREADS.min(jobs)).filter_map(spawn).collect();
        work()?;
        let mut results = others.into_iter().map(|thread| thread.join());
        results.try_for_each(|result| result.unwrap_or_else(|panic| resume_unwind(panic)))
    })
}
