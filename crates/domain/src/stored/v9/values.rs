//! The types that both log entries and snapshots of the old formats contain.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub(super) type Assignment = BTreeMap<String, Value>;
pub(super) type Attempt = u32;
pub(super) type Day = u64;
pub(super) type Digest = [u8; 32];
pub(super) type LogIndex = u64;
pub(super) type Metrics = BTreeMap<String, f64>;
pub(super) type Slot = u16;
pub(super) type Submitted = BTreeMap<String, String>;
pub(super) type SweepId = u32;
pub(super) type WallMs = u64;
pub(super) type WorkerId = u64;

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct TrialId {
    pub sweep: SweepId,
    pub number: u32,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct AttemptId {
    trial: TrialId,
    attempt: Attempt,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SlotId {
    worker: WorkerId,
    slot: Slot,
}

#[derive(Serialize, Deserialize)]
pub(super) struct BlobRef {
    digest: Digest,
    bytes: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Value {
    Bool(bool),
    Int(i64),
    Real(f64),
    Text(String),
    Null,
    List(Vec<Value>),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Admission {
    Open,
    Draining,
    Quarantined { reason: String },
}

#[derive(Serialize, Deserialize)]
pub(super) struct Repeat {
    of: u32,
    seed: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Observation {
    index: LogIndex,
    step: u64,
    epoch: u64,
    value: f64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct TrialMetrics {
    values: Metrics,
    violations: BTreeMap<u64, f64>,
    first_checked_step: Option<u64>,
    is_feasible: bool,
    further_objectives: BTreeMap<u64, Vec<f64>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SentAlertId {
    receiver: String,
    key: String,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Checkpoint {
    step: u64,
    epoch: u64,
    attempt: Attempt,
    manifest: Option<BlobRef>,
    chunks: Vec<BlobRef>,
    value: Option<f64>,
    written: WallMs,
}

#[derive(Serialize, Deserialize)]
pub(super) enum AttemptEnd {
    Reached,
    Yielded,
    Stopped,
    Failed { failure: Failure, detail: String },
    Lost(LostCause),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Failure {
    Unusable,
    NonFinite { step: u64 },
    Panicked,
    Crashed { signal: i32 },
    Exited { code: i32 },
    OutOfMemory,
    NoProgress,
    TimeLimit,
    DamagedCheckpoint { step: u64 },
    Io,
    ReportedByClient,
    DamagedData,
    Command,
    OutOfGpuMemory,
    NoObjective,
    Evicted,
}

#[derive(Serialize, Deserialize)]
pub(super) enum LostCause {
    WorkerGone,
    Killed,
    NotRunning,
    NoResultInTime,
    Sigkill,
    JobEnded,
}

#[derive(Serialize, Deserialize)]
pub(super) struct GpuTime {
    held: u64,
    measured: u64,
    busy: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Cordon {
    worker: WorkerId,
    name: String,
    machine: String,
    device: Option<String>,
    drains: bool,
    reason: String,
    by: Option<String>,
    since: WallMs,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CordonedGpus {
    worker: WorkerId,
    device: Option<String>,
    ids: Vec<String>,
    copied_from: Option<WorkerId>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct MlflowRecord {
    server: String,
    run: Option<String>,
    page: Option<String>,
    sent: Option<Digest>,
    refused: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Progress {
    epoch: u64,
    step: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SeenFiles {
    git: Option<GitRevision>,
    files: BTreeMap<String, Digest>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Origin {
    git: Option<GitRevision>,
    version: String,
    system: String,
}

#[derive(Serialize, Deserialize)]
pub(super) struct GitRevision {
    commit: String,
    branch: Option<String>,
    dirty: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct FileSet {
    entries: Vec<(String, BlobRef)>,
    packed: Option<PackedFiles>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct RankPart {
    place: String,
    content: String,
}

#[derive(Serialize, Deserialize)]
pub(super) struct PackedFiles {
    manifest: BlobRef,
    chunks: Vec<BlobRef>,
    files: u32,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Place {
    worker: WorkerId,
    slots: Vec<Slot>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Listing {
    files: BTreeMap<String, Stamp>,
    is_partial: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct OutputsInPlace {
    kept: Vec<String>,
    is_partial: bool,
    checkpoints: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Stamp {
    bytes: u64,
    modified_ns: i64,
    digest: Option<Digest>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct AttemptCount {
    restored: Option<TrainingCount>,
    total: TrainingCount,
    has_begun_anew: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct TrainingCount {
    steps: Option<u64>,
    evaluations: u64,
    epochs: Option<u64>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct WorkerInfo {
    worker: WorkerId,
    name: String,
    slots: Vec<SlotInfo>,
    labels: BTreeMap<String, String>,
    memory: u64,
    version: String,
    numerics: String,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SlotInfo {
    device: String,
}
