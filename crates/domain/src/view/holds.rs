//! The documents of holds on workers and GPUs, and of the work that a drain would lose.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::time_text;
use crate::cluster::{Cluster, WorkerState};
use crate::leader::{HoldDocument, Leader, holds};
use crate::messages::order::Uploading;
use crate::model::hold::{Hold, HoldKind};

/// A running program with unsaved work. A drain would lose the work done after `since`, unless the
/// program saves when it is told to stop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsavedDocument {
    pub trial: String,
    pub devices: Vec<String>,
    pub since: String,
    pub has_checkpoint: bool,
    /// Whether the spec has `checkpoint.resume: false`, so that saving does not help.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub never_resumes: bool,
}

/// Identifies a hold for as long as the hold lasts: the worker's name, the state, the device and
/// the sweep.
pub type HoldKey = (String, String, Option<String>, Option<String>);

/// The holds that an operator should be told about. Two kinds are left out: a pending health check,
/// and the drain of a worker process that is merely shutting down.
pub fn notable_holds(cluster: &Cluster, leader: &Leader) -> BTreeMap<HoldKey, HoldDocument> {
    let mut holds = holds(cluster, Some(leader));
    holds.retain(|hold| match hold.kind {
        HoldKind::Checking => false,
        HoldKind::Draining => hold.since.is_some(),
        _ => true,
    });
    let entry = |hold: &Hold<'_>| {
        let document = HoldDocument::of(cluster, hold);
        let key = (
            hold.name.to_owned(),
            document.state.clone(),
            document.device.clone(),
            document.sweep.clone(),
        );
        (key, document)
    };
    holds.iter().map(entry).collect()
}

/// The programs on a worker that a drain would set back. Built-in models are left out, because
/// they save when told to. Servers are also left out, as are programs that have ended and are only
/// uploading.
pub(super) fn unsaved(
    cluster: &Cluster,
    worker: &WorkerState,
    uploading: &[Uploading],
) -> Vec<UnsavedDocument> {
    let mut documents: Vec<UnsavedDocument> = Vec::new();
    for (id, sweep, place) in cluster.running_on(worker) {
        let is_program = sweep.spec.program.is_some() && !sweep.spec.is_server();
        let has_ended = uploading.iter().any(|upload| upload.id.trial == id.trial);
        if !is_program || has_ended {
            continue;
        }
        let Some(trial) = cluster.current(id) else {
            continue;
        };
        let Some(record) = trial.history.last() else {
            continue;
        };

        let devices = place.devices(&worker.info).into_iter().map(str::to_owned);
        let name = sweep.label_of(trial.number);
        let checkpoint = sweep.resumable_checkpoint(trial);
        let since = checkpoint.map_or(record.started, |checkpoint| {
            checkpoint.written.max(record.started)
        });
        match documents.iter_mut().find(|document| document.trial == name) {
            Some(document) => document.devices.extend(devices),
            None => documents.push(UnsavedDocument {
                trial: name,
                devices: devices.collect(),
                since: time_text(since),
                has_checkpoint: checkpoint.is_some(),
                never_resumes: sweep.spec.never_resumes(),
            }),
        }
    }

    documents
}
