//! The queue: which trial runs on which GPU, which sweeps wait and why, and each user's GPU usage.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{row, time_text};
use crate::cluster::{Cluster, Sweep, Trial, WorkerState};
use crate::id::{SlotId, SweepId, WallMs};
use crate::leader::Leader;
use crate::model::hold::Hold;
use crate::placement::gpu_share;

/// The output of `queue -o json`. An `owner` or `user` of `null` stands for the fleet's own token.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QueueDocument {
    /// The number of GPUs that accept trials or still run a trial.
    pub gpus: u32,
    pub gpus_used: f64,
    /// The slots of all workers.
    #[serde(default)]
    pub slots: u32,
    #[serde(default)]
    pub slots_used: u32,
    /// One entry for each process of a trial.
    pub running: Vec<RunningEntry>,
    /// The waiting sweeps, beginning with the sweep whose trial starts next.
    pub waiting: Vec<WaitingEntry>,
    pub users: Vec<UserEntry>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunningEntry {
    pub trial: String,
    pub owner: Option<String>,
    pub worker: String,
    /// Such as `cuda:1`, or only `cpu`.
    pub devices: Vec<String>,
    pub gpus: f64,
    pub priority: i16,
    /// The time since the start of the attempt.
    pub seconds: f64,
    /// `limits.time`. If an edit has lowered it, the running attempt keeps its higher limit.
    #[serde(default)]
    pub limit_seconds: Option<f64>,
    /// Such as `epoch 7 of 20` or `step 1200`; `None` if the trial has reported nothing.
    #[serde(default)]
    pub progress: Option<String>,
    /// The command line, if the sweep runs a program without a search.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WaitingEntry {
    /// The position in the queue, counted from 1.
    pub position: u32,
    pub sweep: String,
    pub owner: Option<String>,
    /// The minimum number of GPUs that a trial needs, over all its workers.
    pub gpus: f64,
    pub priority: i16,
    pub submitted: String,
    pub reason: String,
    /// The GPUs that are reserved for the sweep, as worker and device, such as `node7 cuda:1`.
    pub kept: Vec<String>,
    /// The sweeps that must succeed first. Until then, this sweep is listed last, and its position
    /// gives it no claim to slots.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
    /// The command line, if the sweep runs a program without a search.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UserEntry {
    pub user: Option<String>,
    /// The GPUs that the user holds now. `gpus_max` is the user's limit.
    pub gpus: f64,
    pub gpus_max: Option<u32>,
    pub gpu_hours: f64,
}

impl QueueDocument {
    /// Keeps only the entries of one user. The positions and the totals still refer to the whole
    /// fleet.
    pub fn retain_user(&mut self, user: &str) {
        self.running
            .retain(|entry| entry.owner.as_deref() == Some(user));
        self.waiting
            .retain(|entry| entry.owner.as_deref() == Some(user));
        self.users
            .retain(|entry| entry.user.as_deref() == Some(user));
    }
}

/// - `reasons`: for each sweep without a running trial, why the sweep waits.
pub fn queue(
    cluster: &Cluster,
    leader: &Leader,
    reasons: BTreeMap<SweepId, String>,
    wall: WallMs,
) -> QueueDocument {
    let mut running: Vec<RunningEntry> = cluster
        .workers()
        .flat_map(|worker| running(cluster, worker, wall))
        .collect();
    running.sort_by(|a, b| a.worker.cmp(&b.worker));

    let waiting = waiting(cluster, leader, reasons);
    let mut users = cluster.gpus_by_user(wall);
    for entry in waiting.iter().filter(|entry| entry.gpus > 0.0) {
        users.entry(entry.owner.clone()).or_default();
    }

    let mut holds = crate::leader::holds(cluster, Some(leader));
    holds.retain(|hold| hold.sweep.is_none());

    let workers = super::workers(cluster, Some(leader));
    let used = users.values().fold(0.0, |sum, gpus| sum + gpus.now);
    QueueDocument {
        gpus: cluster
            .workers()
            .map(|worker| gpu_count(cluster, worker, &holds))
            .sum(),
        slots: workers.iter().map(|worker| worker.slots).sum(),
        slots_used: workers.iter().map(|worker| worker.used).sum(),
        gpus_used: (used * 100.0).round() / 100.0,
        running,
        waiting,
        users: users
            .into_iter()
            .map(|(user, gpus)| UserEntry {
                gpus: gpus.now,
                gpus_max: leader.gpu_limit(user.as_deref()),
                gpu_hours: gpus.hours,
                user,
            })
            .collect(),
    }
}

