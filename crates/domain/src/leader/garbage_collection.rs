//! Deletes blobs that nothing refers to, unless an upload has claimed them.
//!
//! When several workers each write a part of one checkpoint, they keep no copies of their parts, so
//! they could not send a deleted blob again. These workers claim each blob instead. A claim lasts
//! until a checkpoint of the attempt refers to the blob, or the attempt ends. A new leader starts
//! without claims.

use std::collections::BTreeMap;

use super::{Action, Leader, Pending};
use crate::cluster::Cluster;
use crate::id::{AttemptId, Digest};
use crate::messages::command::Command;
use crate::messages::order::WorkerEvent;

/// Maximum number of claims of an attempt. Further blobs are not protected.
const CLAIMS_MAX: usize = 1 << 20;

/// The claimed blobs of an attempt, each with the step of the trial's newest checkpoint at the time
/// of the claim.
pub(super) type BlobClaims = BTreeMap<Digest, Option<u64>>;

/// The blobs that a reported checkpoint refers to.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct PublishedBlobs {
    id: AttemptId,
    step: u64,
    digests: Vec<Digest>,
}

impl Leader {
    /// Whether a blob is being deleted, or is about to be. An upload must wait for the deletion,
    /// and then send the blob.
    pub fn is_deleting(&self, cluster: &Cluster, digest: &Digest) -> bool {
        let blobs = cluster.library().blobs();
        blobs.is_marked_for_deletion(digest)
            || (blobs.garbage().contains(digest) && !self.is_claimed(digest))
    }

    fn is_claimed(&self, digest: &Digest) -> bool {
        self.claims
            .values()
            .any(|claims| claims.contains_key(digest))
    }

    pub(super) fn claim_blob(&mut self, cluster: &Cluster, id: AttemptId, digest: Digest) {
        let Some(trial) = cluster.current(id) else {
            return;
        };

        // It is too late to claim garbage: the command that marks it for deletion may already have
        // been proposed.
        let blobs = cluster.library().blobs();
        if blobs.garbage().contains(&digest) && !self.is_claimed(&digest) {
            return;
        }

        let claims = self.claims.entry(id.without_member()).or_default();
        if claims.len() < CLAIMS_MAX {
            claims.insert(digest, trial.last_checkpoint().map(|last| last.step));
        }
    }

    /// Releases the claims on the blobs of the checkpoints that a log entry has published.
    pub(super) fn release_claims(&mut self, cluster: &Cluster, published: &[PublishedBlobs]) {
        for checkpoint in published {
            let last = cluster
                .current(checkpoint.id)
                .and_then(|trial| trial.last_checkpoint());
            // If the trial does not have this checkpoint yet, the event was postponed and will be
            // sent again.
            if last.is_some_and(|last| last.step >= checkpoint.step)
                && let Some(claims) = self.claims.get_mut(&checkpoint.id)
            {
                for digest in &checkpoint.digests {
                    // A repeated event must not end a later claim of the same blob.
                    if claims
                        .get(digest)
                        .is_some_and(|claimed_at_step| *claimed_at_step < Some(checkpoint.step))
                    {
                        claims.remove(digest);
                    }
                }
            }
        }
    }

    /// The blobs that an event would publish, if the event's attempt has claims.
    pub(super) fn published_blobs(&self, event: &WorkerEvent) -> Option<PublishedBlobs> {
        let WorkerEvent::Checkpointed { id, checkpoint } = event else {
            return None;
        };
        let id = id.without_member();
        self.claims.contains_key(&id).then(|| PublishedBlobs {
            id,
            step: checkpoint.step,
            digests: checkpoint.blobs().map(|blob| blob.digest).collect(),
        })
    }

    pub(super) fn mark_garbage(&mut self, cluster: &Cluster) -> Vec<Action> {
        self.claims.retain(|id, _| cluster.current(*id).is_some());
        let is_busy = self.deleting || self.pending.values().any(|p| p.marks_garbage);
        let garbage = cluster.library().blobs().garbage();
        let chunks: Vec<Digest> = garbage
            .iter()
            .filter(|digest| !self.is_claimed(digest))
            .take(self.config.marked_blobs_max)
            .copied()
            .collect();
        if is_busy || chunks.is_empty() {
            return vec![];
        }

        let pending = Pending {
            marks_garbage: true,
            ..Pending::default()
        };
        vec![self.propose(vec![Command::MarkForDeletion { chunks }], pending)]
    }

    pub(super) fn report_deleted(&mut self, chunks: Vec<Digest>) -> Action {
        let pending = Pending {
            deleted: chunks.clone(),
            ..Pending::default()
        };
        self.propose(vec![Command::Deleted { chunks }], pending)
    }

    pub(super) fn delete_marked(&mut self, cluster: &Cluster) -> Vec<Action> {
        let chunks: Vec<_> = cluster
            .library()
            .blobs()
            .marked_blobs()
            .iter()
            .copied()
            .collect();
        if chunks.is_empty() {
            return vec![];
        }
        self.deleting = true;
        vec![Action::DeleteBlobs { chunks }]
    }
}
