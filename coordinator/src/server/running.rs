//! The handle of a coordinator that has started.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bonfire_proto::Token;
use tokio::task::JoinHandle;

use crate::app::{App, View};
use crate::config::error::RunError;
use crate::controllers::pools::PoolsHandle;

/// Time between two checks whether all unused blobs have been deleted.
const DELETION_CHECK_PAUSE: Duration = Duration::from_millis(10);

/// A running coordinator.
#[derive(Debug)]
pub struct RunningCoordinator {
    /// The address on which the coordinator listens.
    pub address: SocketAddr,
    /// The fleet's token at the start. Must not appear in logs.
    pub token: Token,
    /// The token for workers, from the file [`crate::WORKER_TOKEN`]. `None` if the coordinator runs
    /// inside a CLI command, or the file cannot be written.
    pub worker_token: Option<Token>,
    /// The absolute path of the coordinator's data directory.
    pub data: PathBuf,
    /// `None` if there are several coordinators, because the main loop is then replaced whenever
    /// this coordinator loses leadership.
    pub(crate) app: Option<App>,
    /// `None` if there are several coordinators.
    pub(crate) pools: Option<PoolsHandle>,
    pub(crate) handle: JoinHandle<Result<(), RunError>>,
}

impl RunningCoordinator {
    /// Waits until unused blobs are deleted, but not longer than `timeout`. The remaining blobs are
    /// deleted after the next start.
    pub async fn finish_deletions(&self, timeout: Duration) {
        let is_done = |view: &View<'_>| {
            let blobs = view.cluster.library().blobs();
            blobs.garbage().is_empty() && blobs.marked_blobs().is_empty()
        };
        let Some(app) = &self.app else {
            return;
        };
        let done = async {
            while let Ok(false) = app.read(is_done).await {
                tokio::time::sleep(DELETION_CHECK_PAUSE).await;
            }
        };
        let _ = tokio::time::timeout(timeout, done).await;
    }

    /// Ends the jobs of all pools, and waits until they are gone. Returns the jobs that are left
    /// after `timeout`.
    pub async fn release_pools(&self, timeout: Duration) -> Vec<String> {
        match &self.pools {
            Some(pools) => pools.release(timeout).await,
            None => Vec::new(),
        }
    }

    /// Waits until the coordinator has ended.
    ///
    /// # Errors
    /// [`RunError`] if the coordinator ended because of an error.
    pub async fn join(self) -> Result<(), RunError> {
        self.handle.await.unwrap_or(Err(RunError::Panicked))
    }
}