/// The number of GPUs of a worker. A GPU under a hold counts only while it is in use.
fn gpu_count(cluster: &Cluster, worker: &WorkerState, holds: &[Hold<'_>]) -> u32 {
    let is_schedulable = |device: &str| {
        !holds
            .iter()
            .any(|hold| hold.worker == worker.id() && hold.covers(&[device]))
    };
    let is_used = |device: &str| {
        cluster
            .places_on(worker)
            .any(|(.., place)| place.devices(&worker.info).contains(&device))
    };

    let gpus: BTreeSet<&str> = worker
        .info
        .slots
        .iter()
        .map(|slot| slot.device.as_str())
        .filter(|device| *device != "cpu")
        .collect();
    gpus.into_iter()
        .filter(|gpu| is_schedulable(gpu) || is_used(gpu))
        .count() as u32
}

fn gpus(sweep: &Sweep, workers: u16) -> f64 {
    f64::from(gpu_share(&sweep.spec)) * f64::from(workers) / 100.0
}

fn running(cluster: &Cluster, worker: &WorkerState, wall: WallMs) -> Vec<RunningEntry> {
    let mut entries = Vec::new();
    for (id, sweep, place) in cluster.running_on(worker) {
        let trial = cluster.current(id);
        let record = trial.and_then(|trial| trial.history.last());
        let ms = record.map_or(0, |record| wall.0.saturating_sub(record.started.0));
        entries.push(RunningEntry {
            trial: sweep.label_of(id.trial.number),
            owner: sweep.owner().map(str::to_owned),
            worker: worker.info.name.clone(),
            devices: place
                .devices(&worker.info)
                .into_iter()
                .map(str::to_owned)
                .collect(),
            gpus: gpus(sweep, 1),
            priority: sweep.spec.resources.priority,
            seconds: ms as f64 / 1e3,
            limit_seconds: trial
                .and_then(|trial| sweep.time_limit_ms(trial))
                .map(|ms| ms as f64 / 1e3),
            progress: trial.and_then(|trial| progress(sweep, trial)),
            command: super::job_command(&sweep.spec),
        });
    }
    entries
}

fn progress(sweep: &Sweep, trial: &Trial) -> Option<String> {
    match (row::steps(sweep, trial), row::epochs(sweep, trial)) {
        (Some(steps), _) => Some(format!("step {steps}")),
        (None, 0) => None,
        (None, epochs) if sweep.spec.has_planned_length() => Some(format!(
            "epoch {epochs} of {}",
            sweep.spec.budget().max(trial.target_epoch)
        )),
        (None, epochs) => Some(format!("epoch {epochs}")),
    }
}

fn waiting(
    cluster: &Cluster,
    leader: &Leader,
    mut reasons: BTreeMap<SweepId, String>,
) -> Vec<WaitingEntry> {
    let mut queue = leader.queue(cluster);
    for (id, reason) in &mut queue {
        if let Some(caller_reason) = reasons.remove(id)
            && cluster.sweep(*id).is_some_and(Sweep::waits_for_workers)
        {
            *reason = caller_reason;
        }
    }

    // The remaining sweeps wait for something other than their turn, such as the pause after a
    // failure.
    reasons.retain(|id, _| cluster.sweep(*id).is_some_and(Sweep::waits_for_workers));
    queue.extend(reasons);
    queue.sort_by_key(|(id, _)| cluster.sweep(*id).is_some_and(Sweep::awaits_steps));

    let mut reserved_gpus: BTreeMap<SweepId, BTreeSet<String>> = BTreeMap::new();
    for (slot, sweep) in leader.reserved() {
        reserved_gpus
            .entry(sweep)
            .or_default()
            .extend(gpu_name(cluster, slot));
    }

    let sweeps = queue
        .into_iter()
        .filter_map(|(id, reason)| Some((cluster.sweep(id)?, reason)));
    (1..)
        .zip(sweeps)
        .map(|(position, (sweep, reason))| WaitingEntry {
            position,
            sweep: sweep.name.clone(),
            owner: sweep.owner().map(str::to_owned),
            gpus: gpus(sweep, sweep.spec.resources.min_workers()),
            priority: sweep.spec.resources.priority,
            submitted: time_text(sweep.started),
            after: sweep
                .awaited()
                .filter_map(|id| Some(cluster.sweep(id)?.name.clone()))
                .collect(),
            command: super::job_command(&sweep.spec),
            reason: reason.trim_start_matches("waits: ").to_owned(),
            kept: reserved_gpus
                .remove(&sweep.id)
                .unwrap_or_default()
                .into_iter()
                .collect(),
        })
        .collect()
}

fn gpu_name(cluster: &Cluster, slot: SlotId) -> Option<String> {
    let info = &cluster.worker(slot.worker)?.info;
    let device = &info.slots.get(usize::from(slot.slot.0))?.device;
    (device != "cpu").then(|| format!("{} {device}", info.name))
}
