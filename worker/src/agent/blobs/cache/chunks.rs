//! Files with some chunks of a blob, which executors fill: see [`CHUNKS_EXTENSION`]. They count
//! with their full size, and are pinned and deleted by the digest of their blob.

use std::fs::{self, File};
use std::time::SystemTime;

use bonfire_data::CHUNKS_EXTENSION;
use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;

use super::Cache;

impl Cache {
    /// Creates the files for the claimed blobs that the cache lacks, or marks them as used. If that
    /// fails, chunks are not kept.
    pub fn expect_chunks(&self, blobs: &[BlobRef]) {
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
        // Most blobs have none.
        let _ = fs::remove_file(self.path(digest).with_extension(CHUNKS_EXTENSION));
    }
}
