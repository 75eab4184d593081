//! Reference counts of blobs, and their deletion in two commands.
//!
//! `MarkForDeletion` marks blobs that nothing refers to. While a blob is marked, commands that
//! refer to the blob are refused, so the leader can safely delete the blob on every node. `Deleted`
//! removes the marks, and the blobs may then be uploaded again.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::reference_counts::ReferenceCounts;
use crate::id::Digest;
use crate::messages::effect::{Effect, Refusal};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Blobs {
    references: ReferenceCounts,
    /// Blobs that nothing refers to, and that are not yet marked for deletion.
    garbage: BTreeSet<Digest>,
    /// Blobs that are marked for deletion.
    marked_blobs: BTreeSet<Digest>,
}

impl Blobs {
    pub fn is_referenced(&self, digest: &Digest) -> bool {
        self.references.contains(digest)
    }

    pub fn is_marked_for_deletion(&self, digest: &Digest) -> bool {
        self.marked_blobs.contains(digest)
    }

    /// Blobs that nothing refers to, and that are not yet marked for deletion.
    pub fn garbage(&self) -> &BTreeSet<Digest> {
        &self.garbage
    }

    /// Blobs that are marked for deletion.
    pub fn marked_blobs(&self) -> &BTreeSet<Digest> {
        &self.marked_blobs
    }

    /// All referenced blobs, each with its reference count.
    pub fn referenced(&self) -> impl Iterator<Item = (&Digest, u32)> {
        self.references.iter()
    }

    pub(in crate::cluster) fn marked_among(&self, digests: &[Digest]) -> Vec<Digest> {
        digests
            .iter()
            .filter(|d| self.marked_blobs.contains(d))
            .copied()
            .collect()
    }

    pub(in crate::cluster) fn add_references(&mut self, digests: &[Digest]) {
        for digest in digests {
            self.references.add(*digest);
            self.garbage.remove(digest);
        }
    }

    /// Adds references to blobs. Adds none if any of the blobs is marked for deletion.
    pub(in crate::cluster) fn try_add_references(
        &mut self,
        digests: &[Digest],
    ) -> Result<(), Refusal> {
        let chunks = self.marked_among(digests).len() as u32;
        if chunks > 0 {
            return Err(Refusal::BeingDeleted { chunks });
        }
        self.add_references(digests);
        Ok(())
    }

    /// Removes references. A blob that loses its last reference becomes garbage.
    pub(in crate::cluster) fn release(&mut self, digests: &[Digest]) {
        for digest in digests {
            if self.references.remove(digest) {
                self.garbage.insert(*digest);
            }
        }
    }

    /// Takes these blobs out of the garbage, so that they count as uploads that nothing refers to
    /// yet. Such an upload is deleted only when it is old.
    pub(in crate::cluster) fn spare(&mut self, digests: &[Digest]) {
        for digest in digests {
            self.garbage.remove(digest);
        }
    }

    /// Removes the marks of blobs that have been deleted.
    pub(in crate::cluster) fn forget_marked(&mut self, digests: &[Digest]) {
        for digest in digests {
            self.marked_blobs.remove(digest);
        }
    }

    /// Marks these blobs for deletion, except blobs that are referenced again.
    pub(in crate::cluster) fn mark_for_deletion(&mut self, chunks: Vec<Digest>) -> Vec<Effect> {
        let chunks: Vec<Digest> = chunks
            .into_iter()
            .filter(|d| !self.references.contains(d))
            .collect();
        for digest in &chunks {
            self.garbage.remove(digest);
            self.marked_blobs.insert(*digest);
        }
        vec![Effect::MarkedForDeletion { chunks }]
    }
}
