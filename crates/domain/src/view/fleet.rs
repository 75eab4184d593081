//! The documents of workers and coordinators.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{PoolDocument, time_text};
use crate::cluster::{Cluster, WorkerState};
use crate::command::Admission;
use crate::leader::{Leader, LostWorker};
use crate::order::{GpuLoad, WorkerInfo};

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
    /// When it was lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<String>,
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
    /// Workers that were lost recently, and have not come back.
    #[serde(default)]
    pub lost: Vec<WorkerDocument>,
    /// Workers that were lost or have left, and for which trials wait instead of being refused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub away: Vec<WorkerDocument>,
    /// What may keep workers from joining, with the remedy.
    #[serde(default)]
    pub notices: Vec<String>,
    #[serde(default)]
    pub pools: Vec<PoolDocument>,
    /// The [newer settings](crate::settings) that the leader knows.
    #[serde(default)]
    pub settings: Vec<String>,
}

/// The workers. Only the leader knows which are connected, and how busy their GPUs are.
pub fn workers(cluster: &Cluster, leader: Option<&Leader>) -> Vec<WorkerDocument> {
    let row = |w: &WorkerState| {
        let contact = leader.and_then(|leader| leader.contact(w.id()));
        let status = contact.filter(|c| c.connected).map(|c| &c.status);
        let disk_full = leader.and_then(|leader| leader.why_disk_full(cluster, w.id()));
        let (state, reason) = match &w.admission {
            Admission::Quarantined { reason } => ("quarantined", Some(reason.clone())),
            Admission::Draining => ("draining", None),
            Admission::Open if disk_full.is_some() => ("disk-full", disk_full),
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
            used: crate::placement::used_slots(cluster, w) as u32,
            running,
            gpus: status.map(|status| status.gpus.clone()).unwrap_or_default(),
            ..idle_worker(&w.info, state, reason)
        }
    };
    cluster.workers().map(row).collect()
}

/// The workers that were lost recently, oldest first.
pub fn lost_workers(cluster: &Cluster, leader: &Leader) -> Vec<WorkerDocument> {
    let row = |lost: &LostWorker| WorkerDocument {
        lost: Some(time_text(lost.at)),
        ..idle_worker(&lost.info, "lost", Some(lost.loss.to_string()))
    };
    leader.lost_workers(cluster).map(row).collect()
}

pub fn away_workers(cluster: &Cluster, leader: &Leader) -> Vec<WorkerDocument> {
    let away = leader.away_workers(cluster);
    away.map(|info| idle_worker(info, "away", None)).collect()
}

fn idle_worker(info: &WorkerInfo, state: &str, reason: Option<String>) -> WorkerDocument {
    WorkerDocument {
        worker: info.name.clone(),
        id: info.worker.to_string(),
        state: state.to_owned(),
        reason,
        slots: info.slots.len() as u32,
        used: 0,
        running: Vec::new(),
        labels: info.labels.clone(),
        memory: info.memory,
        version: info.version.clone(),
        numerics: info.numerics.clone(),
        devices: info.slots.iter().map(|s| s.device.clone()).collect(),
        gpus: Vec::new(),
        lost: None,
    }
}
