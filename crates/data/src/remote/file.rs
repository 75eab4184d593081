//! Gets checked bytes of a file with prepared rows: from the cache of this machine if they are
//! there, and otherwise from the fleet.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use bonfire_spec::dataset::BlobRef;
use bonfire_spec::id::Digest;
use parking_lot::Mutex;

use super::BlobReader;
use crate::checksums::{CHECKSUM_BYTES, are_intact, chunk_rows};

/// The extension of a sparse file beside the place of a blob in the cache, with those of its chunks
/// that were downloaded so far.
///
/// Nothing records which these are: a hole fails its checksum, like a damaged chunk. So processes
/// share such a file without locks, and may be killed at any time. The owner of the cache creates
/// and deletes it.
pub const CHUNKS_EXTENSION: &str = "chunks";

pub(super) struct RemoteFile {
    pub rows: Range<u64>,
    pub blob: BlobRef,
    pub checksums: Option<BlobRef>,
    /// The content of that blob once it is read. `None` if the checksums are read with each range
    /// instead.
    pub kept_checksums: Option<Mutex<Option<Vec<u8>>>>,
    /// The place of the whole blob in the cache.
    pub cached: Option<PathBuf>,
}

impl RemoteFile {
    /// The bytes of some chunks, which are counted from the start of the file. `None` if there are
    /// no checksums, or a chunk is damaged.
    pub fn read_chunks(
        &self,
        blobs: &dyn BlobReader,
        chunks: Range<u64>,
        row_bytes: u64,
    ) -> Option<Vec<u8>> {
        let checksums = self.read_checksums(blobs, &chunks)?;
        let rows = chunk_rows(row_bytes);
        let size = (rows * row_bytes) as usize;
        let start = chunks.start * size as u64;
        let length = (self.blob.bytes.min(chunks.end * size as u64) - start) as usize;
        let is_intact = |offset: usize, bytes: &[u8]| {
            are_intact(&checksums, (offset / size) as u64 * rows, bytes, row_bytes)
        };
        let range = |offset: usize| offset..length.min(offset + size);
        let mut missing: Vec<usize> = (0..length).step_by(size).collect();
        let mut bytes = vec![0; length];
        if self.read_cached(start, &mut bytes) {
            missing.retain(|offset| !is_intact(*offset, &bytes[range(*offset)]));
        }
        for run in missing.chunk_by(|a, b| a + size == *b) {
            let from = run[0];
            let to = range(run[run.len() - 1]).end;
            let downloaded = blobs.read_range(self.blob, start + from as u64..start + to as u64);
            let is_right = |bytes: &Vec<u8>| bytes.len() == to - from && is_intact(from, bytes);
            let downloaded = downloaded.ok().filter(is_right)?;
            self.keep(start + from as u64, &downloaded);
            bytes[from..to].copy_from_slice(&downloaded);
        }
        Some(bytes)
    }

    /// All its bytes.
    ///
    /// # Errors
    /// There is no intact copy.
    pub fn read_whole(&self, blobs: &dyn BlobReader) -> io::Result<Vec<u8>> {
        if self.cached.is_some() {
            let mut bytes = vec![0; self.blob.bytes as usize];
            if self.read_cached(0, &mut bytes) && Digest::of(&bytes) == self.blob.digest {
                return Ok(bytes);
            }
        }
        blobs.read(self.blob).inspect(|bytes| self.keep(0, bytes))
    }

    fn read_checksums(&self, blobs: &dyn BlobReader, chunks: &Range<u64>) -> Option<Vec<u8>> {
        let blob = self.checksums?;
        let [start, end] = [chunks.start, chunks.end].map(|chunk| chunk * CHECKSUM_BYTES as u64);
        let Some(kept) = &self.kept_checksums else {
            // A damaged checksum only makes its chunk look damaged.
            return blobs.read_range(blob, start..end).ok();
        };
        let mut kept = kept.lock();
        if kept.is_none() {
            *kept = blobs.read(blob).ok();
        }
        Some(kept.as_ref()?.get(start as usize..end as usize)?.to_vec())
    }

    /// Reads unchecked bytes from the cache. Returns whether it has a file with them.
    fn read_cached(&self, offset: u64, bytes: &mut [u8]) -> bool {
        self.cached.as_ref().is_some_and(|whole| {
            let sparse = || File::open(whole.with_extension(CHUNKS_EXTENSION));
            let file = File::open(whole).or_else(|_| sparse());
            file.is_ok_and(|file| file.read_exact_at(bytes, offset).is_ok())
        })
    }

    /// If this fails, for example because the disk is full, the bytes are downloaded again when
    /// they are needed.
    fn keep(&self, offset: u64, bytes: &[u8]) {
        if let Some(whole) = &self.cached {
            let sparse = whole.with_extension(CHUNKS_EXTENSION);
            let file = File::options().write(true).open(sparse);
            let _ = file.and_then(|file| file.write_all_at(bytes, offset));
        }
    }
}
