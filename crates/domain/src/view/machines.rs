//! Each machine with its GPUs: who holds a GPU, and whether the GPU is busy.

use std::collections::BTreeSet;

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::{WorkerDocument, cordoned_workers, lost_workers, workers};
use crate::cluster::Cluster;
use crate::id::{AttemptId, Now};
use crate::leader::Leader;
use crate::messages::order::GpuLoad;
use crate::model::hold::HoldKind;
use crate::placement::{GPU_MODEL, gpu_id};

/// An entry of `GET /v1/fleet/machines`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MachineDocument {
    pub worker: String,
    pub state: String,
    pub reason: Option<String>,
    pub gpus: Vec<GpuCell>,
    /// The number of slots without a GPU.
    pub slots: u32,
    /// How many of these slots are in use.
    pub slots_used: u32,
    /// The jobs on these slots.
    pub jobs: Vec<JobOnMachine>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GpuCell {
    pub device: String,
    pub model: Option<String>,
    pub state: GpuState,
    /// Several jobs may share a GPU.
    pub jobs: Vec<JobOnMachine>,
    /// The load of the whole GPU. `None` if the driver does not report it, or the worker is silent.
    pub load_percent: Option<u32>,
    pub memory_used_bytes: Option<u64>,
    pub memory_bytes: Option<u64>,
    /// For how long the GPU has been held without work.
    pub idle_seconds: Option<f64>,
    /// Why no further trial starts on this GPU.
    pub set_aside: Option<String>,
    /// Whether no job holds the GPU, but a process from outside the fleet computes on the GPU.
    #[serde(default)]
    pub has_foreign_process: bool,
}

#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum GpuState {
    /// A job causes load on the GPU, or a foreign process computes on it.
    Busy,
    /// A job holds the GPU, but causes no load.
    Idle,
    /// A job holds the GPU, and the load is unknown.
    Held,
    Free,
    /// No trial may start on the GPU.
    SetAside,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobOnMachine {
    pub trial: String,
    /// `None` for the fleet's own token.
    pub owner: Option<String>,
}

impl GpuState {
    pub fn name(self) -> &'static str {
        self.into()
    }
}

impl GpuCell {
    /// The owners of the jobs, joined by commas. `fleet` stands for the fleet's own token.
    pub fn owners(&self, fleet: &str) -> String {
        self.jobs
            .iter()
            .map(|job| job.owner.as_deref().unwrap_or(fleet))
            .sorted()
            .dedup()
            .join(",")
    }

    fn add_job(&mut self, job: JobOnMachine, is_idle: Option<bool>, idle_ms: u64) {
        self.jobs.push(job);
        // In a container, the driver reports process ids of the host, so the job's own processes
        // would count as foreign.
        self.has_foreign_process = false;
        self.state = match is_idle {
            Some(true) => GpuState::Idle,
            Some(false) => GpuState::Busy,
            None => GpuState::Held,
        };
        if self.state == GpuState::Idle {
            self.idle_seconds = Some(self.idle_seconds.unwrap_or(0.0).max(idle_ms as f64 / 1e3));
        }
    }
}

