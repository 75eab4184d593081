//! Reports the uploads that trials must finish before they end.

use std::collections::BTreeMap;

use super::Leader;
use crate::cluster::{Cluster, SweepState};
use crate::id::{SweepId, TrialId};

impl Leader {
    /// A status text for each sweep with such uploads: why the sweep is stopping, if it is, and how
    /// much is left to upload.
    pub fn describe_uploads(&self, cluster: &Cluster) -> BTreeMap<SweepId, String> {
        let mut sweeps = BTreeMap::<SweepId, (Vec<u32>, u64)>::new();
        for (trial, bytes) in self.uploads(cluster) {
            let (numbers, left_bytes) = sweeps.entry(trial.sweep).or_default();
            numbers.push(trial.number);
            *left_bytes = left_bytes.saturating_add(bytes);
        }

        let describe = |(id, (numbers, left_bytes)): (SweepId, (Vec<u32>, u64))| {
            let upload = match numbers.as_slice() {
                [number] => format!(
                    "trial {number} uploads its files{}",
                    bytes_left_text(left_bytes)
                ),
                all => format!(
                    "{} trials upload their files{}",
                    all.len(),
                    bytes_left_text(left_bytes)
                ),
            };
            let sweep = cluster.sweep(id)?;
            Some(match (&sweep.state, &sweep.reason) {
                (SweepState::Running, _) | (_, None) => (id, upload),
                (_, Some(reason)) => (id, format!("{reason}; {upload}")),
            })
        };
        sweeps.into_iter().filter_map(describe).collect()
    }

    pub(super) fn describe_upload(&self, cluster: &Cluster, id: TrialId) -> Option<String> {
        let left_bytes = self.uploads(cluster).remove(&id)?;
        Some(format!("uploads its files{}", bytes_left_text(left_bytes)))
    }

    /// The bytes that each trial still has to upload, according to the last heartbeats.
    fn uploads(&self, cluster: &Cluster) -> BTreeMap<TrialId, u64> {
        let contacts = self.contacts.values().filter(|contact| contact.connected);
        let uploads = contacts.flat_map(|contact| &contact.status.uploading);
        let mut trials = BTreeMap::<TrialId, u64>::new();
        for upload in uploads.filter(|upload| cluster.current(upload.id).is_some()) {
            let left_bytes = trials.entry(upload.id.trial).or_default();
            *left_bytes = left_bytes.saturating_add(upload.left_bytes);
        }
        trials
    }
}

fn bytes_left_text(bytes: u64) -> String {
    let mebibytes = bytes as f64 / 1024.0 / 1024.0;
    match bytes {
        0 => String::new(),
        _ if mebibytes < 1024.0 => format!(", {mebibytes:.1} MiB left"),
        _ => format!(", {:.1} GiB left", mebibytes / 1024.0),
    }
}
