//! The documents of workers and coordinators.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::alerts::AlertDocument;
use super::holds::unsaved;
use super::{HoldDocument, PoolDocument, UnsavedDocument, time_text};
use crate::cluster::{Cluster, WorkerState};
use crate::id::WorkerId;
use crate::leader::{Leader, holds};
use crate::messages::order::GpuLoad;
use crate::model::alert::LostWorker;
use crate::model::hold::{Cordon, Hold, HoldKind};
use crate::model::worker::WorkerInfo;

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
    /// The GPUs whose load the worker's last heartbeat has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gpus: Vec<GpuLoad>,
    /// When the worker was lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<String>,
    /// The holds on the worker and on its GPUs.
    #[serde(default)]
    pub set_aside: Vec<HoldDocument>,
    /// The work that draining the worker would lose.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsaved: Vec<UnsavedDocument>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeDocument {
    pub node: u64,
    pub address: String,
    pub role: String,
}

/// The output of `fleet status -o json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FleetDocument {
    pub leader: Option<u64>,
    pub term: u64,
    pub nodes: Vec<NodeDocument>,
    pub workers: Vec<WorkerDocument>,
    /// The MLflow server to which the leader sends sweeps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mlflow: Option<String>,
    /// Workers that were lost, and have not come back.
    #[serde(default)]
    pub lost: Vec<WorkerDocument>,
    /// Workers that were lost or have left. A sweep that only these workers can run waits for
    /// them, instead of being refused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub away: Vec<WorkerDocument>,
    /// Cordoned workers that are neither connected nor in `lost`. The cordon applies again when
    /// they return.
    #[serde(default)]
    pub closed: Vec<WorkerDocument>,
    /// Problems that may keep workers from joining, each with its remedy.
    #[serde(default)]
    pub notices: Vec<String>,
    #[serde(default)]
    pub pools: Vec<PoolDocument>,
    /// Only command lines of 0.6 read this.
    #[serde(default)]
    pub settings: Vec<String>,
    /// What needs a person.
    #[serde(default)]
    pub attention: Vec<AlertDocument>,
}

/// The documents of all workers. Only the leader knows which workers are connected, and how busy
/// their GPUs are.
pub fn workers(cluster: &Cluster, leader: Option<&Leader>) -> Vec<WorkerDocument> {
    let mut by_worker: BTreeMap<WorkerId, Vec<Hold<'_>>> = BTreeMap::new();
    for hold in holds(cluster, leader) {
        by_worker.entry(hold.worker).or_default().push(hold);
    }

    cluster
        .workers()
        .map(|worker| {
            let holds = by_worker.get(&worker.id()).map_or(&[][..], Vec::as_slice);
            worker_document(cluster, leader, worker, holds)
        })
        .collect()
}

