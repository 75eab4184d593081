//! Blob storage: where blobs are kept, which blobs are in use, and how unused blobs are deleted.

pub(crate) mod backup;
mod checkpoint_files;
pub(crate) mod janitor;
pub(crate) mod missing_blobs;
mod packed_outputs;
pub(crate) mod places;
pub(crate) mod references;
mod reservations;
pub(crate) mod store;

use std::sync::Arc;

use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_records::RunsError;
use bonfire_store::LocalBlobs;
use tokio::sync::{RwLock, RwLockReadGuard};

use crate::app::AppError;
use crate::config::store::{FaultKind, StoreFault};
use crate::tracking::runs::Runs;
use missing_blobs::BlobStores;
use store::Store;

/// The blobs of a leader, on its disk or in an object store. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Blobs {
    /// The blobs on the local disk. With an object store, these are only the segments of metrics.
    pub(crate) local: LocalBlobs,
    pub(crate) store: Option<Store>,
    pub(crate) checks: BlobChecks,
    pub(crate) reservations: reservations::Reservations,
    manifests: packed_outputs::ManifestCache,
    /// Holds the artifacts of MLflow runs, unless there is an object store.
    runs: Runs,
}

impl Blobs {
    pub(crate) fn new(local: LocalBlobs, runs: Runs, store: Option<Store>) -> Blobs {
        Blobs {
            local,
            store,
            checks: BlobChecks::default(),
            reservations: Default::default(),
            manifests: Default::default(),
            runs,
        }
    }

    /// The blobs that are missing, are known to be damaged, or have another size.
    pub(crate) async fn missing(&self, blobs: Vec<BlobRef>) -> Result<Vec<Digest>, StoreFault> {
        if let Some(store) = &self.store {
            let missing = store.missing(blobs).await;
            return missing.inspect_err(|fault| store.report(&fault.to_string()));
        }
        let local = self.local.clone();
        tokio::task::spawn_blocking(move || local.missing(&blobs))
            .await
            .map_err(StoreFault::unavailable)
    }

    /// Reads a small file of a run, and checks its digest.
    pub(crate) async fn read_run_file(&self, digest: Digest) -> Result<Vec<u8>, StoreFault> {
        let Some(store) = &self.store else {
            let files = self.runs.files().clone();
            return tokio::task::spawn_blocking(move || files.read(digest))
                .await
                .map_err(StoreFault::unavailable)?
                .map_err(|e| StoreFault::new(FaultKind::Damaged, e.to_string()));
        };

        let mut reader = store.read_file(digest).await?;
        let mut bytes = Vec::new();
        while let Some(chunk) = reader.next().await? {
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    }

    /// The blob stores that each coordinator keeps on its own disk.
    pub(crate) fn local_stores(&self) -> BlobStores {
        BlobStores::new(&self.local, &self.runs, self.store.is_some())
    }
}

/// Makes sure that a command is refused if one of its blobs is deleted after the blob's existence
/// was checked.
///
/// Each check calls [`BlobChecks::begin`] and keeps the guard until its command is queued. After a
/// deletion, [`BlobChecks::wait_for_all`] waits for these guards. Only then is the main loop told
/// of the deletion. So a command with an outdated check is applied while its blobs are still marked
/// for deletion, and a command that names a marked blob is refused.
#[derive(Clone, Default)]
pub(crate) struct BlobChecks(Arc<RwLock<()>>);

impl BlobChecks {
    /// Begins a check. It lasts until the guard is dropped.
    pub(crate) async fn begin(&self) -> RwLockReadGuard<'_, ()> {
        self.0.read().await
    }

    /// Waits until all checks that have begun are done.
    pub(crate) async fn wait_for_all(&self) {
        drop(self.0.write().await);
    }
}

impl From<AppError> for StoreFault {
    fn from(error: AppError) -> StoreFault {
        StoreFault::unavailable(error)
    }
}

impl From<RunsError> for StoreFault {
    fn from(error: RunsError) -> StoreFault {
        StoreFault::unavailable(error)
    }
}
