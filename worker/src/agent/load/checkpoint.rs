//! Downloads the checkpoint from which an attempt continues.

use std::io;
use std::sync::Arc;

use bonfire_domain::dataset::BlobRef;
use bonfire_domain::messages::order::{Activity, StartOrder};
use bonfire_domain::model::checkpoint::{CheckpointManifest, MANIFEST_BYTES_MAX};
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_runtime::protocol::draft::{PARTS, UNPACKED, UNPACKED_BESIDE};
use bonfire_runtime::protocol::frames::LocalCheckpoint;

use super::Loader;
use crate::agent::blobs::archive::restore::unpack;
use crate::agent::blobs::cache::Pin;
use crate::agent::blobs::fetcher::{BlobFetcher, FetchError};
use crate::agent::blobs::publish::cached_checkpoint_dir;
use crate::agent::blobs::remove;

impl Loader {
    /// Downloads the checkpoint, if the attempt continues from one.
    ///
    /// The files of a program are unpacked into the attempt's folder. The chunks of a built-in
    /// model stay in the cache.
    pub(super) async fn load_checkpoint(
        &self,
        order: &StartOrder,
        is_program: bool,
        pins: &mut Vec<Pin>,
    ) -> Result<Option<LocalCheckpoint>, AttemptEnd> {
        let Some((step, blob)) = order
            .from
            .as_ref()
            .and_then(|from| Some((from.step, from.manifest?)))
        else {
            return Ok(None);
        };

        let damaged = |text: String| failed(Failure::DamagedCheckpoint { step }, text);
        let from_error = |error: FetchError| match error {
            FetchError::Gone { .. } => damaged(error.to_string()),
            FetchError::Files(error) if error.kind() == io::ErrorKind::Other => {
                damaged(error.to_string())
            }
            // The checkpoint may be intact, for example if the disk of this machine is full.
            error => failed(Failure::Io, error),
        };

        // Attempts that resume from this checkpoint at the same time take turns, so that only the
        // first attempt fills the cache.
        let lock = self.fetcher.cache.transfer_lock(blob.digest);
        let (_guard, is_first_attempt) = match lock.try_lock() {
            Ok(guard) => (guard, true),
            Err(_) => (lock.lock().await, false),
        };

        let json = self
            .fetcher
            .read(blob.digest, MANIFEST_BYTES_MAX)
            .await
            .map_err(from_error)?;
        let manifest = CheckpointManifest::parse(&json)
            .map_err(|error| damaged(format!("its manifest is invalid: {error}")))?;

        let mut files = Vec::new();
        if !is_program {
            pins.push(
                self.fetcher
                    .cache
                    .pin(manifest.chunks().iter().map(|blob| blob.digest)),
            );
            self.fill_cache(&manifest, is_first_attempt)
                .await
                .map_err(from_error)?;
            files.extend(
                manifest
                    .chunks()
                    .into_iter()
                    .map(|blob| self.local_blob(blob)),
            );
        } else if manifest.parts.iter().all(|part| part.name != PARTS[0]) {
            return Err(damaged("it has no files".to_owned()));
        } else if self.members_before(order) == 0 {
            self.unpack_files(order, blob, &manifest)
                .await
                .map_err(from_error)?;
        }

        Ok(Some(LocalCheckpoint { manifest, files }))
    }

    async fn fill_cache(
        &self,
        manifest: &CheckpointManifest,
        is_first_attempt: bool,
    ) -> Result<(), FetchError> {
        let chunks: Vec<_> = manifest.chunks().into_iter().collect();
        let stage = Arc::new(self.progress.begin(
            Activity::DownloadingCheckpoint,
            chunks.iter().map(|blob| blob.bytes).sum(),
        ));
        let fetch = |fetcher: BlobFetcher, blob: BlobRef| {
            let count = stage.counter();
            async move {
                if is_first_attempt || !fetcher.has_intact(blob, false).await {
                    fetcher
                        .with_progress(count.clone())
                        .fetch(blob, true)
                        .await?;
                }
                count(blob.bytes);
                Ok(())
            }
        };
        self.fetcher.transfer_all(chunks, fetch).await.map(drop)
    }

    async fn unpack_files(
        &self,
        order: &StartOrder,
        blob: BlobRef,
        manifest: &CheckpointManifest,
    ) -> Result<(), FetchError> {
        let stage = Arc::new(self.progress.begin(
            Activity::DownloadingCheckpoint,
            manifest.parts.iter().map(|part| part.bytes).sum(),
        ));
        let _pin = self.fetcher.cache.pin([blob.digest]);
        let cached_files = cached_checkpoint_dir(&self.fetcher.cache, blob.digest);
        let folders = [UNPACKED, UNPACKED_BESIDE].map(|name| self.spool_of(order).join(name));
        for folder in &folders {
            remove(folder).await;
        }

        let parts: Vec<_> = manifest
            .parts
            .iter()
            .filter(|part| part.name.starts_with(PARTS[0]))
            .map(|part| (part, folders[usize::from(part.name != PARTS[0])].as_path()))
            .collect();
        unpack(&self.fetcher, &parts, &cached_files, &|| {
            Arc::new(stage.counter())
        })
        .await
    }
}
