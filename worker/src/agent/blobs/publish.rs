//! Uploads checkpoints: the chunks and the manifest. The checkpoint is reported afterwards.

use bonfire_domain::Digest;
use bonfire_domain::checkpoint::Checkpoint;
use bonfire_domain::dataset::BlobRef;

use super::fetcher::{BlobFetcher, FetchError};
use super::remove;
use crate::machine::clock;
use crate::protocol::frames::WrittenCheckpoint;

/// Uploads a checkpoint, and moves its files into the cache.
///
/// # Errors
/// [`FetchError`]: the checkpoint is lost, and training continues without it.
pub async fn upload(
    fetcher: &BlobFetcher,
    written: WrittenCheckpoint,
) -> Result<Checkpoint, FetchError> {
    let mut files: Vec<BlobRef> = written.chunks.clone();
    if written.are_chunks_uploaded {
        files.clear();
    }
    files.extend(written.manifest);
    let path = |blob: &BlobRef| written.dir.join(blob.digest.hex());
    let upload = |fetcher: BlobFetcher, blob: BlobRef| {
        let path = path(&blob);
        async move { fetcher.upload(blob.digest, &path).await }
    };
    fetcher.transfer_all(files.clone(), upload).await?;
    // The cache may delete blobs that are not reported yet, and the coordinator deletes them an hour after their upload. So all files stay
    // here until the upload is complete.
    for blob in files {
        let moved = fetcher.cache.insert(blob, &path(&blob));
        moved.map_err(|source| FetchError::Disk {
            digest: blob.digest,
            source,
        })?;
    }
    remove(&written.dir).await;
    Ok(checkpoint(&written))
}

/// Describes a written checkpoint for the coordinator.
pub fn checkpoint(written: &WrittenCheckpoint) -> Checkpoint {
    Checkpoint {
        step: written.step,
        epoch: written.epoch,
        attempt: written.id.attempt,
        manifest: written.manifest,
        chunks: written.chunks.clone(),
        value: written.value,
        written: clock::wall(),
    }
}

/// Uploads blobs again that the coordinator deleted before their checkpoint was published.
///
/// # Errors
/// [`FetchError::Gone`] if the cache has no intact copy of one of them any more.
pub async fn upload_again(fetcher: &BlobFetcher, chunks: &[Digest]) -> Result<(), FetchError> {
    for digest in chunks.iter().copied() {
        // The coordinator repeats the order until the upload is complete.
        let lock = fetcher.cache.transfer_lock(digest);
        let _guard = lock.lock().await;
        if !fetcher.has_intact(BlobRef { digest, bytes: 0 }, true).await {
            let reason = "its file in the cache is missing or damaged".to_owned();
            return Err(FetchError::Gone { digest, reason });
        }
        fetcher.upload(digest, &fetcher.cache.path(digest)).await?;
    }
    Ok(())
}
