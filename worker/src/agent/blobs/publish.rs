//! Uploads checkpoints: the chunks and the manifest. The checkpoint is reported afterwards.

use std::path::{Path, PathBuf};

use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_runtime::machine::clock;
use bonfire_runtime::protocol::draft::{
    Draft, PARTS, add_parts, check_unchanged, chunks_of, write_manifest,
};
use bonfire_runtime::protocol::frames::{Content, WrittenCheckpoint};
use bonfire_runtime::protocol::spool::note_packed;

use super::archive::{self, on_disk};
use super::cache::Cache;
use super::fetcher::{BlobFetcher, FetchError};
use super::remove;

/// The path at which the cache may hold the folder of a program's checkpoint. The folder is pinned
/// by the digest of the manifest.
pub fn cached_checkpoint_dir(cache: &Cache, manifest: Digest) -> PathBuf {
    cache.derived_path(manifest, manifest)
}

/// Uploads a checkpoint, and moves its files into the cache.
///
/// # Errors
/// [`FetchError`]: the checkpoint is lost, and training continues without it.
pub async fn upload(
    fetcher: &BlobFetcher,
    mut written: WrittenCheckpoint,
) -> Result<Checkpoint, FetchError> {
    let mut files: Vec<BlobRef> = written.chunks.clone();
    match written.content {
        Content::Chunks => {}
        Content::Manifest => files.clear(),
        Content::Files { .. } => {
            let (manifest, chunks) = upload_draft(fetcher, written.dir.clone()).await?;
            written.manifest = Some(manifest);
            written.chunks = chunks;
        }
    }

    files.extend(written.manifest);
    let path = |blob: &BlobRef| written.dir.join(blob.digest.hex());
    let upload = |fetcher: BlobFetcher, blob: BlobRef| {
        let path = path(&blob);
        async move { fetcher.upload(blob.digest, &path).await }
    };
    fetcher.transfer_all(files.clone(), upload).await?;

    // A blob that is not reported yet is safe nowhere else: the cache may evict it, and the
    // coordinator deletes it an hour after its upload. So all files stay in the checkpoint's folder
    // until the upload is complete.
    for blob in files {
        let moved = fetcher.cache.insert(blob, &path(&blob));
        moved.map_err(|source| FetchError::Disk {
            digest: blob.digest,
            source,
        })?;
    }

    if let (Content::Files { bytes }, Some(manifest)) = (written.content, written.manifest) {
        note_packed(&written.dir, written.step, manifest);
        // If this fails, a restart on this worker downloads the files.
        let _ = Cache::insert_folder(
            &written.dir,
            &cached_checkpoint_dir(&fetcher.cache, manifest.digest),
            bytes,
        );
    }

    remove(&written.dir).await;
    Ok(checkpoint(&written))
}

/// Uploads the chunks of a [`Draft`], a program's checkpoint whose manifest lists no chunks yet.
/// Writes the completed manifest into the draft's folder. Returns the manifest and the chunks.
async fn upload_draft(
    fetcher: &BlobFetcher,
    folder: PathBuf,
) -> Result<(BlobRef, Vec<BlobRef>), FetchError> {
    let parts = upload_parts(fetcher, &folder).await?;
    on_disk(move || {
        let Draft {
            mut manifest,
            versions,
        } = Draft::read(&folder)?;
        check_unchanged(&folder, &versions)?;
        add_parts(&mut manifest, parts);
        Ok((write_manifest(&folder, &manifest)?, chunks_of(&manifest)?))
    })
    .await
}

async fn upload_parts(
    fetcher: &BlobFetcher,
    folder: &Path,
) -> Result<[Vec<BlobRef>; 2], FetchError> {
    let mut parts = [Vec::new(), Vec::new()];
    for (chunks, folder) in parts.iter_mut().zip(PARTS.map(|part| folder.join(part))) {
        if folder.exists() {
            *chunks = archive::upload(fetcher, folder).await?;
        }
    }
    Ok(parts)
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

/// Uploads again the blobs that the coordinator deleted before their checkpoint was published.
/// `manifest` is the manifest of that checkpoint.
///
/// # Errors
/// [`FetchError::Gone`] if the cache no longer has an intact copy of one of the blobs.
pub async fn upload_again(
    fetcher: &BlobFetcher,
    mut chunks: Vec<Digest>,
    manifest: Option<Digest>,
) -> Result<(), FetchError> {
    if let Some(manifest) = manifest {
        let _guard = fetcher.cache.transfer_lock(manifest).lock_owned().await;
        // After an error, the chunks count as missing.
        let uploaded = upload_parts(fetcher, &cached_checkpoint_dir(&fetcher.cache, manifest))
            .await
            .unwrap_or_default()
            .concat();
        chunks.retain(|digest| uploaded.iter().all(|chunk| chunk.digest != *digest));
    }

    for digest in chunks {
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
