//! The commands of the replicated log.
//!
//! To change a command, add a new variant at the end of the enum. The old one stays, and is
//! converted when it is read.

mod entry;

use std::collections::BTreeMap;

use bonfire_search::Assignment;
use serde::{Deserialize, Serialize};

use crate::dataset::BlobRef;
use crate::id::{AttemptId, Digest, LogIndex, SlotId, SweepId, TrialId, WallMs, WorkerId};
use crate::messages::order::WorkerEvent;
use crate::model::fault::AttemptEnd;
use crate::model::gpu_time::MeasuredLoad;
use crate::model::hold::Cordon;
use crate::model::observation::Progress;
use crate::model::origin::Origin;
use crate::model::place::Place;
use crate::model::worker::WorkerInfo;
use crate::spec::Limits;

pub use entry::{COMMAND_FORMAT, DecodeError, decode, encode};

/// A change of the replicated state. `at` is the time of the leader's clock.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// A worker registers with its slots, or comes back after it was lost. `first_unacknowledged`:
    /// as in [`WorkerStatus`](crate::messages::order::WorkerStatus).
    Join {
        info: WorkerInfo,
        first_unacknowledged: u64,
        at: WallMs,
    },
    /// A worker is lost or has left.
    Lose { worker: WorkerId, at: WallMs },
    /// Changes whether a worker gets new work.
    Admit {
        worker: WorkerId,
        admission: Admission,
        at: WallMs,
    },
    /// Submits a sweep. Repeating it with the same `request` returns the same sweep.
    CreateSweep {
        request: u64,
        name: String,
        spec: String,
        /// The dataset version to train on.
        dataset: Option<Digest>,
        at: WallMs,
    },
    /// Creates trials. Refused unless `first` is the next number of the sweep. `seen`: the sampler
    /// knew the results up to this log index. `exhausted`: why there will be no more trials.
    CreateTrials {
        sweep: SweepId,
        first: u32,
        seen: LogIndex,
        parameters: Vec<Assignment>,
        exhausted: Option<String>,
        at: WallMs,
    },
    /// The scheduler promotes its best paused trial to the next rung.
    Promote { trial: TrialId, at: WallMs },
    StartAttempt {
        id: AttemptId,
        slot: SlotId,
        at: WallMs,
    },
    /// An event that a worker reports.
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
    /// Creates a trial that starts from a checkpoint of another trial of the sweep.
    Fork {
        request: u64,
        parent: TrialId,
        /// The checkpoint's step.
        step: u64,
        parameters: Assignment,
        at: WallMs,
    },
    /// Ends a sweep in which nothing runs or will run.
    Finish {
        sweep: SweepId,
        ending: SweepEnding,
        reason: String,
        at: WallMs,
    },
    /// Adds a dataset version. The manifest is JSON.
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
    /// Marks blobs that nothing refers to for deletion. Until they are deleted, commands that refer
    /// to them are refused.
    MarkForDeletion { chunks: Vec<Digest> },
    /// These blobs have been deleted from all disks and may be uploaded again.
    Deleted { chunks: Vec<Digest> },
    /// The metrics of the journal with this number are now stored as a segment, in this blob.
    SealSegment { journal: u64, blob: BlobRef },
    /// Assigns an external trial to the client with this `request`. The trial was waiting, or its
    /// last client did not report in time.
    Give {
        request: u64,
        id: AttemptId,
        at: WallMs,
    },
    /// A client reports about its external trial.
    Tell {
        id: AttemptId,
        report: ClientReport,
        at: WallMs,
    },
    /// Like `CreateSweep`, but also records how the sweep was submitted.
    SubmitSweep {
        request: u64,
        name: String,
        spec: String,
        dataset: Option<Digest>,
        origin: Origin,
        at: WallMs,
    },
    /// Attaches a file to a trial. It replaces one with the same name.
    AddArtifact {
        trial: TrialId,
        name: String,
        blob: BlobRef,
        at: WallMs,
    },
    /// Replaces `trial`, a member of a population, by the new trial `number`, which starts from a
    /// checkpoint of `parent`. Refused unless `number` is the next number of the sweep.
    Exploit {
        trial: TrialId,
        number: u32,
        /// A trial of the same sweep.
        parent: u32,
        /// The checkpoint's step.
        step: u64,
        parameters: Assignment,
        at: WallMs,
    },
    /// Like `Tell`, with metrics that requirements or objectives use. They must be finite.
    TellMeasured {
        id: AttemptId,
        report: ClientReport,
        metrics: BTreeMap<String, f64>,
        at: WallMs,
    },
    /// Trains a trial ahead of its promotion, because a slot is idle. For the scheduler it still
    /// waits.
    PromoteEarly { trial: TrialId, at: WallMs },
    /// Stops the trials that train ahead of their promotion. They wait again, or end if nothing
    /// else is left of the sweep.
    Recall { sweep: SweepId, at: WallMs },
    /// The leader's clock was changed, or no leader ran for a while. The times from which time
    /// limits are measured move by this many milliseconds.
    ShiftTimes { by_ms: i64 },
    /// Starts an attempt on several workers at once; if one of the slots is taken, on none. The
    /// slots are in the order of the members' numbers.
    StartGroup {
        id: AttemptId,
        slots: Vec<SlotId>,
        at: WallMs,
    },
    /// Adds a worker to a running attempt.
    JoinAttempt {
        id: AttemptId,
        slot: SlotId,
        at: WallMs,
    },
    /// A command of a caller with a named token. `who`: the name of the token.
    By { who: String, command: Box<Command> },
    /// Tells an attempt to save and end, so that it starts again with another number of members or
    /// on other workers.
    Resize { id: AttemptId },
    /// A member of a program has ended on an order. The trial is not complete then, even if the
    /// first member ends without an error.
    Interrupt { id: AttemptId, at: WallMs },
    /// Like `Lose`, for a worker that ran as a job of a cluster. The loss does not count against
    /// its trials.
    EndJob { worker: WorkerId, at: WallMs },
    /// Replaces the spec of a sweep that has not ended. Refused unless `before` is the digest of
    /// its current spec.
    EditSweep {
        sweep: SweepId,
        before: Digest,
        /// The new canonical spec.
        spec: String,
        /// The changes in words, for the history of the sweep.
        what: String,
        at: WallMs,
    },
    /// Tells an attempt to save and free its slots for the sweep `by`, which has a higher priority.
    Preempt { id: AttemptId, by: SweepId },
    /// Creates trials that repeat the best ones with other seeds. Refused unless `first` is the
    /// next number of the sweep.
    Confirm {
        sweep: SweepId,
        first: u32,
        /// The trials that are compared.
        candidates: Vec<u32>,
        repeats: Vec<Repeat>,
    },
    /// Adds a server of a deployment. Refused unless `trial` is the next one of a sweep with this
    /// canonical `spec`, or the first one of the next sweep, which is then created. The name of
    /// that sweep begins with `name`.
    StartServer {
        trial: TrialId,
        name: String,
        spec: String,
        at: WallMs,
    },
    /// Ends a server of a deployment, with as much time as a trial has to save. Its sweep ends with
    /// the last server.
    StopServer { trial: TrialId, at: WallMs },
    /// Deletes versions of a dataset, and the dataset with its last version. Refused if a sweep
    /// uses one of them.
    DeleteDataset { name: String, versions: Vec<Digest> },
    /// Like `EditSweep`, for a sweep that has ended. It runs again.
    ContinueSweep {
        sweep: SweepId,
        before: Digest,
        spec: String,
        what: String,
        at: WallMs,
    },
    /// Lets the later events of a worker go on without this one, whose blobs cannot be confirmed
    /// now. The worker sends it again.
    PostponeEvent {
        worker: WorkerId,
        sequence: u64,
        attempt: Option<AttemptId>,
    },
    /// A member has failed or is lost. The attempt ends in this way, but only with its last member.
    FailMember {
        id: AttemptId,
        end: AttemptEnd,
        at: WallMs,
    },
    /// Deletes prepared data that no sweep up to `newest` needs. That of a dataset which a later
    /// sweep or a running search uses stays.
    DeletePrepared {
        keys: Vec<Digest>,
        newest: Option<SweepId>,
    },
    /// Replaces the segment of a journal by one without the reports of deleted sweeps, unless it is
    /// no longer `before`.
    ReplaceSegment {
        journal: u64,
        before: Digest,
        blob: BlobRef,
    },
    /// Like `StartGroup`, also for one member, if the slots of a member are not adjacent.
    StartScattered {
        id: AttemptId,
        places: Vec<Place>,
        at: WallMs,
    },
    /// No trial of a sweep runs, so the time until the next one starts does not count towards
    /// `search.limit.time`.
    StopClock { sweep: SweepId, at: WallMs },
    /// Closes or drains a worker or a GPU, also one that is away. Replaces its earlier closure.
    Close(Cordon),
    /// Ends the closure or quarantine of a worker or a GPU. The GPUs of a worker keep closures of
    /// their own.
    Reopen {
        worker: WorkerId,
        device: Option<String>,
    },
    /// A worker that was started again takes over the closures of its earlier process.
    KeepClosed {
        from: WorkerId,
        to: WorkerId,
        name: String,
    },
    /// The failure of this attempt does not count against `retry.attempts`. Comes before its end,
    /// or when a later attempt has run well.
    Excuse { id: AttemptId, reason: String },
    /// A lost worker is back, and still runs these members, which are a whole attempt. Refused if
    /// the trial has started again.
    ResumeAttempt {
        members: Vec<(AttemptId, Place)>,
        at: WallMs,
    },
    /// Records that an attempt which has already ended was evicted with its job. Repeated evictions
    /// fail the trial.
    Evict {
        id: AttemptId,
        eviction: crate::model::allocation::Eviction,
        at: WallMs,
    },
    /// Stores outputs of an attempt, which may have ended long ago.
    Deliver {
        delivery: Box<crate::model::outputs::Delivery>,
        at: WallMs,
    },
    /// A member only uploads, so other attempts may use its slots. Its attempt goes on until it
    /// reports its end.
    ReleaseSlot {
        worker: WorkerId,
        id: AttemptId,
        at: WallMs,
    },
    /// These members on a silent worker are lost. The worker keeps its other attempts.
    LoseMembers {
        worker: WorkerId,
        members: Vec<AttemptId>,
        at: WallMs,
    },
    /// Comes before the loss of a worker. Its trials in place may still run, and must not start
    /// again until their ends are confirmed.
    StrandInPlace { worker: WorkerId },
    /// Comes before the end of an attempt in place that has begun. Without a checkpoint, its trial
    /// then waits for its owner.
    InterruptInPlace { id: AttemptId },
    /// An attempt in place no longer runs on this lost worker.
    ConfirmEnd {
        id: AttemptId,
        worker: WorkerId,
        at: WallMs,
    },
    /// Adds loads that the leader has measured to the GPU hours of their days, and reads the meters
    /// of all workers.
    RecordGpuLoads {
        loads: Vec<MeasuredLoad>,
        at: WallMs,
    },
    /// How far jobs have come that have reported no objective.
    RecordProgress(Vec<(AttemptId, Progress)>),
    /// Submits all of these sweeps, or none. Each comes after its predecessors.
    SubmitSteps { steps: Vec<NewStep>, at: WallMs },
    /// Gives a waiting step its imported rows, and the spec that was completed from them. Refused
    /// unless `before` is its current spec.
    SetStepRows {
        sweep: SweepId,
        before: Digest,
        spec: String,
        dataset: Digest,
    },
}

