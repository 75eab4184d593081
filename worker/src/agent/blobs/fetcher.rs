//! Downloads and uploads blobs. While the coordinator is unreachable, calls are retried until the
//! caller gives up.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::checkpoint::CHUNK_BYTES;
use bonfire_domain::{AttemptId, Digest};
use bonfire_proto::backoff::Backoff;
use bonfire_proto::client::ClientError;
use bonfire_proto::wire::UNUSED_QUERY_BLOBS_MAX;
use bonfire_runtime::machine::remedy;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::cache::Cache;
use crate::agent::link::{Upstream, coordinator_left, current_coordinator};

/// Time between two deletions of cached blobs that the coordinator no longer uses.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(5);
/// Blobs that were used within this time are not deleted, because their checkpoint may not be in
/// the coordinator's log yet.
const IDLE_MIN: Duration = Duration::from_secs(20);
/// A call that cannot connect is logged after this time. `link.rs` warns at once if the coordinator
/// is down, but a coordinator may also refuse only new connections.
const UNREACHABLE_LOGGED_AFTER: Duration = Duration::from_secs(10);

/// Why a blob could not be transferred, after all retries.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The coordinator has no intact copy of this blob.
    #[error("blob {}: {reason}", digest.short())]
    Gone { digest: Digest, reason: String },
    #[error("cannot store blob {}: {source}", digest.short())]
    Disk { digest: Digest, source: io::Error },
    #[error("the files of a checkpoint: {0}")]
    Files(io::Error),
    /// A file of an in-place dataset has changed, or cannot be read.
    #[error("{0}")]
    InPlace(String),
    #[error("{0}")]
    Call(ClientError),
    #[error("the worker is shutting down")]
    ShuttingDown,
}

/// The cache, with a connection to the coordinator.
#[derive(Clone)]
pub struct BlobFetcher {
    pub cache: Cache,
    pub upstream: watch::Receiver<Option<Upstream>>,
    seed: u64,
    /// The bytes of files that all clones have uploaded.
    pub sent_bytes: Arc<AtomicU64>,
    /// The bytes that are still to be uploaded. A task that wants this count gives its clone a
    /// counter of its own.
    pub left_bytes: Arc<AtomicU64>,
    /// The coordinator keeps uploaded blobs for this attempt until a checkpoint uses them. That is
    /// needed because the worker keeps no copies of these blobs.
    pub claimant: Option<AttemptId>,
    on_progress: Option<Arc<dyn Fn(u64) + Send + Sync>>,
}

impl BlobFetcher {
    pub fn new(
        cache: Cache,
        upstream: watch::Receiver<Option<Upstream>>,
        seed: u64,
    ) -> BlobFetcher {
        BlobFetcher {
            cache,
            upstream,
            seed,
            sent_bytes: Arc::default(),
            left_bytes: Arc::default(),
            claimant: None,
            on_progress: None,
        }
    }

    /// Returns a clone whose transfers each call `on_progress` with the offset that they have
    /// reached in their blob.
    pub fn with_progress(&self, on_progress: impl Fn(u64) + Send + Sync + 'static) -> BlobFetcher {
        BlobFetcher {
            on_progress: Some(Arc::new(on_progress)),
            ..self.clone()
        }
    }

