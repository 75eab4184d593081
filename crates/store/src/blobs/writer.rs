//! Writes an upload to a partial file, which becomes the blob if its digest is right.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;

use super::{LocalBlobs, sync_dir};
use crate::Lock;
use crate::StoreError;

/// A blob that is being written. If it is dropped, the partial file is kept, so that the upload can
/// continue.
#[derive(Debug)]
pub struct BlobWriter {
    pub(super) blobs: LocalBlobs,
    pub(super) part: PathBuf,
    pub(super) digest: Digest,
    pub(super) file: File,
    pub(super) hash: blake3::Hasher,
    pub(super) bytes: u64,
}

impl BlobWriter {
    /// # Errors
    /// [`StoreError::Full`]: the partial file is then deleted, because others need the space.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.hash.update(bytes);
        self.bytes += bytes.len() as u64;
        let written = self.file.write_all(bytes);
        written.map_err(|error| self.io_error("write", error))
    }

    /// Bytes written so far, including those of an interrupted upload that this one continues.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Checks the digest, syncs the file and renames it. Returns its size.
    ///
    /// # Errors
    /// [`StoreError::DigestMismatch`], or the file cannot be synced: the partial file is then
    /// deleted.
    pub fn finish(self) -> Result<u64, StoreError> {
        let found = Digest(*self.hash.finalize().as_bytes());
        if found != self.digest {
            let _ = fs::remove_file(&self.part);
            return Err(StoreError::DigestMismatch {
                expected: self.digest,
                found,
            });
        }
        if let Err(error) = self.file.sync_data() {
            // The kernel may have dropped data that it could not write, and a second sync would not
            // report that.
            let _ = fs::remove_file(&self.part);
            return Err(self.io_error("sync", error));
        }
        let renamed = {
            let _no_deletion = self.blobs.verified.lock();
            fs::rename(&self.part, self.blobs.path(self.digest))
        };
        if let Err(error) = renamed {
            return Err(self.io_error("rename", error));
        }
        sync_dir(&self.blobs.dir)?;
        self.blobs.verified.lock().insert(self.digest);
        let _ = fs::remove_file(self.blobs.damaged(self.digest)); // usually there is none
        Ok(self.bytes)
    }

    /// Like [`BlobWriter::finish`], for an upload whose digest was unknown. The digest given to
    /// [`LocalBlobs::begin`] then only names the partial file.
    ///
    /// # Errors
    /// As [`BlobWriter::finish`], except for a wrong digest.
    pub fn finish_with_computed_digest(mut self) -> Result<BlobRef, StoreError> {
        self.digest = Digest(*self.hash.finalize().as_bytes());
        let digest = self.digest;
        let bytes = self.finish()?;
        Ok(BlobRef { digest, bytes })
    }

    /// Deletes the partial file.
    pub fn abandon(self) {
        let _ = fs::remove_file(&self.part);
    }

    /// Builds the error. Deletes the partial file if the disk is full.
    fn io_error(&self, action: &'static str, error: io::Error) -> StoreError {
        let error = StoreError::io(action, &self.part, error);
        if error.is_full() {
            let _ = fs::remove_file(&self.part);
        }
        error
    }
}

/// Opens and locks a partial file; `None` if it is already locked. While it is open, no other
/// upload or deletion uses its path.
pub(super) fn lock(how: Lock, part: &Path) -> io::Result<Option<File>> {
    loop {
        let file = match how.take(part) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            locked => locked?,
        };
        // The previous owner of the lock may have renamed or deleted the file. Then the path has
        // another file or none, and is opened again.
        let opened = file.metadata()?;
        match fs::metadata(part) {
            Ok(at_path) if (at_path.dev(), at_path.ino()) == (opened.dev(), opened.ino()) => {
                return Ok(Some(file));
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
}
