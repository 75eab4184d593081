//! Checks whether this coordinator, leader or not, reaches the object store.

use std::time::Duration;

use super::Store;
use super::owner::{Attachment, Marker};

/// A store that takes longer to answer counts as unreachable.
const TIMEOUT: Duration = Duration::from_secs(4);

impl Attachment {
    /// The check only reads, so that it leaves nothing behind in the store.
    pub(crate) async fn is_reachable(&self) -> bool {
        let Some(client) = &self.client else {
            return false;
        };
        let read = tokio::time::timeout(TIMEOUT, Marker::read(client)).await;
        matches!(read, Ok(Ok(_)))
    }
}

impl Store {
    pub(crate) async fn is_reachable(&self) -> bool {
        match self.lease() {
            Some(lease) => lease.parts.attachment.is_reachable().await,
            None => false,
        }
    }
}
