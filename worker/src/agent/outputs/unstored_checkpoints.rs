//! Turns checkpoints that did not reach the fleet back into files, because the program may have
//! overwritten or deleted the original files in the meantime.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bonfire_domain::model::checkpoint::CheckpointManifest;
use bonfire_domain::model::outputs::AttemptFacts;
use bonfire_launch::files::{move_into, remove};
use bonfire_runtime::protocol::draft::{Draft, PARTS};
use bonfire_runtime::protocol::spool::{PackedCheckpoint, packed_checkpoints};

use super::blocking;
use super::folder::AttemptFolders;
use super::list::{UNSTORED, entries};
use crate::agent::blobs::archive::restore;
use crate::agent::blobs::fetcher::BlobFetcher;
use crate::agent::blobs::publish::kept_files;

/// Unpacks all unstored checkpoints of an attempt. A checkpoint that cannot be moved or unpacked
/// stays in place, and counts as an output under another name.
pub(super) async fn unpack_all(
    fetcher: &BlobFetcher,
    folder: &AttemptFolders,
    facts: &AttemptFacts,
) {
    let spool = folder.spool.clone();
    // Most entries are not checkpoints.
    blocking(move || entries(&spool).for_each(|path| drop(move_draft(&spool, &path)))).await;
    for checkpoint in packed_checkpoints(&folder.spool) {
        // An uploaded checkpoint no longer has a folder, but may still need unpacking: the
        // coordinator has ignored the checkpoint if it considered the worker lost.
        let is_waiting = folder.spool.join(&checkpoint.folder).exists();
        if (is_waiting || Some(checkpoint.step) > facts.newest_step)
            && let Err(error) = unpack(fetcher, &folder.spool, &checkpoint).await
            && is_waiting
        {
            tracing::warn!(step = checkpoint.step, %error, "cannot unpack a checkpoint that was not stored; its chunks are kept");
        }
    }
}

fn destination_of(spool: &Path, manifest: &CheckpointManifest) -> io::Result<PathBuf> {
    fs::create_dir_all(spool.join(UNSTORED))?;
    Ok(spool
        .join(UNSTORED)
        .join(format!("epoch-{}-step-{}", manifest.epoch, manifest.step)))
}

fn move_draft(spool: &Path, folder: &Path) -> io::Result<()> {
    let to = destination_of(spool, &Draft::read(folder)?.manifest)?;
    let mut parts = PARTS
        .iter()
        .map(|part| folder.join(part))
        .filter(|part| part.exists());
    parts.try_for_each(|part| move_into(&part, &to))?;
    remove(folder)
}

async fn unpack(
    fetcher: &BlobFetcher,
    spool: &Path,
    checkpoint: &PackedCheckpoint,
) -> io::Result<()> {
    let checkpoint_folder = spool.join(&checkpoint.folder);
    let cache = &fetcher.cache;
    let digest = checkpoint.manifest.digest;
    // The checkpoint's folder holds the manifest of a shared checkpoint, and any chunks that an
    // earlier version of bonfire has written.
    let waiting: Vec<_> = entries(&checkpoint_folder)
        .filter_map(|path| bonfire_domain::Digest::parse(path.file_name()?.to_str()?))
        .collect();
    let _pin = cache.pin(waiting.iter().copied().chain([digest]));

    for digest in waiting {
        // The cache may have the blob already. Each blob is checked before it is used.
        let _ = fs::hard_link(checkpoint_folder.join(digest.hex()), cache.path(digest));
    }

    fetcher
        .fetch(checkpoint.manifest, true)
        .await
        .map_err(io::Error::other)?;
    let manifest: CheckpointManifest = serde_json::from_slice(&fs::read(cache.path(digest))?)?;

    let partial = spool.join("unpacking");
    crate::agent::blobs::remove(&partial).await;
    let parts: Vec<_> = manifest
        .parts
        .iter()
        .map(|part| (part, partial.as_path()))
        .collect();
    let unpacked = restore::unpack(fetcher, &parts, &kept_files(cache, digest), &|| {
        Arc::new(|_| {})
    })
    .await;

    let to = destination_of(spool, &manifest);
    blocking(move || {
        let moved = unpacked
            .map_err(io::Error::other)
            .and_then(|()| fs::rename(&partial, to?));
        moved.inspect_err(|_| drop(remove(&partial)))?;
        remove(&checkpoint_folder)
    })
    .await
}
