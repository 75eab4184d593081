//! The owner of a sweep: the name of the token that submitted the sweep.

use std::sync::Arc;

use super::audit_log::SUBMITTED;
use crate::cluster::{Cluster, Sweep};
use crate::id::SweepId;

impl Sweep {
    /// The owner of the sweep, which never changes. `None` if the sweep was submitted with the
    /// fleet's own token, or by the coordinator itself.
    pub fn owner(&self) -> Option<&str> {
        self.owner.as_deref()
    }

    /// Whether an ask or a fork with this number has a trial of the sweep.
    pub fn has_request(&self, request: u64) -> bool {
        self.requests.contains_key(&request)
    }

    /// Whether the sweep should be running, but none of its trials has a worker.
    pub fn waits_for_workers(&self) -> bool {
        self.state == crate::cluster::SweepState::Running
            && !self.spec.is_external()
            && self.running().is_empty()
    }
}

impl Cluster {
    /// Who submitted a sweep, unless later entries have pushed the submission out of the audit log.
    fn submitter(&self, id: SweepId) -> Option<&str> {
        let first = self
            .audit_log(id)
            .first()
            .filter(|entry| entry.what == SUBMITTED);
        first.map(|entry| entry.by.as_str())
    }

    /// Sets the owners in a decoded state from the audit log, which snapshots of earlier versions
    /// also contain.
    pub(in crate::cluster) fn derive_owners(&mut self) {
        let owners = self
            .sweeps()
            .map(|s| (s.id, self.submitter(s.id).map(str::to_owned)))
            .collect();
        self.set_owners(owners);
    }

    /// The owners that [`Cluster::derive_owners`] would get wrong. A snapshot needs to store only
    /// these owners in a section.
    pub(in crate::cluster) fn underivable_owners(&self) -> Vec<(SweepId, Option<&str>)> {
        self.sweeps()
            .map(|sweep| (sweep.id, sweep.owner()))
            .filter(|(id, owner)| *owner != self.submitter(*id))
            .collect()
    }

    pub(in crate::cluster) fn set_owners(&mut self, owners: Vec<(SweepId, Option<String>)>) {
        for (id, owner) in owners {
            if let Some(sweep) = self.sweeps.all.get_mut(&id) {
                sweep.owner = owner.map(Arc::from);
            }
        }
    }
}
