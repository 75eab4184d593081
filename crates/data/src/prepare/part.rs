//! Writes the rows of a part, which have a fixed width, to blobs that contain full blocks.

use std::collections::BTreeMap;
use std::io::Write;

use bonfire_spec::dataset::{BLOCK_ROWS, BlobRef, DatasetFile, PreparedPart};
use bonfire_spec::id::Digest;

use crate::blob::{BLOB_BYTES_AIM, BlobWriter, OutputDir};
use crate::checksums::{ChecksumWriter, UNCHECKED_BYTES_MAX};
use crate::error::DataError;

/// Blobs with checksums, by the digest of their file.
pub(super) type ChecksumBlobs = BTreeMap<Digest, BlobRef>;

/// The rows in each file of a part, except for the last one.
pub(super) fn rows_per_file(row_bytes: u64) -> u64 {
    (BLOB_BYTES_AIM / (row_bytes * BLOCK_ROWS).max(1)).max(1) * BLOCK_ROWS
}

pub(super) struct PartWriter {
    row_bytes: u64,
    rows_per_file: u64,
    /// The current file and its number of rows.
    open: Option<(BlobWriter, u64)>,
    open_checksums: ChecksumWriter,
    files: Vec<DatasetFile>,
    checksums: ChecksumBlobs,
}

impl PartWriter {
    pub fn new(row_bytes: u32) -> PartWriter {
        let row_bytes = u64::from(row_bytes);
        PartWriter {
            row_bytes,
            rows_per_file: rows_per_file(row_bytes),
            open: None,
            open_checksums: ChecksumWriter::new(row_bytes),
            files: Vec::new(),
            checksums: ChecksumBlobs::new(),
        }
    }

    /// Writes one row of `row_bytes` bytes.
    pub fn write(&mut self, out: &mut OutputDir, row: &[u8]) -> Result<(), DataError> {
        debug_assert_eq!(row.len() as u64, self.row_bytes);
        let (mut blob, rows) = match self.open.take() {
            Some(open) => open,
            None => (out.begin()?, 0),
        };
        blob.write_all(row)
            .map_err(|e| DataError::write(&blob.path, e))?;
        self.open_checksums.add(row);
        if rows + 1 == self.rows_per_file {
            self.close(out, blob, rows + 1)?;
        } else {
            self.open = Some((blob, rows + 1));
        }
        Ok(())
    }

    fn close(&mut self, out: &mut OutputDir, blob: BlobWriter, rows: u64) -> Result<(), DataError> {
        let file = out.finish(blob, rows)?;
        let checksums = self.open_checksums.take();
        if file.blob.bytes > UNCHECKED_BYTES_MAX {
            let mut blob = out.begin()?;
            blob.write_all(&checksums)
                .map_err(|e| DataError::write(&blob.path, e))?;
            let checksums = out.finish(blob, 0)?.blob;
            self.checksums.insert(file.blob.digest, checksums);
        }
        self.files.push(file);
        Ok(())
    }

    /// Adds the checksums of its files to `checksums`.
    pub fn finish(
        mut self,
        out: &mut OutputDir,
        checksums: &mut ChecksumBlobs,
    ) -> Result<PreparedPart, DataError> {
        if let Some((blob, rows)) = self.open.take() {
            self.close(out, blob, rows)?;
        }
        checksums.append(&mut self.checksums);
        Ok(PreparedPart {
            rows: self.files.iter().map(|f| f.rows).sum(),
            files: self.files,
        })
    }
}
