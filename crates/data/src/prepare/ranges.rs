//! Reads some rows of files that an earlier step of a preparation has written, and downloads little
//! else.

use std::borrow::Cow;

use bonfire_spec::dataset::DatasetFile;
use rayon::prelude::*;

use super::division::invalid;
use super::part::ChecksumBlobs;
use crate::checksums::{are_intact, chunk_rows};
use crate::error::DataError;
use crate::remote::BlobReader;

/// Maximum size of a request, unless it is for a single chunk.
const RANGE_BYTES_MAX: u64 = 4 << 20;
/// This many ranges are in memory at a time.
const RANGES_MAX: usize = 16;

/// Files with rows of a fixed width, which are numbered through.
pub(super) struct StoredRows<'a> {
    pub files: &'a [DatasetFile],
    pub checksums: &'a ChecksumBlobs,
    pub row_bytes: u64,
    pub blobs: &'a dyn BlobReader,
}

type Act<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), DataError>;

impl StoredRows<'_> {
    /// Calls `act` with each of these rows, which must be in ascending order.
    pub fn read(&self, mut rows: &[u64], act: Act<'_>) -> Result<(), DataError> {
        let mut first = 0;
        for file in self.files {
            let (here, later) = rows.split_at(rows.partition_point(|row| *row < first + file.rows));
            if !here.is_empty() {
                let here: Vec<u64> = here.iter().map(|row| row - first).collect();
                self.read_file(file, &here, act)?;
            }
            rows = later;
            first += file.rows;
        }
        rows.is_empty().ok_or_else(invalid)
    }

    fn read_file(&self, file: &DatasetFile, rows: &[u64], act: Act<'_>) -> Result<(), DataError> {
        let size = self.row_bytes;
        let chunk = chunk_rows(self.row_bytes);
        let checksums = self
            .checksums
            .get(&file.blob.digest)
            .and_then(|blob| self.blobs.read(*blob).ok());
        // The first row of the range that has these rows, and its bytes.
        let read_range = |rows: &[u64]| {
            let checksums = checksums.as_ref()?;
            let start = rows.first()? / chunk * chunk;
            let end = (rows.last()? / chunk + 1) * chunk;
            let range = start * size..file.blob.bytes.min(end * size);
            let bytes = self.blobs.read_range(file.blob, range.clone()).ok()?;
            let is_whole = bytes.len() as u64 == range.end - range.start;
            (is_whole && are_intact(checksums, start, &bytes, size)).then_some((start, bytes))
        };

        let chunks_max = (RANGE_BYTES_MAX / (chunk * size)).max(1);
        let is_adjacent = |a: &u64, b: &u64| {
            let a = a / chunk;
            let b = b / chunk;
            b <= a + 1 && a / chunks_max == b / chunks_max
        };
        let ranges: Vec<&[u64]> = rows.chunk_by(is_adjacent).collect();
        let mut whole: Option<Vec<u8>> = None;
        for ranges in ranges.chunks(RANGES_MAX) {
            let is_needed = whole.is_none();
            let read = |rows: &&[u64]| is_needed.then(|| read_range(rows)).flatten();
            let all: Vec<_> = ranges.par_iter().map(read).collect();
            for (rows, range) in ranges.iter().zip(all) {
                // A small file has no checksums. If a range is damaged, the digest of the file
                // shows whether the stored copy is.
                if range.is_none() && whole.is_none() {
                    whole = Some(self.blobs.read(file.blob).map_err(DataError::Download)?);
                }
                let (start, bytes) = match range {
                    Some((start, bytes)) => (start, Cow::Owned(bytes)),
                    None => (0, Cow::Borrowed(whole.as_deref().unwrap_or_default())),
                };
                for row in *rows {
                    let at = ((row - start) * size) as usize;
                    act(bytes.get(at..at + size as usize).ok_or_else(invalid)?)?;
                }
            }
        }

        Ok(())
    }
}
