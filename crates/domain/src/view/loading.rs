//! The progress of a trial's downloads, and of preparing its data.

use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::order::Loading;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadingDocument {
    pub trial: String,
    pub worker: String,
    /// Such as `downloading_data`.
    pub activity: String,
    pub done: u64,
    /// `None` while it is not known.
    pub total: Option<u64>,
    /// `bytes`, `rows`, `files` or `parts`.
    pub unit: String,
}

impl LoadingDocument {
    pub(crate) fn of(cluster: &Cluster, loading: Loading, worker: &str) -> Option<LoadingDocument> {
        let trial = loading.id.trial;
        Some(LoadingDocument {
            trial: cluster.sweep(trial.sweep)?.label_of(trial.number),
            worker: worker.to_owned(),
            activity: loading.activity.name().to_owned(),
            done: loading.done,
            total: (loading.total > 0).then_some(loading.total),
            unit: loading.activity.unit().to_owned(),
        })
    }
}
