//! The commands of the entry formats 1 to 4.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::events::WorkerEvent;
use super::values::*;

#[derive(Serialize, Deserialize)]
pub(super) enum Command {
    Join {
        info: WorkerInfo,
        first_unacknowledged: u64,
        at: WallMs,
    },
    Lose {
        worker: WorkerId,
        at: WallMs,
    },
    Admit {
        worker: WorkerId,
        admission: Admission,
        at: WallMs,
    },
    CreateSweep {
        request: u64,
        name: String,
        spec: String,
        dataset: Option<Digest>,
        at: WallMs,
    },
    CreateTrials {
        sweep: SweepId,
        first: u32,
        seen: LogIndex,
        parameters: Vec<Assignment>,
        exhausted: Option<String>,
        at: WallMs,
    },
    Promote {
        trial: TrialId,
        at: WallMs,
    },
    StartAttempt {
        id: AttemptId,
        slot: SlotId,
        at: WallMs,
    },
    Report {
        worker: WorkerId,
        sequence: u64,
        event: WorkerEvent,
        at: WallMs,
    },
    ControlSweep {
        sweep: SweepId,
        action: SweepAction,
        at: WallMs,
    },
    ControlTrial {
        trial: TrialId,
        action: TrialAction,
        at: WallMs,
    },
    Fork {
        request: u64,
        parent: TrialId,
        step: u64,
        parameters: Assignment,
        at: WallMs,
    },
    Finish {
        sweep: SweepId,
        ending: SweepEnding,
        reason: String,
        at: WallMs,
    },
    AddDataset {
        name: String,
        manifest: String,
        at: WallMs,
    },
    DeleteCheckpoint {
        trial: TrialId,
        step: u64,
        at: WallMs,
    },
    MarkForDeletion {
        chunks: Vec<Digest>,
    },
    Deleted {
        chunks: Vec<Digest>,
    },
    SealSegment {
        journal: u64,
        blob: BlobRef,
    },
    Give {
        request: u64,
        id: AttemptId,
        at: WallMs,
    },
    Tell {
        id: AttemptId,
        report: ClientReport,
        at: WallMs,
    },
    SubmitSweep {
        request: u64,
        name: String,
        spec: String,
        dataset: Option<Digest>,
        origin: Origin,
        at: WallMs,
    },
    AddArtifact {
        trial: TrialId,
        name: String,
        blob: BlobRef,
        at: WallMs,
    },
    Exploit {
        trial: TrialId,
        number: u32,
        parent: u32,
        step: u64,
        parameters: Assignment,
        at: WallMs,
    },
    TellMeasured {
        id: AttemptId,
        report: ClientReport,
        metrics: BTreeMap<String, f64>,
        at: WallMs,
    },
    PromoteEarly {
        trial: TrialId,
        at: WallMs,
    },
    Recall {
        sweep: SweepId,
        at: WallMs,
    },
    ShiftTimes {
        by_ms: i64,
    },
    StartGroup {
        id: AttemptId,
        slots: Vec<SlotId>,
        at: WallMs,
    },
    JoinAttempt {
        id: AttemptId,
        slot: SlotId,
        at: WallMs,
    },
    By {
        who: String,
        command: Box<Command>,
    },
    Resize {
        id: AttemptId,
    },
    Interrupt {
        id: AttemptId,
        at: WallMs,
    },
    EndJob {
        worker: WorkerId,
        at: WallMs,
    },
    EditSweep {
        sweep: SweepId,
        before: Digest,
        spec: String,
        what: String,
        at: WallMs,
    },
    Preempt {
        id: AttemptId,
        by: SweepId,
    },
    Confirm {
        sweep: SweepId,
        first: u32,
        candidates: Vec<u32>,
        repeats: Vec<Repeat>,
    },
    StartServer {
        trial: TrialId,
        name: String,
        spec: String,
        at: WallMs,
    },
    StopServer {
        trial: TrialId,
        at: WallMs,
    },
    DeleteDataset {
        name: String,
        versions: Vec<Digest>,
    },
    ContinueSweep {
        sweep: SweepId,
        before: Digest,
        spec: String,
        what: String,
        at: WallMs,
    },
    PostponeEvent {
        worker: WorkerId,
        sequence: u64,
        attempt: Option<AttemptId>,
    },
    FailMember {
        id: AttemptId,
        end: AttemptEnd,
        at: WallMs,
    },
    DeletePrepared {
        keys: Vec<Digest>,
        newest: Option<SweepId>,
    },
    ReplaceSegment {
        journal: u64,
        before: Digest,
        blob: BlobRef,
    },
    StartScattered {
        id: AttemptId,
        places: Vec<Place>,
        at: WallMs,
    },
    StopClock {
        sweep: SweepId,
        at: WallMs,
    },
    Close(Cordon),
    Reopen {
        worker: WorkerId,
        device: Option<String>,
    },
    InheritCordons {
        from: WorkerId,
        to: WorkerId,
        name: String,
    },
    Excuse {
        id: AttemptId,
        reason: String,
    },
    ResumeAttempt {
        members: Vec<(AttemptId, Place)>,
        at: WallMs,
    },
    Evict {
        id: AttemptId,
        eviction: Eviction,
        at: WallMs,
    },
    Deliver {
        delivery: Box<Delivery>,
        at: WallMs,
    },
    ReleaseSlot {
        worker: WorkerId,
        id: AttemptId,
        at: WallMs,
    },
    LoseMembers {
        worker: WorkerId,
        members: Vec<AttemptId>,
        at: WallMs,
    },
    StrandInPlace {
        worker: WorkerId,
    },
    InterruptInPlace {
        id: AttemptId,
    },
    ConfirmEnd {
        id: AttemptId,
        worker: WorkerId,
        at: WallMs,
    },
    RecordGpuLoads {
        loads: Vec<MeasuredLoad>,
        at: WallMs,
    },
    RecordProgress(Vec<(AttemptId, Progress)>),
    SubmitSteps {
        steps: Vec<NewStep>,
        at: WallMs,
    },
    SetStepRows {
        sweep: SweepId,
        before: Digest,
        spec: String,
        dataset: Digest,
    },
    TrainLonger {
        trial: TrialId,
        epochs: u32,
        at: WallMs,
    },
    LengthenSweep {
        sweep: SweepId,
        limits: Limits,
        at: WallMs,
    },
    ForkWithStages {
        request: u64,
        parent: TrialId,
        step: u64,
        parameters: Assignment,
        epochs: Option<u32>,
        at: WallMs,
    },
    RecordMlflow {
        sweep: SweepId,
        record: MlflowRecord,
    },
    CheckInputs,
    WarnOfInputs {
        sweep: SweepId,
        warnings: Vec<(String, String)>,
    },
    SubmitPipeline {
        steps: Vec<(NewStep, StepOrigin)>,
        cancelled: Vec<SweepId>,
        at: WallMs,
    },
    ControlStep {
        sweep: SweepId,
        action: StepAction,
        at: WallMs,
    },
    HoldForOwner {
        sweep: SweepId,
    },
    ReinstateAttempt {
        members: Vec<(AttemptId, Place)>,
        values: Vec<u8>,
        at: WallMs,
    },
    RecordLoss {
        worker: WorkerId,
        reason: String,
        at: WallMs,
    },
    ForgetLoss {
        worker: WorkerId,
    },
    RecordAlert {
        id: SentAlertId,
        alert: Option<String>,
    },
    RecordCordonedGpus(CordonedGpus),
}