/// All machines in the natural order of their names, so `node9` comes before `node10`.
pub fn machines(cluster: &Cluster, leader: &Leader, now: Now) -> Vec<MachineDocument> {
    let mut machines = Vec::new();
    let mut silent = Vec::new();
    let mut listed_gpus = BTreeSet::new();
    for (worker, document) in cluster.workers().zip(workers(cluster, Some(leader))) {
        let contact = leader
            .contact(worker.id())
            .filter(|contact| contact.answers());
        let loads = contact.map_or(&[][..], |contact| &contact.status.gpus);
        let mut machine = without_jobs(&document, loads);
        let idle_ms = |device, holder: AttemptId| {
            leader
                .idle_ms(now, worker.id(), device, holder)
                .unwrap_or(0)
        };

        for (id, sweep, place) in cluster.running_on(worker) {
            let job = JobOnMachine {
                trial: sweep.label_of(id.trial.number),
                owner: sweep.owner().map(str::to_owned),
            };
            for device in place.devices(&worker.info) {
                if let Some(cell) = machine.gpus.iter_mut().find(|cell| cell.device == device) {
                    let load = loads.iter().find(|load| load.device == device);
                    cell.add_job(
                        job.clone(),
                        load.and_then(GpuLoad::is_idle),
                        idle_ms(device, id),
                    );
                } else {
                    machine.jobs.push(job.clone());
                }
            }

            let devices = place
                .slot_ids()
                .filter_map(|id| document.devices.get(usize::from(id.slot.0)));
            machine.slots_used += devices.filter(|device| *device == "cpu").count() as u32;
        }

        if contact.is_some() {
            let ids = machine
                .gpus
                .iter()
                .map(|cell| gpu_id(&document.labels, &cell.device));
            listed_gpus.extend(ids.flatten().map(str::to_owned));
            machines.push(machine);
        } else {
            silent.push((machine, document.labels));
        }
    }

    let absent_workers = lost_workers(cluster, leader)
        .into_iter()
        .chain(cordoned_workers(cluster, Some(leader)));
    silent.extend(absent_workers.map(|worker| (without_jobs(&worker, &[]), worker.labels)));

    // Another worker of the machine may have become the owner of a silent worker's GPU.
    for (mut machine, labels) in silent {
        machine.gpus.retain(|cell| {
            let id = gpu_id(&labels, &cell.device);
            id.is_none_or(|id| listed_gpus.insert(id.to_owned())) || !cell.jobs.is_empty()
        });
        machines.push(machine);
    }

    machines.sort_by_cached_key(|machine| natural_sort_key(&machine.worker));
    machines
}

fn natural_sort_key(name: &str) -> Vec<(Option<u64>, String)> {
    let runs = name
        .as_bytes()
        .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    runs.map(String::from_utf8_lossy)
        .map(|run| (run.parse().ok(), run.into_owned()))
        .collect()
}

fn without_jobs(worker: &WorkerDocument, loads: &[GpuLoad]) -> MachineDocument {
    let (cpus, mut gpus): (Vec<&String>, Vec<&String>) =
        worker.devices.iter().partition(|device| *device == "cpu");
    gpus.dedup();
    MachineDocument {
        worker: worker.worker.clone(),
        state: worker.state.clone(),
        reason: worker.reason.clone(),
        gpus: gpus
            .into_iter()
            .map(|device| cell(worker, device, loads))
            .collect(),
        slots: cpus.len() as u32,
        slots_used: 0,
        jobs: Vec::new(),
    }
}

fn cell(worker: &WorkerDocument, device: &str, loads: &[GpuLoad]) -> GpuCell {
    // A GPU that only one sweep avoids is free for all other sweeps.
    let mut holds = worker
        .set_aside
        .iter()
        .filter(|hold| hold.state != HoldKind::Avoided.name());
    let gpu_hold = holds
        .find(|hold| hold.device.as_deref() == Some(device))
        .map(|hold| (&hold.state, &hold.reason));
    let worker_state = (worker.state != "ready").then_some((&worker.state, &worker.reason));
    let set_aside = gpu_hold
        .or(worker_state)
        .map(|(state, reason)| match reason {
            Some(reason) => format!("{state}: {reason}"),
            None => state.clone(),
        });

    let load = loads.iter().find(|load| load.device == device);
    let has_foreign_process = load.is_some_and(|load| load.has_foreign_process);
    let memory = load.filter(|load| load.memory_bytes > 0);
    GpuCell {
        device: device.to_owned(),
        model: worker
            .labels
            .get(&format!("device.{device}.model"))
            .or(worker.labels.get(GPU_MODEL))
            .cloned(),
        state: if set_aside.is_some() {
            GpuState::SetAside
        } else if has_foreign_process {
            GpuState::Busy
        } else {
            GpuState::Free
        },
        jobs: Vec::new(),
        load_percent: load.and_then(|load| load.load_percent),
        memory_used_bytes: memory.map(|load| load.memory_used_bytes),
        memory_bytes: memory.map(|load| load.memory_bytes),
        idle_seconds: None,
        set_aside,
        has_foreign_process,
    }
}