/// The fields of [`Command::SubmitSweep`] for a step of a pipeline.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewStep {
    pub request: u64,
    pub name: String,
    pub spec: String,
    pub dataset: Option<Digest>,
    pub origin: Origin,
    /// The canonical spec of the job that imports its rows, or exports the models among its inputs.
    pub hand_over: Option<String>,
}

/// A trial that has the parameters of another one, and a new seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repeat {
    /// The number of the other trial.
    pub of: u32,
    pub seed: u64,
}

/// A report of a client about its external trial. Values must be finite.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ClientReport {
    /// The final value. It completes the trial.
    Value { value: f64 },
    /// An intermediate value after `at` units, which the client defines.
    Intermediate { at: u64, value: f64 },
    /// The trial failed and is not given out again.
    Failed { reason: String },
}

/// Whether the process of a worker gets new work. What users decide is a [`Cordon`], except in
/// earlier logs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Admission {
    Open,
    /// Finishes or saves what it runs, and gets nothing new.
    Draining,
    /// Until it is resumed. The quarantines that the leader decides are not in the log.
    Quarantined {
        reason: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SweepAction {
    Pause,
    Resume,
    /// Stops everything. `save`: running trials save a checkpoint first.
    Cancel {
        save: bool,
    },
    /// A limit in `search.limit` or `stop_at` was reached.
    Stop {
        reason: String,
    },
    /// Only possible after the sweep has ended.
    Delete,
    /// Like `Pause`, because another sweep needs the slots.
    SetAside,
    /// Raises the given limits. A sweep that has ended continues; one that has failed also if no
    /// limits are given.
    Extend {
        limits: Limits,
    },
    /// Runs the failed trials again. `spec`: a canonical spec whose program replaces that of the
    /// sweep.
    Retry {
        spec: Option<String>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrialAction {
    /// Ends the trial. It keeps its best value and its checkpoints.
    Stop,
    /// Continues from the last checkpoint, or from the start if there is none.
    Resume,
    /// Like `Resume`, but trains to this number of epochs. Also possible for completed trials.
    TrainTo { epochs: u32 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SweepEnding {
    Completed,
    Cancelled,
    Failed,
}