    /// Retries a call until the coordinator answers.
    ///
    /// # Errors
    /// [`FetchError::Call`] for errors that a retry cannot solve.
    pub async fn call<T, F>(&self, mut request: impl FnMut(Upstream) -> F) -> Result<T, FetchError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let mut upstream = self.upstream.clone();
        let mut backoff = Backoff::for_network(self.seed);
        let started = Instant::now();
        let mut is_logged = false;
        loop {
            let mut coordinator = current_coordinator(&mut upstream)
                .await
                .ok_or(FetchError::ShuttingDown)?;
            coordinator.blobs = coordinator.blobs.claiming_for(self.claimant);
            if let Some(on_progress) = &self.on_progress {
                coordinator.blobs = coordinator.blobs.with_progress(Arc::clone(on_progress));
            }

            let result = tokio::select! {
                biased;
                result = request(coordinator) => result,
                () = coordinator_left(upstream.clone()) => continue,
            };
            match result {
                Err(error) if error.is_temporary() => {
                    if let ClientError::Full { is_local, .. } = error {
                        self.evict_unpinned(is_local).await;
                    }
                    if !is_logged && let Some(error) = retry_warning(&error, started) {
                        tracing::warn!(%error, "a call to the coordinator failed; trying again");
                        is_logged = true;
                    }
                    tokio::time::sleep(backoff.pause()).await;
                }
                other => return other.map_err(FetchError::Call),
            }
        }
    }

    /// Reads and checks a small blob of at most `bytes_max` bytes.
    ///
    /// # Errors
    /// [`FetchError::Gone`] if there is no intact copy.
    pub async fn read(&self, digest: Digest, bytes_max: u64) -> Result<bytes::Bytes, FetchError> {
        let result = self
            .call(|coordinator| async move { coordinator.blobs.get(digest, bytes_max).await })
            .await;
        result.map_err(|error| blob_error(digest, error))
    }

    /// Downloads a blob into the cache, unless it is already there.
    ///
    /// `recheck`: verify the digest of a cached file even if it was verified before. A small file
    /// is then not synced to disk after its download, because the check would find damage from a
    /// crash.
    ///
    /// # Errors
    /// [`FetchError::Gone`] if there is no intact copy; [`FetchError::Disk`].
    pub async fn fetch(&self, blob: BlobRef, recheck: bool) -> Result<(), FetchError> {
        let lock = self.cache.transfer_lock(blob.digest);
        let _guard = lock.lock().await;
        if self.has_intact(blob, recheck).await {
            return Ok(());
        }

        let path = &self.cache.path(blob.digest);
        let result = self.call(|coordinator| async move {
            if !recheck || blob.bytes > CHUNK_BYTES as u64 {
                return coordinator.blobs.get_file(blob.digest, path).await;
            }
            let bytes = coordinator.blobs.get(blob.digest, blob.bytes).await?;
            let part = path.with_extension("part");
            let stored = match tokio::fs::write(&part, &bytes).await {
                Ok(()) => tokio::fs::rename(&part, path).await,
                error => error,
            };
            stored.map_err(|e| ClientError::local(path, &e))
        });
        result
            .await
            .map_err(|error| blob_error(blob.digest, error))?;

        self.cache.register(blob);
        Ok(())
    }

    /// Downloads a blob into a file, at `offset`.
    ///
    /// # Errors
    /// As for [`BlobFetcher::fetch`].
    pub async fn fetch_into(
        &self,
        blob: BlobRef,
        path: &Path,
        offset: u64,
    ) -> Result<(), FetchError> {
        let get = self.call(|coordinator| async move {
            coordinator
                .blobs
                .get_into(blob.digest, path, offset..offset + blob.bytes)
                .await
        });
        get.await.map_err(|error| blob_error(blob.digest, error))
    }

    /// Calls [`Cache::has_intact`] on another thread, because that call may have to compute the
    /// digest.
    pub async fn has_intact(&self, blob: BlobRef, recheck: bool) -> bool {
        let cache = self.cache.clone();
        tokio::task::spawn_blocking(move || cache.has_intact(blob, recheck))
            .await
            .unwrap_or(false)
    }

    /// Deletes cached blobs, because a disk is full. `is_local`: whether the full disk is this
    /// machine's rather than the coordinator's.
    pub async fn evict_unpinned(&self, is_local: bool) {
        let cache = self.cache.clone();
        // Fails only while the worker is shutting down.
        let _ = tokio::task::spawn_blocking(move || cache.evict_unpinned(is_local)).await;
    }

    /// Regularly deletes cached blobs that the coordinator does not use any more. Also shrinks the
    /// cache if it is too large, because attempts that have ended no longer need their blobs.
    /// Returns when the worker is shutting down.
    pub async fn delete_unused(self) {
        let mut upstream = self.upstream.clone();
        loop {
            tokio::time::sleep(CLEANUP_INTERVAL).await;
            let cache = self.cache.clone();
            let clean = move || cache.shrink().and_then(|_| cache.idle(IDLE_MIN));
            let idle = tokio::task::spawn_blocking(clean)
                .await
                .ok()
                .and_then(Result::ok)
                .unwrap_or_default();

            for blobs in idle.chunks(UNUSED_QUERY_BLOBS_MAX) {
                let Some(coordinator) = current_coordinator(&mut upstream).await else {
                    return;
                };
                let unused = coordinator.fleet.find_unused(blobs.to_vec()).await;
                let Ok(unused) = unused else { break };
                let cache = self.cache.clone();
                let delete = move || {
                    cache.delete(&unused);
                    cache.delete_derived(&unused);
                };
                let _ = tokio::task::spawn_blocking(delete).await;
            }
        }
    }

    /// Calls `transfer` for each blob, several at a time, and returns the results in the same
    /// order. Ends at the first error.
    pub async fn transfer_all<B, T: Send + 'static, F>(
        &self,
        blobs: Vec<B>,
        transfer: impl Fn(BlobFetcher, B) -> F,
    ) -> Result<Vec<T>, FetchError>
    where
        F: Future<Output = Result<T, FetchError>> + Send + 'static,
    {
        let mut blobs = blobs.into_iter().enumerate();
        let mut running = JoinSet::new();
        let mut results = std::collections::BTreeMap::new();
        loop {
            let limit = self
                .upstream
                .borrow()
                .as_ref()
                .map_or(1, |coordinator| coordinator.blobs.transfers_max());
            for (index, blob) in blobs.by_ref().take(limit.saturating_sub(running.len())) {
                let transfer = transfer(self.clone(), blob);
                running.spawn(async move { Ok((index, transfer.await?)) });
            }

            let Some(joined) = running.join_next().await else {
                return Ok(results.into_values().collect());
            };
            let (index, result) = joined.unwrap_or(Err(FetchError::ShuttingDown))?;
            results.insert(index, result);
        }
    }

    /// Uploads a file, unless the coordinator already has it.
    ///
    /// # Errors
    /// [`FetchError::Call`]: the file does not match its digest, or cannot be read.
    pub async fn upload(&self, digest: Digest, path: &Path) -> Result<(), FetchError> {
        let bytes = tokio::fs::metadata(path).await.map_or(0, |file| file.len());
        self.upload_range(digest, path, 0..bytes).await
    }

    /// Like [`BlobFetcher::upload`], for a part of a file.
    pub async fn upload_range(
        &self,
        digest: Digest,
        path: &Path,
        range: Range<u64>,
    ) -> Result<(), FetchError> {
        let count_progress = self.upload_counter();
        let put = self.call(|coordinator| {
            let blobs = coordinator.blobs.with_progress(Arc::clone(&count_progress));
            let range = range.clone();
            async move { blobs.put_range(digest, path, range).await }
        });
        put.await?;
        count_progress(range.end - range.start);
        // The bytes may have waited in network buffers, so the response also counts as progress.
        self.sent_bytes.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Like [`BlobFetcher::upload`], for bytes in memory.
    pub async fn upload_bytes(&self, content: Vec<u8>) -> Result<BlobRef, FetchError> {
        let count_progress = self.upload_counter();
        let bytes = content.len() as u64;
        let content = bytes::Bytes::from(content);
        let put = self.call(|coordinator| {
            let blobs = coordinator.blobs.with_progress(Arc::clone(&count_progress));
            let content = content.clone();
            async move { blobs.put(content).await }
        });
        let digest = put.await?;
        count_progress(bytes);
        Ok(BlobRef { digest, bytes })
    }

    /// Returns a callback that updates the byte counters from the offset that the upload of one
    /// blob has reached.
    fn upload_counter(&self) -> Arc<dyn Fn(u64) + Send + Sync> {
        let sent_bytes = Arc::clone(&self.sent_bytes);
        let remaining_bytes = Arc::clone(&self.left_bytes);
        let highest_position = AtomicU64::new(0);
        let on_progress = self.on_progress.clone();

        // Bytes that are sent again do not count as progress.
        Arc::new(move |position| {
            let new_bytes =
                position.saturating_sub(highest_position.fetch_max(position, Ordering::Relaxed));
            sent_bytes.fetch_add(new_bytes, Ordering::Relaxed);
            if let Some(on_progress) = &on_progress {
                on_progress(position);
            }
            remaining_bytes.fetch_sub(
                new_bytes.min(remaining_bytes.load(Ordering::Relaxed)),
                Ordering::Relaxed,
            );
        })
    }
}

