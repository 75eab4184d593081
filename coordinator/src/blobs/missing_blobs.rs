//! Finds blobs that this coordinator lacks, because it was down or is new, and copies them from the
//! other coordinators.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bonfire_domain::{Cluster, Digest};
use bonfire_store::LocalBlobs;

use crate::app::App;
use crate::blobs::references::References;
use crate::replication::replicator::{BlobStore, Replicator};
use crate::tracking::runs::Runs;

/// Minimum time between two checks.
const CHECK_PAUSE_MIN: Duration = Duration::from_secs(2);
/// The pause between two checks is at least this many times as long as a check, which is slow if
/// there are many blobs. The time for copying does not count: otherwise an hour of copying would
/// delay the next check by two days.
const PAUSE_FACTOR: u32 = 50;

/// The two blob stores of a coordinator: for the fleet, and for files of runs.
#[derive(Clone)]
pub(crate) struct BlobStores {
    blobs: LocalBlobs,
    runs: Runs,
    /// With an object store, coordinators only keep segments of metrics.
    has_object_store: bool,
}

/// Digests of blobs, and the paths at which to store them.
type MissingBlobs = Vec<(Digest, PathBuf)>;
type MissingByStore = [(BlobStore, MissingBlobs); 2];

fn missing_from(
    store: &LocalBlobs,
    referenced_digests: impl Iterator<Item = Digest>,
) -> MissingBlobs {
    referenced_digests
        .filter(|digest| store.size(*digest).is_none())
        .map(|digest| (digest, store.path(digest)))
        .collect()
}

impl BlobStores {
    pub(crate) fn new(blobs: &LocalBlobs, runs: &Runs, has_object_store: bool) -> BlobStores {
        BlobStores {
            blobs: blobs.clone(),
            runs: runs.clone(),
            has_object_store,
        }
    }

    /// Blobs that are in use but missing on this coordinator.
    ///
    /// # Errors
    /// The database of runs cannot be read.
    pub(crate) async fn missing(&self, cluster: Cluster) -> Result<MissingByStore, String> {
        let used = if self.has_object_store {
            let segments = cluster.library().segments().values();
            References {
                segments: segments.map(|blob| blob.digest).collect(),
                ..References::default()
            }
        } else {
            References::read(cluster, &self.runs)
                .await
                .map_err(|e| e.to_string())?
        };

        let blobs = self.blobs.clone();
        let files = self.runs.files().clone();
        let result = tokio::task::spawn_blocking(move || {
            let fleet_digests = used.segments.into_iter().chain(used.blobs);
            [
                (BlobStore::Fleet, missing_from(&blobs, fleet_digests)),
                (
                    BlobStore::Runs,
                    missing_from(&files, used.files.into_iter()),
                ),
            ]
        });
        result.await.map_err(|e| e.to_string())
    }

    /// Like [`BlobStores::missing`], for the current state.
    pub(crate) async fn missing_now(&self, app: &App) -> Result<MissingByStore, String> {
        let cluster = app.snapshot().await.map_err(|e| e.to_string())?;
        self.missing(cluster).await
    }
}

/// Copies missing blobs. Returns each blob that could not be copied, with the number of peers that
/// lack it, too. See [`Replicator::fetch_blobs`].
pub(crate) async fn fetch(
    missing: MissingByStore,
    replicator: &Replicator,
) -> Vec<(Digest, usize)> {
    let mut unavailable = Vec::new();
    for (store, missing) in missing {
        if !missing.is_empty() {
            tracing::info!(
                blobs = missing.len(),
                "copying missing blobs from the other coordinators"
            );
        }
        unavailable.extend(replicator.fetch_blobs(store, missing).await);
    }
    unavailable
}

/// The digests of all missing blobs.
pub(crate) fn digests(missing: &[(BlobStore, MissingBlobs)]) -> Vec<Digest> {
    missing
        .iter()
        .flat_map(|(_, blobs)| blobs)
        .map(|(digest, _)| *digest)
        .collect()
}

/// Regularly copies missing blobs. Never returns.
///
/// Sets `has_caught_up` once no other coordinator has any of the blobs that are still missing.
pub(crate) async fn fetch_missing_regularly(
    stores: BlobStores,
    app: App,
    replicator: Replicator,
    has_caught_up: Arc<AtomicBool>,
) {
    loop {
        let start = Instant::now();
        let missing = stores.missing_now(&app).await;
        let pause = CHECK_PAUSE_MIN.max(start.elapsed() * PAUSE_FACTOR);
        // Errors are ignored, because the next check tries again.
        if let Ok(missing) = missing {
            let unavailable = fetch(missing, &replicator).await;
            let is_lost = |(_, peers_without_blob): &(Digest, usize)| {
                *peers_without_blob == replicator.peer_count()
            };
            has_caught_up.fetch_or(unavailable.iter().all(is_lost), Ordering::Relaxed);
        }
        tokio::time::sleep(pause).await;
    }
}
