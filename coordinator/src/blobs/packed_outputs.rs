//! Reads a trial's packed outputs. Such files are no blobs of their own: their bytes are in larger
//! blobs (chunks), and a manifest says where each file is.

use std::collections::VecDeque;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::outputs::{FileManifest, ManifestFile, Span};
use parking_lot::Mutex;

use super::Blobs;
use super::store::Area;

/// Maximum total number of files in the manifests that are cached in memory.
const CACHED_FILES_MAX: usize = 500_000;

/// A cache of the most recently read manifests, newest first. The files of each manifest are sorted
/// by digest. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct ManifestCache(Arc<Mutex<VecDeque<CachedManifest>>>);

struct CachedManifest {
    digest: Digest,
    manifest: Arc<FileManifest>,
}

impl Blobs {
    pub(crate) async fn manifest(&self, blob: BlobRef) -> io::Result<Arc<FileManifest>> {
        if let Some(cached) = self.cached_manifest(blob.digest) {
            return Ok(cached);
        }

        let bytes = self.read_span((blob.digest, 0..blob.bytes)).await?;
        let decode = move || {
            let mut manifest = FileManifest::decode(&bytes)?;
            if Digest::of(&bytes) != blob.digest {
                return None;
            }
            manifest.files.sort_by_key(|file| file.content.digest);
            Some(Arc::new(manifest))
        };
        let manifest = tokio::task::spawn_blocking(decode).await?.ok_or_else(|| {
            io::Error::other(format!(
                "the list of files {} is damaged",
                blob.digest.short()
            ))
        })?;

        let mut cache = self.manifests.0.lock();
        let mut file_count = 0;
        cache.push_front(CachedManifest {
            digest: blob.digest,
            manifest: Arc::clone(&manifest),
        });
        cache.retain(|cached| {
            file_count += cached.manifest.files.len();
            file_count <= CACHED_FILES_MAX
        });
        Ok(manifest)
    }

    fn cached_manifest(&self, digest: Digest) -> Option<Arc<FileManifest>> {
        let cache = self.manifests.0.lock();
        let cached = cache.iter().find(|cached| cached.digest == digest)?;
        Some(Arc::clone(&cached.manifest))
    }

    /// Finds the file with this content in one of the manifests. Skips manifests that cannot be
    /// read.
    pub(crate) async fn find_packed(
        &self,
        content: Digest,
        mut manifests: Vec<BlobRef>,
    ) -> Option<(Arc<FileManifest>, ManifestFile)> {
        // A client has usually just read the trial's document, so the right manifest is in memory.
        manifests.sort_by_cached_key(|blob| self.cached_manifest(blob.digest).is_none());
        for blob in manifests {
            if let Ok(manifest) = self.manifest(blob).await
                && let Ok(index) = manifest
                    .files
                    .binary_search_by_key(&content, |file| file.content.digest)
            {
                let file = manifest.files[index].clone();
                return Some((manifest, file));
            }
        }
        None
    }

    /// Reads a byte range of a blob without verifying it. A caller that assembles a whole file must
    /// check the file's digest.
    pub(crate) async fn read_span(&self, (digest, range): Span) -> io::Result<Vec<u8>> {
        let Some(store) = &self.store else {
            let file = self.local.file(digest).map_err(io::Error::other)?;
            let read = move || {
                let mut bytes = vec![0; (range.end - range.start) as usize];
                file.read_exact_at(&mut bytes, range.start).map(|()| bytes)
            };
            return tokio::task::spawn_blocking(read).await?;
        };

        let copy = store
            .find(Area::Blobs, digest)
            .await
            .map_err(io::Error::other)?
            .ok_or_else(|| {
                io::Error::other(format!("there is no blob {} in the store", digest.short()))
            })?;

        let mut reader = store.reader(Area::Blobs, copy, range);
        let mut bytes = Vec::new();
        while let Some(chunk) = reader.next().await.map_err(io::Error::other)? {
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    }
}
