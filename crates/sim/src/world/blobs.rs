//! Blobs on the disks of the nodes.
//!
//! Each copy has the log index at which it was uploaded. A node deletes a copy only if the command
//! that condemns the blob comes later in the log. So a node that replays its log keeps blobs that
//! were uploaded again later.

use std::collections::BTreeMap;

use bonfire_domain::Digest;

use super::World;
use crate::scenario::PlantedBug;

#[derive(Default)]
pub(crate) struct Disk {
    /// The log index at which each blob was uploaded.
    copies: BTreeMap<Digest, u64>,
}

impl Disk {
    pub fn blobs(&self) -> impl Iterator<Item = &Digest> {
        self.copies.keys()
    }
}

impl World<'_> {
    /// Uploads a blob through a node, which passes the blob to the nodes that it can reach. Returns
    /// whether a majority has the blob. A blob that is being deleted is refused.
    pub(super) fn upload_blob(&mut self, via: usize, chunk: Digest) -> bool {
        let node = self.machines[via].node.as_ref();
        let Some(node) = node.filter(|node| {
            !node
                .cluster()
                .library()
                .blobs()
                .is_marked_for_deletion(&chunk)
        }) else {
            return false;
        };
        let index = node.index();
        let mut copies = 0;
        for to in 0..self.machines.len() {
            if self.machines[to].node.is_some() && !self.is_cut_off(via, to) {
                let uploaded = self.machines[to].disk.copies.entry(chunk).or_default();
                *uploaded = index.max(*uploaded);
                copies += 1;
            }
        }
        2 * copies > self.machines.len()
    }

    /// Whether a leader must ask the worker for a blob. The leader gets referenced blobs from the
    /// other nodes.
    pub(super) fn is_missing(&self, node_index: usize, chunk: &Digest) -> bool {
        let machine = &self.machines[node_index];
        machine.node.as_ref().is_none_or(|node| {
            let blobs = node.cluster().library().blobs();
            let is_elsewhere = blobs.is_referenced(chunk) && self.is_on_majority(chunk);
            blobs.is_marked_for_deletion(chunk)
                || !(machine.disk.copies.contains_key(chunk) || is_elsewhere)
        })
    }

    /// Deletes the copies that are older than the command that condemned them.
    pub(super) fn delete_marked(&mut self, node: usize, index: u64, chunks: &[Digest]) {
        let deletes_all = self.has_bug(PlantedBug::ReplaysDeletions);
        let disk = &mut self.machines[node].disk;
        for chunk in chunks {
            let is_older = disk
                .copies
                .get(chunk)
                .is_some_and(|uploaded| *uploaded < index);
            if is_older || deletes_all {
                disk.copies.remove(chunk);
            }
        }
    }

    /// Whether a blob is on the disks of a majority of the nodes.
    pub fn is_on_majority(&self, chunk: &Digest) -> bool {
        let has = |machine: &&super::Machine| machine.disk.copies.contains_key(chunk);
        2 * self.machines.iter().filter(has).count() > self.machines.len()
    }

    /// A planted bug: unreferenced blobs are deleted at once.
    pub(super) fn delete_garbage(&mut self, node_index: usize) {
        let Some(node) = &self.machines[node_index].node else {
            return;
        };
        let cluster = node.shared_cluster();
        for chunk in cluster.library().blobs().garbage() {
            self.machines[node_index].disk.copies.remove(chunk);
        }
    }
}