/// The text to log for a temporary error of a call that began at `started`, if any.
fn retry_warning(error: &ClientError, started: Instant) -> Option<String> {
    match error {
        ClientError::Full { is_local: true, .. } => None, // `watch.rs` warns of a full disk
        ClientError::Unreachable { .. } if started.elapsed() < UNREACHABLE_LOGGED_AFTER => None,
        ClientError::Unreachable { .. } => Some(remedy::for_coordinator(&error.to_string())),
        _ => Some(error.to_string()),
    }
}
/// Classifies the error of a call as a lost blob or a local disk failure, where one of these
/// applies.
fn blob_error(digest: Digest, error: FetchError) -> FetchError {
    match error {
        // The disk of this machine has failed, not the blob.
        FetchError::Call(ClientError::Local(reason)) => FetchError::Disk {
            digest,
            source: io::Error::other(reason),
        },
        FetchError::Call(error @ (ClientError::NotFound(_) | ClientError::Damaged(_))) => {
            FetchError::Gone {
                digest,
                reason: error.to_string(),
            }
        }
        // After other errors, for example because the token was revoked, the blob may be intact.
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blob_is_not_gone_if_the_coordinator_cannot_send_it() {
        let digest = Digest::of(b"rows");
        let found = |error| blob_error(digest, FetchError::Call(error));
        let refused = found(ClientError::InvalidRequest("refused".into()));
        assert!(matches!(refused, FetchError::Call(_)));
        let failed = found(ClientError::Failed {
            reason: "too many open files".into(),
            retry: false,
        });
        assert!(matches!(failed, FetchError::Call(_)));
        let damaged = found(ClientError::Damaged("arrived damaged".into()));
        assert!(matches!(damaged, FetchError::Gone { .. }));
        let missing = found(ClientError::NotFound("no such blob".into()));
        assert!(matches!(missing, FetchError::Gone { .. }));
    }
}
