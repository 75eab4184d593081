//! Reference counts of blobs, and their deletion in two commands.
//!
//! `Condemn` marks blobs that nothing refers to for deletion. While they are condemned, commands that refer to them are refused, so the
//! leader can delete them on every node. `Deleted` removes the marks, and the blobs may be uploaded again.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::reference_counts::ReferenceCounts;
use crate::effect::{Effect, Refusal};
use crate::id::Digest;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Blobs {
    references: ReferenceCounts,
    /// Blobs that nothing refers to, before they are condemned.
    garbage: BTreeSet<Digest>,
    /// Blobs that are marked for deletion.
    condemned: BTreeSet<Digest>,
}

impl Blobs {
    pub fn is_referenced(&self, digest: &Digest) -> bool {
        self.references.contains(digest)
    }

    pub fn is_condemned(&self, digest: &Digest) -> bool {
        self.condemned.contains(digest)
    }

    /// Blobs that nothing refers to, to be condemned.
    pub fn garbage(&self) -> &BTreeSet<Digest> {
        &self.garbage
    }

    /// Blobs that are marked for deletion.
    pub fn condemned(&self) -> &BTreeSet<Digest> {
        &self.condemned
    }

    /// All blobs with references, and their number.
    pub fn referenced(&self) -> impl Iterator<Item = (&Digest, u32)> {
        self.references.iter()
    }

    pub(super) fn condemned_among(&self, digests: &[Digest]) -> Vec<Digest> {
        digests
            .iter()
            .filter(|d| self.condemned.contains(d))
            .copied()
            .collect()
    }

    pub(super) fn add_references(&mut self, digests: &[Digest]) {
        for digest in digests {
            self.references.add(*digest);
            self.garbage.remove(digest);
        }
    }

    /// Adds references to blobs, unless one of them is condemned.
    pub(super) fn try_add_references(&mut self, digests: &[Digest]) -> Result<(), Refusal> {
        let chunks = self.condemned_among(digests).len() as u32;
        if chunks > 0 {
            return Err(Refusal::BeingDeleted { chunks });
        }
        self.add_references(digests);
        Ok(())
    }

    /// Removes references. Blobs that are left without any become garbage.
    pub(super) fn release(&mut self, digests: &[Digest]) {
        for digest in digests {
            if self.references.remove(digest) {
                self.garbage.insert(*digest);
            }
        }
    }

    /// Lets garbage count as fresh uploads again, which are only deleted when they are old.
    pub(super) fn spare(&mut self, digests: &[Digest]) {
        for digest in digests {
            self.garbage.remove(digest);
        }
    }

    /// Removes the marks of blobs that have been deleted.
    pub(super) fn forget_condemned(&mut self, digests: &[Digest]) {
        for digest in digests {
            self.condemned.remove(digest);
        }
    }

    /// Marks these blobs for deletion, except those that have references again.
    pub(super) fn condemn(&mut self, chunks: Vec<Digest>) -> Vec<Effect> {
        let chunks: Vec<Digest> = chunks
            .into_iter()
            .filter(|d| !self.references.contains(d))
            .collect();
        for digest in &chunks {
            self.garbage.remove(digest);
            self.condemned.insert(*digest);
        }
        vec![Effect::Condemned { chunks }]
    }
}