fn worker_document(
    cluster: &Cluster,
    leader: Option<&Leader>,
    worker: &WorkerState,
    holds: &[Hold<'_>],
) -> WorkerDocument {
    let contact = leader.and_then(|leader| leader.contact(worker.id()));
    let status = contact
        .filter(|contact| contact.answers())
        .map(|contact| &contact.status);
    let disk_full = leader.and_then(|leader| leader.why_disk_full(cluster, worker.id()));
    let silence = leader.and_then(|leader| leader.why_silent(cluster, worker.id()));

    let whole_worker_holds = holds.iter().filter(|hold| match hold.kind {
        HoldKind::Avoided | HoldKind::NoDriver | HoldKind::NoEngine => false,
        // Without a current status, the worker's last report may be outdated.
        HoldKind::Unhealthy | HoldKind::Checking if status.is_none() => false,
        _ => hold.device.is_none(),
    });
    let (state, reason) = match whole_worker_holds.min_by_key(|hold| hold.kind) {
        Some(hold) => (
            hold.kind.name(),
            silence.or(HoldDocument::of(cluster, hold).reason),
        ),
        None if silence.is_some() => ("unreachable", silence),
        None if disk_full.is_some() => ("disk-full", disk_full),
        None if status.is_some() => ("ready", None),
        None => ("unreachable", None),
    };

    let mut running: Vec<String> = worker
        .attempts()
        .filter_map(|(_, id)| {
            let sweep = cluster.sweep(id.trial.sweep)?;
            Some(sweep.label_of(id.trial.number))
        })
        .collect();
    running.dedup(); // an attempt may have several members here

    WorkerDocument {
        used: crate::view::used_slots(cluster, worker) as u32,
        running,
        set_aside: holds
            .iter()
            .map(|hold| HoldDocument::of(cluster, hold))
            .collect(),
        unsaved: unsaved(
            cluster,
            worker,
            status.map_or(&[], |status| &status.uploading),
        ),
        gpus: status
            .iter()
            .flat_map(|status| &status.gpus)
            .filter(|gpu| gpu.load_percent.is_some())
            .cloned()
            .collect(),
        ..without_attempts(&worker.info, state, reason)
    }
}

/// The workers that were lost, and have not come back.
pub fn lost_workers(cluster: &Cluster, leader: &Leader) -> Vec<WorkerDocument> {
    let row = |lost: &LostWorker| WorkerDocument {
        lost: Some(time_text(lost.at)),
        set_aside: cordons_of(cluster, lost.info.worker),
        ..without_attempts(&lost.info, "lost", Some(lost.reason.clone()))
    };
    leader.lost_workers(cluster).map(row).collect()
}

/// The workers that were lost or have left, for [`FleetDocument::away`].
pub fn absent_workers(cluster: &Cluster, leader: &Leader) -> Vec<WorkerDocument> {
    leader
        .absent_workers(cluster)
        .map(|info| without_attempts(info, "away", None))
        .collect()
}

/// The cordoned workers that are neither in the fleet nor among the lost workers. Only their names
/// are known.
pub fn cordoned_workers(cluster: &Cluster, leader: Option<&Leader>) -> Vec<WorkerDocument> {
    let is_lost = |id| {
        leader.is_some_and(|leader| {
            leader
                .lost_workers(cluster)
                .any(|lost| lost.info.worker == id)
        })
    };
    let is_absent =
        |cordon: &&Cordon| cluster.worker(cordon.worker).is_none() && !is_lost(cordon.worker);
    let names: BTreeMap<WorkerId, &String> = cluster
        .cordons()
        .iter()
        .filter(is_absent)
        .map(|cordon| (cordon.worker, &cordon.name))
        .collect();

    let row = |(worker, name): (WorkerId, &String)| {
        let info = WorkerInfo {
            worker,
            name: name.clone(),
            slots: Vec::new(),
            labels: BTreeMap::new(),
            memory: 0,
            version: String::new(),
            numerics: String::new(),
        };
        WorkerDocument {
            set_aside: cordons_of(cluster, worker),
            ..without_attempts(&info, "away", None)
        }
    };
    names.into_iter().map(row).collect()
}

fn cordons_of(cluster: &Cluster, worker: WorkerId) -> Vec<HoldDocument> {
    cluster
        .cordons()
        .iter()
        .filter(|cordon| cordon.worker == worker)
        .map(|cordon| HoldDocument::of(cluster, &cordon.hold()))
        .collect()
}

fn without_attempts(info: &WorkerInfo, state: &str, reason: Option<String>) -> WorkerDocument {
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
        devices: info.slots.iter().map(|slot| slot.device.clone()).collect(),
        gpus: Vec::new(),
        lost: None,
        set_aside: Vec::new(),
        unsaved: Vec::new(),
    }
}

/// Number of slots of a worker that its attempts use.
pub fn used_slots(cluster: &Cluster, worker: &WorkerState) -> usize {
    let slots = cluster
        .places_on(worker)
        .flat_map(|(.., place)| place.slots);
    slots.collect::<BTreeSet<_>>().len()
}
