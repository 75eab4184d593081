//! The documents of holds on workers and GPUs, and of the work that a drain would lose.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::time_text;
use crate::cluster::{Cluster, WorkerState};
use crate::leader::{HoldDocument, Leader, holds};
use crate::messages::order::Uploading;
use crate::model::hold::{Hold, HoldKind};

/// A running program that would lose its work since the time `since`, unless the program saves when
/// it is told to stop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsavedDocument {
    pub trial: String,
    pub devices: Vec<String>,
    pub since: String,
    pub has_checkpoint: bool,
}

/// Identifies a hold for as long as the hold lasts: the worker's name, the state, the device and
/// the sweep.
pub type HoldKey = (String, String, Option<String>, Option<String>);

/// The holds that an operator should be told about. Holds for a check in progress or for a process
/// that is ending are left out.
pub fn notable_holds(cluster: &Cluster, leader: &Leader) -> BTreeMap<HoldKey, HoldDocument> {
    let mut holds = holds(cluster, Some(leader));
    holds.retain(|hold| match hold.kind {
        HoldKind::Checking => false,
        HoldKind::Draining => hold.since.is_some(),
        _ => true,
    });
    let entry = |hold: &Hold<'_>| {
        let one = HoldDocument::of(cluster, hold);
        let name = hold.name.to_owned();
        let state = one.state.clone();
        ((name, state, one.device.clone(), one.sweep.clone()), one)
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
    let mut all: Vec<UnsavedDocument> = Vec::new();
    for (id, sweep, place) in cluster.running_on(worker) {
        let is_program = sweep.spec.program.is_some() && !sweep.spec.is_server();
        let has_ended = uploading.iter().any(|one| one.id.trial == id.trial);
        let trial = cluster.current(id).filter(|_| is_program && !has_ended);
        let Some((trial, record)) = trial.and_then(|one| Some((one, one.history.last()?))) else {
            continue;
        };

        let devices = place.devices(&worker.info).into_iter().map(str::to_owned);
        let name = sweep.label_of(trial.number);
        let saved = trial.last_checkpoint();
        let since = saved.map_or(record.started, |saved| saved.written.max(record.started));
        match all.iter_mut().find(|known| known.trial == name) {
            Some(known) => known.devices.extend(devices),
            None => all.push(UnsavedDocument {
                trial: name,
                devices: devices.collect(),
                since: time_text(since),
                has_checkpoint: saved.is_some(),
            }),
        }
    }

    all
}
