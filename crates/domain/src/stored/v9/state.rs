//! The state in the snapshot formats 6 to 9. Fields with `skip_deserializing` are stored after the
//! main part of a snapshot, and `snapshot.rs` fills them in.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::named::{ClusterFields, SweepFields, WorkerFields};
use super::schedulers::Scheduler;
use super::values::*;
use crate::model::encoding::{bytes, compact};

type Reason = String;
type User = Option<String>;

#[derive(Serialize, Deserialize)]
pub(super) struct Cluster {
    pub applied: LogIndex,
    pub sweeps: Sweeps,
    pub fleet: Fleet,
    pub library: Library,
    #[serde(skip_deserializing, flatten)]
    pub named: ClusterFields,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Sweeps {
    pub next: u32,
    pub all: BTreeMap<SweepId, Sweep>,
    pub names: BTreeMap<String, SweepId>,
    #[serde(skip_deserializing)]
    pub restore_mark: u32,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Sweep {
    pub id: SweepId,
    pub name: String,
    pub request: u64,
    pub spec: String,
    pub spec_text: String,
    pub dataset: Option<Digest>,
    pub state: SweepState,
    pub reason: Option<String>,
    pub started: WallMs,
    pub ended: Option<WallMs>,
    pub running_since: Option<WallMs>,
    pub ran_ms: u64,
    pub next: u32,
    pub sampled: u32,
    pub exhausted: Option<Reason>,
    pub best: Option<(f64, u32)>,
    #[serde(serialize_with = "compact::serialize")]
    pub scheduler: Scheduler,
    #[serde(serialize_with = "compact::serialize")]
    pub live: BTreeMap<u32, Trial>,
    pub packed: History,
    pub counts: BTreeMap<TrialState, u32>,
    pub waiting: Vec<u32>,
    pub running: Vec<u32>,
    pub requests: BTreeMap<u64, u32>,
    pub last_event: LogIndex,
    pub finished_live: u32,
    #[serde(skip_deserializing, serialize_with = "compact::serialize")]
    pub metrics: BTreeMap<u32, TrialMetrics>,
    #[serde(skip_deserializing)]
    pub sources: Vec<EarlierSweep>,
    #[serde(skip_deserializing)]
    pub speculative_trials: Vec<u32>,
    #[serde(skip_deserializing)]
    pub report_times: BTreeMap<u32, Vec<(u64, WallMs)>>,
    #[serde(skip_deserializing)]
    pub diagnostics: ProgramDiagnostics,
    #[serde(skip_deserializing)]
    pub edit_history: EditHistory,
    #[serde(skip_deserializing)]
    pub large_outputs: LargeOutputs,
    #[serde(skip_deserializing)]
    pub outranked: Vec<u32>,
    #[serde(skip_deserializing, serialize_with = "compact::serialize")]
    pub attempt_notes: BTreeMap<u32, Vec<AttemptNote>>,
    #[serde(skip_deserializing)]
    pub owner: Option<String>,
    #[serde(skip_deserializing)]
    pub origin: Option<Origin>,
    #[serde(skip_deserializing)]
    pub audit_log: Vec<AuditEntry>,
    #[serde(skip_deserializing, flatten)]
    pub named: SweepFields,
}

#[derive(Serialize, Deserialize)]
pub(super) enum SweepState {
    Running,
    Paused,
    Stopping {
        cancelled: bool,
        failed: bool,
        reason: String,
    },
    Completed,
    Cancelled,
    Failed,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Trial {
    pub number: u32,
    pub parameters: Assignment,
    pub state: TrialState,
    pub attempt: Attempt,
    pub slot: Option<SlotId>,
    pub target_epoch: u64,
    pub stop_request: Option<StopRequest>,
    pub created: LogIndex,
    pub observations: Vec<Observation>,
    pub ended: Option<LogIndex>,
    pub value: Option<f64>,
    pub checkpoints: Vec<Checkpoint>,
    pub history: Vec<AttemptRecord>,
    pub faults: u32,
    pub lost: u32,
    pub parent: Option<(u32, u64)>,
    pub exact: bool,
    pub reason: Option<Reason>,
    #[serde(skip_deserializing)]
    pub shifted_ms: i64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum TrialState {
    Pending,
    Running,
    Paused,
    Completed,
    Pruned,
    Failed,
    Cancelled,
}

#[derive(Serialize, Deserialize)]
pub(super) enum StopRequest {
    Prune { reason: String },
    Cancel,
    Limit,
    Yield,
    CancelSaved,
    Converge { reason: String },
}

#[derive(Serialize, Deserialize)]
pub(super) struct AttemptRecord {
    attempt: Attempt,
    worker: String,
    numerics: String,
    from_step: u64,
    started: WallMs,
    ended: Option<(WallMs, AttemptEnd)>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct History {
    pub blocks: Vec<PackedTrials>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct PackedTrials {
    pub numbers: Vec<u32>,
    pub offsets: Vec<u32>,
    #[serde(with = "bytes")]
    pub bytes: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct AttemptNote {
    attempt: Attempt,
    gpus: Vec<AttemptGpu>,
    excuse: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct AttemptGpu {
    worker: String,
    device: String,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Preemption {
    attempt: Attempt,
    by: String,
}

#[derive(Serialize, Deserialize)]
pub(super) struct EarlierSweep {
    sweep: String,
    upto: LogIndex,
    trials: Vec<PriorTrial>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct PriorTrial {
    parameters: Assignment,
    rank: f64,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct LargeOutputs {
    large: BTreeMap<u32, BTreeMap<String, Digest>>,
    notes: BTreeMap<u32, Vec<String>>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct AuditEntry {
    pub at: WallMs,
    pub by: String,
    pub what: String,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct ProgramDiagnostics {
    warnings: Vec<Warning>,
    from_zero: Vec<u32>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Warning {
    topic: String,
    text: String,
    trials: Vec<u32>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct EditHistory {
    edited: Option<LogIndex>,
    preempted: BTreeMap<u32, Preemption>,
    candidates: Vec<u32>,
    repeats: BTreeMap<u32, Repeat>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Fleet {
    pub workers: BTreeMap<WorkerId, WorkerState>,
    #[serde(skip_deserializing)]
    pub gpu_use: GpuUse,
    #[serde(skip_deserializing)]
    pub cordons: Vec<Cordon>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct WorkerState {
    pub info: WorkerInfo,
    pub admission: Admission,
    pub joined: WallMs,
    pub slots: BTreeMap<Slot, Vec<AttemptId>>,
    pub next_event: u64,
    pub crashes: Vec<(TrialId, WallMs)>,
    #[serde(skip_deserializing)]
    pub postponed: BTreeMap<u64, Option<AttemptId>>,
    #[serde(skip_deserializing)]
    pub scattered: BTreeMap<AttemptId, Vec<Slot>>,
    #[serde(skip_deserializing, flatten)]
    pub named: WorkerFields,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct GpuUse {
    pub totals: BTreeMap<User, u64>,
    pub meters: BTreeMap<WorkerId, Meter>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Meter {
    since: WallMs,
    shares: BTreeMap<User, u32>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Library {
    pub versions: BTreeMap<Digest, String>,
    pub datasets: BTreeMap<String, Vec<Digest>>,
    pub prepared: BTreeMap<Digest, String>,
    pub blobs: Blobs,
    pub segments: BTreeMap<u64, BlobRef>,
    #[serde(skip_serializing)]
    pub origins: BTreeMap<SweepId, Origin>,
    pub artifacts: BTreeMap<TrialId, BTreeMap<String, Artifact>>,
    pub sources: BTreeMap<(String, Digest), String>,
    #[serde(skip_deserializing)]
    pub newest: Option<String>,
    #[serde(skip_deserializing)]
    pub owners: BTreeMap<String, String>,
    #[serde(skip_deserializing)]
    pub updated: BTreeMap<String, WallMs>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Artifact {
    blob: BlobRef,
    added: WallMs,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Blobs {
    #[serde(serialize_with = "counts_first")]
    references: Vec<(Digest, u32)>,
    garbage: Vec<Digest>,
    marked_blobs: Vec<Digest>,
}

fn counts_first<S: serde::Serializer>(pairs: &[(Digest, u32)], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(pairs.iter().map(|(digest, count)| (count, digest)))
}
