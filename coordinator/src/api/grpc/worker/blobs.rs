//! Finds the blobs that a worker's events refer to, and handles events whose blobs are missing.

use bonfire_domain::dataset::{BlobRef, PreparedManifest};
use bonfire_domain::messages::order::WorkerEvent;
use bonfire_domain::{AttemptId, Digest};

/// An event with its sequence number.
pub(super) type NumberedEvent = (u64, WorkerEvent);

/// A checkpoint whose blobs are not all stored.
pub(super) struct IncompleteCheckpoint {
    pub(super) id: AttemptId,
    pub(super) missing_chunks: Vec<Digest>,
}

/// The blobs that an event refers to. `None` if the event's manifest is invalid.
pub(super) fn blobs_of(event: &WorkerEvent) -> Option<Vec<BlobRef>> {
    Some(match event {
        WorkerEvent::Checkpointed { checkpoint, .. } => checkpoint.blobs().copied().collect(),
        WorkerEvent::Prepared { manifest, .. } => {
            let manifest = serde_json::from_str::<PreparedManifest>(manifest).ok()?;
            manifest.blobs().collect()
        }
        WorkerEvent::Kept { files, .. } | WorkerEvent::KeptLarge { files, .. } => {
            files.iter().map(|(_, blob)| *blob).collect()
        }
        _ => Vec::new(),
    })
}

/// Splits events into those that can be forwarded, and the checkpoints that lack blobs. Other
/// events that lack blobs lose their manifest, or the missing files. `missing` must be sorted.
pub(super) fn separate_incomplete(
    events: Vec<NumberedEvent>,
    missing: &[Digest],
) -> (Vec<NumberedEvent>, Vec<IncompleteCheckpoint>) {
    let is_missing = |digest: &Digest| missing.binary_search(digest).is_ok();
    let mut complete = Vec::new();
    let mut incomplete = Vec::new();

    for (sequence, mut event) in events {
        let digests = |blobs: Vec<BlobRef>| blobs.into_iter().map(|blob| blob.digest);
        let missing_chunks: Option<Vec<Digest>> =
            blobs_of(&event).map(|blobs| digests(blobs).filter(is_missing).collect());
        match (&mut event, missing_chunks) {
            (_, Some(missing_chunks)) if missing_chunks.is_empty() => {}
            (WorkerEvent::Checkpointed { id, .. }, Some(missing_chunks)) => {
                incomplete.push(IncompleteCheckpoint {
                    id: *id,
                    missing_chunks,
                });
                continue;
            }
            (WorkerEvent::Prepared { manifest, .. }, _) => manifest.clear(),
            (WorkerEvent::Kept { id, files } | WorkerEvent::KeptLarge { id, files, .. }, _) => {
                for (name, _) in files.extract_if(.., |(_, blob)| is_missing(&blob.digest)) {
                    tracing::warn!(
                        number = id.trial.number,
                        file = name,
                        "a file of a trial is missing and is not kept"
                    );
                }
            }
            _ => {}
        }

        complete.push((sequence, event));
    }

    (complete, incomplete)
}
