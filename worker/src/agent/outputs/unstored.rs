//! Turns checkpoints that did not reach the fleet back into files. The program may have overwritten or deleted its own files since.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::PathBuf;

use bonfire_domain::checkpoint::CheckpointManifest;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::outputs::AttemptFacts;
use bonfire_launch::files::{blob_of, remove};

use super::blocking;
use super::folder::Folder;
use super::list::UNSTORED;
use crate::agent::blobs::fetcher::BlobFetcher;
use crate::protocol::spool::{PackedCheckpoint, packed_checkpoints};

/// If a checkpoint cannot be unpacked, its chunks stay, and are outputs themselves.
pub(super) async fn unpack_all(fetcher: &BlobFetcher, folder: &Folder, facts: &AttemptFacts) {
    for checkpoint in packed_checkpoints(&folder.spool) {
        // An uploaded checkpoint has no folder any more. But the coordinator has ignored its event if the worker counted as lost.
        let is_waiting = folder.spool.join(&checkpoint.folder).exists();
        if (is_waiting || Some(checkpoint.step) > facts.newest_step)
            && let Err(error) = unpack(fetcher, folder, &checkpoint).await
            && is_waiting
        {
            tracing::warn!(step = checkpoint.step, %error, "cannot unpack a checkpoint that was not stored; its chunks are kept");
        }
    }
}

async fn unpack(
    fetcher: &BlobFetcher,
    folder: &Folder,
    checkpoint: &PackedCheckpoint,
) -> io::Result<()> {
    let own = folder.spool.join(&checkpoint.folder);
    let manifest = fs::read(find(fetcher, &own, checkpoint.manifest).await?)?;
    let manifest: CheckpointManifest = serde_json::from_slice(&manifest)?;
    let _pin = fetcher.cache.pin(
        manifest
            .parts
            .iter()
            .flat_map(|part| &part.chunks)
            .map(|chunk| chunk.digest)
            .collect::<Vec<_>>(),
    );
    let mut parts = Vec::new();
    for part in &manifest.parts {
        let mut chunks = Vec::new();
        for chunk in &part.chunks {
            chunks.push((*chunk, find(fetcher, &own, *chunk).await?));
        }
        parts.push(Chunks {
            rest: chunks.into_iter(),
            current: None,
        });
    }
    let (partial, unstored) = (folder.spool.join("unpacking"), folder.spool.join(UNSTORED));
    blocking(move || {
        let name = format!("epoch-{}-step-{}", manifest.epoch, manifest.step);
        let unpacked = remove(&partial).and_then(|()| {
            parts
                .into_iter()
                .try_for_each(|part| tar::Archive::new(part).unpack(&partial))
        });
        let moved = unpacked
            .and_then(|()| fs::create_dir_all(&unstored))
            .and_then(|()| fs::rename(&partial, unstored.join(name)));
        moved.inspect_err(|_| drop(remove(&partial)))?;
        remove(&own)
    })
    .await
}

/// The file of a blob: in the checkpoint's own folder, or in the cache.
async fn find(fetcher: &BlobFetcher, own: &std::path::Path, blob: BlobRef) -> io::Result<PathBuf> {
    let path = own.join(blob.digest.hex());
    if path.exists() {
        return Ok(path);
    }
    fetcher.fetch(blob, false).await.map_err(io::Error::other)?;
    Ok(fetcher.cache.path(blob.digest))
}

/// Reads chunks one after the other. Checks each one first, because the machine may have lost its power before it had written the chunk.
struct Chunks {
    rest: std::vec::IntoIter<(BlobRef, PathBuf)>,
    current: Option<File>,
}

impl Read for Chunks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self
                .current
                .as_mut()
                .map_or(Ok(0), |file| file.read(buffer))?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            let Some((blob, path)) = self.rest.next() else {
                return Ok(0);
            };
            if blob_of(&path)? != blob {
                return Err(io::Error::other(format!(
                    "the chunk {} is damaged",
                    blob.digest.short()
                )));
            }
            self.current = Some(File::open(path)?);
        }
    }
}
