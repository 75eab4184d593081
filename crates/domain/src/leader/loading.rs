//! Reports the progress of trials that download or prepare their data.

use std::collections::BTreeMap;

use super::Leader;
use crate::cluster::Cluster;
use crate::id::{SweepId, TrialId};
use crate::leader::{LoadingDocument, RUNNING_MAX};
use crate::messages::order::{Activity, Loading};

impl Leader {
    /// The attempts and members that are loading data according to the last heartbeats, each with
    /// the name of its worker. Attempts and members that only wait for rows come last.
    pub(super) fn loading<'a>(&self, cluster: &'a Cluster) -> Vec<(Loading, &'a str)> {
        let mut members = Vec::new();
        for worker in cluster.workers() {
            let contact = self.contact(worker.id()).filter(|c| c.connected);
            let reported = contact.into_iter().flat_map(|c| &c.status.loading);
            let current = reported.filter(|loading| cluster.current(loading.id).is_some());
            members.extend(current.map(|loading| (*loading, worker.info.name.as_str())));
        }
        members.sort_by_key(|(loading, _)| loading.activity == Activity::WaitingForRows);
        members
    }

    /// One line of text for each member of a trial that is loading data, up to [`RUNNING_MAX`]
    /// lines.
    pub(super) fn describe_loading(&self, cluster: &Cluster, id: TrialId) -> Vec<String> {
        let sweep = cluster.sweep(id.sweep);
        let is_group = sweep.is_some_and(|sweep| sweep.spec.resources.workers > 1);
        let describe = |(loading, worker): (Loading, &str)| {
            if is_group {
                format!("worker {worker} {loading}")
            } else {
                loading.to_string()
            }
        };
        self.loading(cluster)
            .into_iter()
            .filter(|(loading, _)| loading.id.trial == id)
            .take(RUNNING_MAX)
            .map(describe)
            .collect()
    }

    /// All members of a trial that are loading data.
    pub fn loading_of_trial(&self, cluster: &Cluster, id: TrialId) -> Vec<LoadingDocument> {
        self.loading(cluster)
            .into_iter()
            .filter(|(loading, _)| loading.id.trial == id)
            .filter_map(|(loading, worker)| LoadingDocument::of(cluster, loading, worker))
            .collect()
    }

    /// For each sweep, the first [`RUNNING_MAX`] attempts and members that are loading data.
    pub fn loading_of_sweeps(&self, cluster: &Cluster) -> BTreeMap<SweepId, Vec<LoadingDocument>> {
        let mut sweeps = BTreeMap::<SweepId, Vec<LoadingDocument>>::new();
        for (loading, worker) in self.loading(cluster) {
            let documents = sweeps.entry(loading.id.trial.sweep).or_default();
            if documents.len() < RUNNING_MAX {
                documents.extend(LoadingDocument::of(cluster, loading, worker));
            }
        }
        sweeps
    }
}
