//! What the replicated state remembers for [alerts](crate::view::alerts).

use serde::{Deserialize, Serialize};

use crate::id::WallMs;
use crate::model::worker::WorkerInfo;

/// A worker that was lost, and has not come back.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LostWorker {
    pub info: WorkerInfo,
    pub reason: String,
    pub at: WallMs,
}

/// Identifies an alert that a webhook has accepted. The receiver `sweep-ID`, with an event as the
/// key, instead identifies a message about the end of that sweep which is still due.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SentAlertId {
    /// Made from a digest of the webhook's address, because the address is a secret.
    pub receiver: String,
    /// See [`AlertDocument::key`](crate::view::alerts::AlertDocument::key).
    pub key: String,
}
