//! Sparse files that hold some chunks of a blob. Executors fill these files: see
//! [`CHUNKS_EXTENSION`]. Each file counts toward the cache limit with its full size, and is pinned
//! and deleted by the digest of its blob.

use std::fs::{self, File};
use std::time::SystemTime;

use bonfire_data::CHUNKS_EXTENSION;
use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;

use super::Cache;

impl Cache {
    /// Creates a chunk file for each of these blobs that the cache lacks, or marks the existing
    /// chunk file as used. If that fails, the blob's chunks are not cached. The caller has reserved
    /// the space with [`Cache::claim`].
    pub fn create_chunk_files(&self, blobs: &[BlobRef]) {
        for blob in blobs.iter().filter(|blob| !self.has_intact(**blob, false)) {
            let path = self.path(blob.digest).with_extension(CHUNKS_EXTENSION);
            let mut options = File::options();
            let file = options.write(true).create(true).truncate(false).open(path);
            let _ = file.and_then(|file| {
                file.set_len(blob.bytes)?;
                file.set_modified(SystemTime::now())
            });
        }
        if let Err(error) = self.shrink() {
            tracing::warn!(%error, "cannot read the folder of the cache");
        }
    }

    pub(super) fn delete_chunks(&self, digest: Digest) {
        // The error is ignored, because most blobs have no chunk file.
        let _ = fs::remove_file(self.path(digest).with_extension(CHUNKS_EXTENSION));
    }
}
