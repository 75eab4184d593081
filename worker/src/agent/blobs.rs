//! Caches, downloads and uploads blobs on this machine, for the agent and for its executors.

pub mod archive;
pub mod cache;
pub mod fetcher;
pub mod in_place;
pub mod pieces;
pub mod publish;
pub mod server;
pub mod watch;

use std::path::Path;

use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};

use self::cache::Cache;
use self::fetcher::FetchError;

/// Runs a cache operation on a blocking thread, because the operation may read the disk.
pub async fn on_cache<T: Send + 'static>(
    cache: &Cache,
    call: impl FnOnce(&Cache) -> T + Send + 'static,
) -> Result<T, AttemptEnd> {
    let cache = cache.clone();
    let result = blocking(move || call(&cache)).await;
    result.map_err(|error| failed(Failure::Io, error))
}

/// Runs `work` on a thread that may block.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, FetchError> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|_| FetchError::ShuttingDown)
}

/// Deletes a folder, if it exists. Errors are ignored, because the next start of the worker deletes
/// what is left.
pub async fn remove(dir: &Path) {
    let _ = tokio::fs::remove_dir_all(dir).await;
}
