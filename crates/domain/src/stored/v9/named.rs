//! The section of snapshot format 9 that has names. It is in CBOR, with some fields in postcard.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::de::{self, DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};

use super::values::*;
use crate::model::encoding::compact;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Section {
    #[serde(rename = "release_needed")]
    _release_needed: IgnoredAny,
    pub cluster: ClusterFields,
    pub sweeps: BTreeMap<SweepId, SweepFields>,
    pub workers: BTreeMap<WorkerId, WorkerFields>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ClusterFields {
    #[serde(deserialize_with = "in_postcard")]
    gpu_days: BTreeMap<Day, BTreeMap<Option<String>, GpuTime>>,
    held_steps: BTreeMap<SweepId, Hold>,
    checks_inputs: bool,
    lost_workers: Vec<LostWorker>,
    sent_alerts: BTreeMap<SentAlertId, String>,
    cordoned_gpus: Vec<CordonedGpus>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct SweepFields {
    outputs: Outputs,
    lineage: Lineage,
    earlier_commands: Vec<(WallMs, Vec<String>, Vec<Range<usize>>)>,
    program_replaced: Option<WallMs>,
    packages: Packages,
    interruptions: BTreeMap<u32, Interruption>,
    observed: Observed,
    step: StepState,
    fingerprint: Fingerprint,
    training: BTreeMap<u32, TrainingRecord>,
    mlflow: Option<MlflowRecord>,
    restarted_loops: Vec<u32>,
    overruled: BTreeMap<u32, Vec<Attempt>>,
    #[serde(deserialize_with = "in_postcard")]
    earlier_checkpoints: BTreeMap<u32, Vec<Checkpoint>>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct WorkerFields {
    uploading: Vec<(Slot, AttemptId)>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Interruption {
    stranded_on: BTreeMap<WorkerId, String>,
    attempt: Option<StrandedAttempt>,
    is_restart_wanted: bool,
    is_paused: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StrandedAttempt {
    id: AttemptId,
    members: Vec<(AttemptId, Place)>,
    settings: Digest,
}

#[derive(Serialize, Deserialize)]
struct Input {
    origin: String,
    place: String,
    is_exported: bool,
    trials: Vec<TrialFiles>,
}

#[derive(Serialize, Deserialize)]
struct TrialFiles {
    prefix: String,
    outputs: Vec<FileSet>,
    checkpoint: Option<Checkpoint>,
    parameters: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Lineage {
    continued_from: BTreeMap<(u32, Attempt), Attempt>,
    deleted_checkpoints: BTreeMap<u32, u64>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct StepState {
    stage: Stage,
    predecessors: BTreeMap<SweepId, Option<WallMs>>,
    followers: Vec<SweepId>,
    hand_over: Option<String>,
    #[serde(deserialize_with = "in_postcard")]
    inputs: BTreeMap<String, Input>,
    obstacle: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
enum Stage {
    Waiting,
    HandingOver(SweepId),
    #[default]
    Started,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Hold {
    replaced: Vec<SweepId>,
    candidates: Vec<SweepId>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Fingerprint {
    submitted: Submitted,
    files: Option<FileRecord>,
    equal_inputs: Vec<(String, SweepId, Option<WallMs>)>,
    kept: Option<SweepId>,
    is_overwritten: bool,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Outputs {
    trials: BTreeMap<u32, TrialOutputs>,
    holders: Vec<u32>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct TrialOutputs {
    #[serde(
        deserialize_with = "in_postcard",
        serialize_with = "compact::serialize"
    )]
    sets: Vec<StoredSet>,
    deleted: Vec<String>,
    left: BTreeMap<Attempt, Vec<String>>,
    first_part: Option<(Attempt, RankPart)>,
}

#[derive(Serialize, Deserialize)]
struct StoredSet {
    attempt: Attempt,
    added: WallMs,
    is_late: bool,
    is_large: bool,
    files: FileSet,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Packages {
    lists: Vec<(Vec<String>, u32)>,
    trials: BTreeMap<u32, usize>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Observed {
    progress: BTreeMap<u32, (Attempt, Progress)>,
    files: BTreeMap<u32, SeenFiles>,
    kept_limits: BTreeMap<u32, (Attempt, u64)>,
    #[serde(
        deserialize_with = "in_postcard",
        serialize_with = "compact::serialize"
    )]
    counts: BTreeMap<u32, (Attempt, AttemptCount)>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct TrainingRecord {
    stages: Vec<TrainingStage>,
    own_epochs: Option<u32>,
    seed: Option<u64>,
    pinned_steps: Vec<u64>,
    saves_since_periodic: u32,
    periodic_steps: Vec<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct TrainingStage {
    from_step: u64,
    epochs: u32,
    parameters: Assignment,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct LostWorker {
    info: WorkerInfo,
    reason: String,
    at: WallMs,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct FileRecord {
    roots: BTreeMap<String, RootRecord>,
    outputs: BTreeMap<u32, OutputsInPlace>,
    unended: Vec<u32>,
    is_partial: bool,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RootRecord {
    is_listed: bool,
    trial: Option<u32>,
    first: Listing,
    last: Listing,
}

fn in_postcard<'de, T: DeserializeOwned, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    let bytes = ciborium::Value::deserialize(from)?.into_bytes();
    let bytes = bytes.map_err(|_| de::Error::custom("expected bytes"))?;
    postcard::from_bytes(&bytes).map_err(de::Error::custom)
}
