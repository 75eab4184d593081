//! The documents of what is set aside, and of the work that a drain would lose.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::time_text;
use crate::cluster::{Cluster, WorkerState};
use crate::hold::{Hold, HoldKind};
use crate::leader::{Leader, holds};
use crate::order::Uploading;
use crate::placement::is_server;

/// See [`Hold`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldDocument {
    pub state: String,
    pub device: Option<String>,
    pub sweep: Option<String>,
    pub reason: Option<String>,
    pub by: Option<String>,
    pub since: Option<String>,
    pub until: Option<String>,
    /// The trials that still run there.
    pub running: Vec<String>,
}

/// A running program. Unless it saves when it is told to stop, it would lose the work since `since`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsavedDocument {
    pub trial: String,
    pub devices: Vec<String>,
    pub since: String,
    pub has_checkpoint: bool,
}

/// What stays the same while a hold lasts: the name of the worker, the state, the device and the sweep.
pub type HoldKey = (String, String, Option<String>, Option<String>);

impl HoldDocument {
    pub fn of(cluster: &Cluster, hold: &Hold<'_>) -> HoldDocument {
        let mut running = Vec::new();
        if let Some(worker) = cluster.worker(hold.worker) {
            for (id, sweep, place) in cluster.places_on(worker) {
                let trial = sweep.label_of(id.trial.number);
                if hold.covers(&place.devices(&worker.info)) && !running.contains(&trial) {
                    running.push(trial);
                }
            }
        }
        let sweep = hold.sweep.and_then(|id| cluster.sweep(id));
        HoldDocument {
            state: hold.kind.name().to_owned(),
            device: hold.device.map(str::to_owned),
            sweep: sweep.map(|sweep| sweep.name.clone()),
            reason: (!hold.reason.is_empty()).then(|| hold.reason.to_owned()),
            by: hold.by.map(str::to_owned),
            since: hold.since.map(time_text),
            until: hold.until.map(time_text),
            running,
        }
    }

    /// Such as `cuda:1 of node7 is closed by ann: new fan`.
    pub fn line(&self, worker: &str) -> String {
        let mut line = match &self.device {
            Some(device) => format!("{device} of {worker}"),
            None => worker.to_owned(),
        };
        line += &match self.state.as_str() {
            "no-driver" => " has no working GPU driver".to_owned(),
            "no-engine" => " cannot run containers".to_owned(),
            "checking" => " is being checked".to_owned(),
            state => format!(" is {state}"),
        };
        match (
            self.by.as_ref().or(self.sweep.as_ref()),
            self.state.as_str(),
        ) {
            (Some(by), "draining") => line += &format!(" ({by})"),
            (Some(by), _) => line += &format!(" by {by}"),
            (None, _) => {}
        }
        if let Some(time) = self.until.as_ref().and_then(|time| time.get(11..16)) {
            line += &format!(" until {time} UTC");
        }
        if let Some(reason) = &self.reason {
            line += &format!(": {reason}");
        }
        line
    }
}

/// The holds that an operator wants to hear of: not a check that is under way, or a process that ends.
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

/// Built-in models are left out, because they save when they are told to. So are servers, and programs that have ended and only upload.
pub(super) fn unsaved(
    cluster: &Cluster,
    worker: &WorkerState,
    uploading: &[Uploading],
) -> Vec<UnsavedDocument> {
    let mut all: Vec<UnsavedDocument> = Vec::new();
    for (id, sweep, place) in cluster.running_on(worker) {
        let is_program = sweep.spec.program.is_some() && !is_server(&sweep.spec);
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
