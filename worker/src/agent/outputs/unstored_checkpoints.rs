//! Turns checkpoints that did not reach the fleet back into files, because the program may have
//! overwritten or deleted the original files in the meantime.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bonfire_domain::model::checkpoint::CheckpointManifest;
use bonfire_domain::model::outputs::{AttemptFacts, UNSTORED};
use bonfire_launch::files::{move_into, remove};
use bonfire_runtime::protocol::draft::{Draft, PARTS};
use bonfire_runtime::protocol::spool::{PackedCheckpoint, packed_checkpoints};

use super::blocking;
use super::folder::AttemptFolders;
use super::list::entries;
use crate::agent::blobs::archive::restore;
use crate::agent::blobs::fetcher::BlobFetcher;
use crate::agent::blobs::publish::cached_checkpoint_dir;

/// Unpacks all unstored checkpoints of an attempt. A checkpoint that cannot be moved or unpacked
/// stays in place, and counts as an output under another name.
pub(super) async fn unpack_all(
    fetcher: &BlobFetcher,
    folder: &AttemptFolders,
    facts: &AttemptFacts,
) {
    let spool = folder.spool.clone();
    // Try each entry as a draft. Most entries are not drafts, so errors are ignored.
    blocking(move || entries(&spool).for_each(|path| drop(move_draft(&spool, &path)))).await;
    for checkpoint in packed_checkpoints(&folder.spool) {
        // A checkpoint loses its folder when it is uploaded. It must still be unpacked if it is
        // newer than the fleet's newest checkpoint: the coordinator ignores the checkpoints of a
        // worker that it considers lost.
        let awaits_upload = folder.spool.join(&checkpoint.folder).exists();
        if (awaits_upload || Some(checkpoint.step) > facts.newest_step)
            && let Err(error) = unpack(fetcher, &folder.spool, &checkpoint).await
            && awaits_upload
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

/// Moves the files of a draft to the unstored checkpoints. A draft is a checkpoint that the
/// executor has not packed into chunks yet.
fn move_draft(spool: &Path, folder: &Path) -> io::Result<()> {
    let destination = destination_of(spool, &Draft::read(folder)?.manifest)?;
    for part in PARTS.iter().map(|part| folder.join(part)) {
        if part.exists() {
            move_into(&part, &destination)?;
        }
    }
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
    // The checkpoint's folder may hold blobs: the manifest, if several members have written the
    // checkpoint, and any chunks that an earlier version of bonfire has written.
    let local_blobs: Vec<_> = entries(&checkpoint_folder)
        .filter_map(|path| bonfire_domain::Digest::parse(path.file_name()?.to_str()?))
        .collect();
    let _pin = cache.pin(local_blobs.iter().copied().chain([digest]));

    for digest in local_blobs {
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
    let unpacked = restore::unpack(
        fetcher,
        &parts,
        &cached_checkpoint_dir(cache, digest),
        &|| Arc::new(|_| {}),
    )
    .await;

    let destination = destination_of(spool, &manifest);
    blocking(move || {
        let moved = unpacked
            .map_err(io::Error::other)
            .and_then(|()| fs::rename(&partial, destination?));
        moved.inspect_err(|_| drop(remove(&partial)))?;
        remove(&checkpoint_folder)
    })
    .await
}
