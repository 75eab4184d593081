//! A hold takes a worker or one of its GPUs out of scheduling: no trial starts there.
//!
//! Holds have four sources. Users cordon and drain ([`Cordon`], in the replicated state), workers
//! report health conditions in their heartbeats, the leader draws conclusions from failures
//! (`leader/health/blame.rs`), and a worker may need an upgrade. Placement and all views only see
//! [`Hold`].

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::id::{SweepId, WallMs, WorkerId};
use crate::model::worker::WorkerInfo;

/// A worker with several holds is shown in the state of the kind that comes first here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum HoldKind {
    Draining,
    /// Cordoned: running trials go on.
    Closed,
    /// The worker [needs an upgrade](WorkerInfo::needs_upgrade): running trials go on.
    Outdated,
    Unhealthy,
    Quarantined,
    /// The GPU's memory is in use, although no trial runs there.
    Occupied,
    /// The result of a health check is pending.
    Checking,
    /// Like `Quarantined`, for one sweep.
    Avoided,
    /// A GPU driver does not start. Its GPUs have no slots anyway, so this hold blocks no slot.
    NoDriver,
    /// The container engine does not answer. This hold only blocks trials with a container image.
    NoEngine,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold<'a> {
    pub worker: WorkerId,
    pub name: &'a str,
    /// The GPU that is held. `None` means the whole worker.
    pub device: Option<&'a str>,
    pub kind: HoldKind,
    /// May be empty.
    pub reason: &'a str,
    /// If set, the hold applies only to this sweep.
    pub sweep: Option<SweepId>,
    /// The name of the token that set the hold.
    pub by: Option<&'a str>,
    pub since: Option<WallMs>,
    pub until: Option<WallMs>,
}

/// A user has cordoned or drained a worker or a GPU. The cordon outlasts the worker's process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cordon {
    /// The id of the worker's latest process.
    pub worker: WorkerId,
    pub name: String,
    /// See [`machine_of`].
    pub machine: String,
    pub device: Option<String>,
    /// If true, running trials are told to save and leave. Otherwise they run to their end.
    pub drains: bool,
    pub reason: String,
    pub by: Option<String>,
    pub since: WallMs,
}

/// The GPUs that a cordon covers, so that the cordon can follow them to another worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CordonedGpus {
    /// The worker and the device of the cordon.
    pub worker: WorkerId,
    pub device: Option<String>,
    /// See [`gpu_id`](crate::placement::gpu_id).
    pub ids: BTreeSet<String>,
    /// If the cordon is a copy of the cordon of a whole worker: that worker. Its resume also lifts
    /// the copy.
    pub copied_from: Option<WorkerId>,
}

impl CordonedGpus {
    pub(crate) fn is_of(&self, worker: WorkerId, device: Option<&str>) -> bool {
        self.worker == worker && self.device.as_deref() == device
    }
}

impl HoldKind {
    /// The name in documents and metrics.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

impl<'a> Hold<'a> {
    /// A hold on the whole worker for all sweeps, without a known beginning or end.
    pub fn new(worker: &'a WorkerInfo, kind: HoldKind, reason: &'a str) -> Hold<'a> {
        Hold {
            worker: worker.worker,
            name: &worker.name,
            device: None,
            kind,
            reason,
            sweep: None,
            by: None,
            since: None,
            until: None,
        }
    }

    /// Whether the hold blocks any of these devices of its worker, for every kind of trial.
    pub fn covers(&self, devices: &[&str]) -> bool {
        !matches!(self.kind, HoldKind::NoDriver | HoldKind::NoEngine)
            && self.device.is_none_or(|device| devices.contains(&device))
    }
}

impl Cordon {
    pub fn hold(&self) -> Hold<'_> {
        Hold {
            worker: self.worker,
            name: &self.name,
            device: self.device.as_deref(),
            kind: if self.drains {
                HoldKind::Draining
            } else {
                HoldKind::Closed
            },
            reason: &self.reason,
            sweep: None,
            by: self.by.as_deref(),
            since: Some(self.since),
            until: None,
        }
    }
}

/// Identifies the machine of a worker. A default worker name is the host name and four digits, and
/// the digits are removed. Any other name is returned unchanged.
pub fn machine_of(worker: &WorkerInfo) -> &str {
    let digits = format!("-{:04}", worker.worker.0 % 10_000);
    worker.name.strip_suffix(&digits).unwrap_or(&worker.name)
}
