//! The documents of workers and coordinators.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, WorkerState};
use crate::command::Admission;
use crate::leader::Leader;
use crate::order::GpuLoad;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WorkerDocument {
    pub worker: String,
    pub id: String,
    pub state: String,
    pub reason: Option<String>,
    pub slots: u32,
    #[serde(default)]
    pub used: u32,
    pub running: Vec<String>,
    pub labels: BTreeMap<String, String>,
    pub memory: u64,
    pub version: String,
    pub numerics: String,
    pub devices: Vec<String>,
    /// From its last heartbeat.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gpus: Vec<GpuLoad>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeDocument {
    pub node: u64,
    pub address: String,
    pub role: String,
}

/// `fleet status -o json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FleetDocument {
    pub leader: Option<u64>,
    pub term: u64,
    pub nodes: Vec<NodeDocument>,
    pub workers: Vec<WorkerDocument>,
}

/// The workers. Only the leader knows which are connected, and how busy their GPUs are.
pub fn workers(cluster: &Cluster, leader: Option<&Leader>) -> Vec<WorkerDocument> {
    let row = |w: &WorkerState| {
        let contact = leader.and_then(|leader| leader.contact(w.id()));
        let status = contact.filter(|c| c.connected).map(|c| &c.status);
        let (state, reason) = match &w.admission {
            Admission::Quarantined { reason } => ("quarantined", Some(reason.clone())),
            Admission::Draining => ("draining", None),
            Admission::Open if status.is_some() => ("ready", None),
            Admission::Open => ("unreachable", None),
        };
        let running = w.attempts().filter_map(|(_, id)| {
            let sweep = cluster.sweep(id.trial.sweep)?;
            Some(sweep.label_of(id.trial.number))
        });
        let mut running: Vec<String> = running.collect();
        running.dedup(); // an attempt may have several members here
        WorkerDocument {
            worker: w.info.name.clone(),
            id: w.id().to_string(),
            state: state.to_owned(),
            reason,
            slots: w.info.slots.len() as u32,
            used: crate::placement::used_slots(cluster, w) as u32,
            running,
            labels: w.info.labels.clone(),
            memory: w.info.memory,
            version: w.info.version.clone(),
            numerics: w.info.numerics.clone(),
            devices: w.info.slots.iter().map(|s| s.device.clone()).collect(),
            gpus: status.map(|status| status.gpus.clone()).unwrap_or_default(),
        }
    };
    cluster.workers().map(row).collect()
}