#[derive(Serialize, Deserialize)]
pub(super) enum SweepAction {
    Pause,
    Resume,
    Cancel { save: bool },
    Stop { reason: String },
    Delete,
    SetAside,
    Extend { limits: Limits },
    Retry { spec: Option<String> },
}

#[derive(Serialize, Deserialize)]
pub(super) enum TrialAction {
    Stop,
    Resume,
    TrainTo { epochs: u32 },
}

#[derive(Serialize, Deserialize)]
pub(super) enum SweepEnding {
    Completed,
    Cancelled,
    Failed,
}

#[derive(Serialize, Deserialize)]
pub(super) enum ClientReport {
    Value { value: f64 },
    Intermediate { at: u64, value: f64 },
    Failed { reason: String },
}

#[derive(Serialize, Deserialize)]
pub(super) struct NewStep {
    request: u64,
    name: String,
    spec: String,
    dataset: Option<Digest>,
    origin: Origin,
    hand_over: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct StepOrigin {
    submitted: Submitted,
    replaced: Vec<SweepId>,
    candidates: Vec<SweepId>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum StepAction {
    Steer { before: Digest, spec: String },
    Continue { submitted: Submitted },
    Keep { candidate: SweepId },
    Replace,
    Release,
}

/// In postcard, the tuples take no space. The current format needs them.
#[derive(Serialize, Deserialize)]
pub(super) struct Limits {
    pub trials: Option<(Option<u32>,)>,
    pub time_ms: Option<(Option<u64>,)>,
    pub failed_trials: Option<(Option<u32>,)>,
    pub epochs: Option<u32>,
    pub scheduler_max: Option<u64>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct ValuesAtLoss {
    observations: Vec<Observation>,
    value: Option<f64>,
    metrics: Option<TrialMetrics>,
    exact: bool,
    shifted_ms: i64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Eviction {
    reason: String,
    is_over_limit: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct MeasuredLoad {
    day: Day,
    user: Option<String>,
    time: GpuTime,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Delivery {
    writer: Writer,
    usual: FileSet,
    large: FileSet,
    deleted: Vec<String>,
    left: Vec<String>,
    parts: Vec<RankPart>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Writer {
    id: AttemptId,
    trial: Option<String>,
    has_finished: bool,
}
