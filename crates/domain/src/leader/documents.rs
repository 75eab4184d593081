//! The parts of the JSON documents that only the leader can fill: holds on workers and GPUs, and
//! the progress of downloads.

use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::messages::order::Loading;
use crate::model::hold::Hold;
use crate::model::time::time_text;

/// Maximum number of running trials that are listed with a sweep.
pub const RUNNING_MAX: usize = 12;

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
    /// The trials that still run on the held worker or device.
    pub running: Vec<String>,
}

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

    /// Describes the hold in one line, such as `cuda:1 of node7 is closed by ann: new fan`.
    pub fn line(&self, worker: &str) -> String {
        let mut line = match &self.device {
            Some(device) => format!("{device} of {worker}"),
            None => worker.to_owned(),
        };
        line += &match self.state.as_str() {
            "no-driver" => " has no working GPU driver".to_owned(),
            "no-engine" => " cannot run containers".to_owned(),
            "outdated" => " needs an upgrade".to_owned(),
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

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadingDocument {
    pub trial: String,
    pub worker: String,
    /// Such as `downloading_data`.
    pub activity: String,
    pub done: u64,
    /// `None` while the total is not known.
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
