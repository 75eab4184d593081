//! The commands of the replicated log.
//!
//! A command may gain a field at its end: see [`crate::stored`]. What a stored command does must
//! never change.

use std::collections::BTreeMap;

use bonfire_search::Assignment;
use serde::{Deserialize, Serialize};

use crate::dataset::BlobRef;
use crate::id::{AttemptId, Digest, LogIndex, SlotId, SweepId, TrialId, WallMs, WorkerId};
use crate::messages::order::WorkerEvent;
use crate::model::fault::{AttemptEnd, LostCause};
use crate::model::gpu_time::MeasuredLoad;
use crate::model::hold::{Cordon, CordonedGpus};
use crate::model::observation::Progress;
use crate::model::origin::Origin;
use crate::model::place::{MemberSlots, Place};
use crate::model::step_settings::Submitted;
use crate::model::trial_values::ValuesAtLoss;
use crate::model::worker::WorkerInfo;
use crate::spec::Limits;

/// A change of the replicated state. `at` is the time of the leader's clock.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// A worker registers with its slots, or comes back after it was lost. For
    /// `first_unacknowledged`, see [`WorkerStatus`](crate::messages::order::WorkerStatus).
    Join {
        info: WorkerInfo,
        first_unacknowledged: u64,
        at: WallMs,
    },
    /// A worker is lost or has left. If its cluster job has ended, the loss does not count against
    /// the worker's trials.
    Lose {
        worker: WorkerId,
        cause: LostCause,
        at: WallMs,
    },
    /// Changes whether a worker gets new work. This is unrelated to the admission of specs.
    Admit {
        worker: WorkerId,
        admission: Admission,
        at: WallMs,
    },
    /// Submits a sweep. Repeating it with the same `request` returns the same sweep.
    SubmitSweep {
        request: u64,
        name: String,
        spec: String,
        /// The dataset version to train on.
        dataset: Option<Digest>,
        origin: Origin,
        at: WallMs,
    },
    /// Creates trials. Refused unless `first` is the sweep's next trial number.
    CreateTrials {
        sweep: SweepId,
        first: u32,
        /// The sampler knew the results up to this log index.
        seen: LogIndex,
        parameters: Vec<Assignment>,
        /// Why the sampler will create no more trials.
        exhausted: Option<String>,
        at: WallMs,
    },
    /// The scheduler promotes its best paused trial to the next rung.
    Promote { trial: TrialId, at: WallMs },
    /// Starts all members of an attempt, or none if any of their slots is taken. The list is
    /// ordered by member number.
    StartAttempt {
        id: AttemptId,
        members: Vec<MemberSlots>,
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
    /// Creates a trial that starts from a checkpoint of another trial of the sweep, and takes that
    /// trial's stages. Admission has checked the parameters.
    Fork {
        request: u64,
        parent: TrialId,
        /// The checkpoint's step.
        step: u64,
        parameters: Assignment,
        /// The epochs of the fork's whole training; `None` for those of the parent.
        epochs: Option<u32>,
        at: WallMs,
    },
    /// Applies a `Fork`, or a command that trains longer, but neither records stages nor pins
    /// checkpoints. Only converted logs have this command: their later entries may delete those
    /// checkpoints.
    WithoutStages(Box<Command>),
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
    /// Marks unreferenced blobs for deletion. Until the blobs are deleted, commands that refer to
    /// them are refused.
    MarkForDeletion { chunks: Vec<Digest> },
    /// These blobs have been deleted from all disks and may be uploaded again.
    Deleted { chunks: Vec<Digest> },
    /// The metrics of the journal with this number are now stored as a segment in `blob`.
    SealSegment { journal: u64, blob: BlobRef },
    /// Assigns an external trial, which a client runs instead of a worker, to the client with this
    /// `request`. The trial was waiting, or its last client did not report in time.
    Give {
        request: u64,
        id: AttemptId,
        at: WallMs,
    },
    /// A client reports about its external trial.
    Tell {
        id: AttemptId,
        report: ClientReport,
        /// The metrics that requirements or objectives use. They must be finite.
        metrics: BTreeMap<String, f64>,
        at: WallMs,
    },
    /// Attaches a file to a trial, and replaces any artifact with the same name.
    AddArtifact {
        trial: TrialId,
        name: String,
        blob: BlobRef,
        at: WallMs,
    },
    /// Population-based training: replaces `trial` by the new trial `number`, which starts from a
    /// checkpoint of `parent`. Refused unless `number` is the sweep's next trial number.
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
    /// Speculation: trains a trial before its promotion, because a slot is idle. The scheduler
    /// still treats the trial as waiting.
    PromoteEarly { trial: TrialId, at: WallMs },
    /// Stops the sweep's speculative trials. These trials wait for promotion again, or end if the
    /// sweep has no other work left.
    Recall { sweep: SweepId, at: WallMs },
    /// The leader's clock was changed, or no leader ran for a while. Shifts the start times of all
    /// time limits by this many milliseconds.
    ShiftTimes { by_ms: i64 },
    /// Adds a worker to a running attempt.
    JoinAttempt {
        id: AttemptId,
        slot: SlotId,
        at: WallMs,
    },
    /// Wraps a command from a caller with a named token. `who` is the name of the token.
    By { who: String, command: Box<Command> },
    /// Tells an attempt to save and end, so that it starts again with another number of members or
    /// on other workers.
    Resize { id: AttemptId },
    /// A member of a program has ended because it was ordered to. The trial then does not count as
    /// complete, even if the first member ends without an error.
    Interrupt { id: AttemptId, at: WallMs },
    /// Replaces the spec of a sweep. Refused unless `before` is the digest of its current spec.
    EditSweep {
        sweep: SweepId,
        before: Digest,
        /// The new canonical spec.
        spec: String,
        /// A description of the changes, for the sweep's history.
        what: String,
        /// Whether the sweep has ended, and runs again.
        reopens: bool,
        at: WallMs,
    },
    /// Tells an attempt to save and free its slots for the sweep `by`, which has a higher priority.
    Preempt { id: AttemptId, by: SweepId },
    /// Creates trials that repeat the best trials with other seeds. Refused unless `first` is the
    /// sweep's next trial number.
    Confirm {
        sweep: SweepId,
        first: u32,
        /// The trials that are compared.
        candidates: Vec<u32>,
        repeats: Vec<Repeat>,
        /// Whether a repeat trains as its candidate did, with its own seed also if the seed was
        /// searched. Otherwise it only gets the candidate's last parameters.
        #[serde(default)]
        with_stages: bool,
    },
    /// Adds a server to a deployment, as `trial`. There are two valid cases; any other is refused:
    ///
    /// - `trial` is the next trial of an existing sweep with this canonical `spec`.
    /// - `trial` is the first trial of the next sweep. That sweep is then created, with a name that
    ///   begins with `name`.
    StartServer {
        trial: TrialId,
        name: String,
        spec: String,
        at: WallMs,
    },
    /// Stops a server of a deployment, with the same grace period that a trial gets for saving. The
    /// server's sweep ends when its last server ends.
    StopServer { trial: TrialId, at: WallMs },
    /// Deletes versions of a dataset, and the dataset itself if no version is left. Refused if a
    /// sweep uses any of these versions.
    DeleteDataset { name: String, versions: Vec<Digest> },
    /// Skips an event whose blobs cannot be confirmed now, so that it does not block the worker's
    /// later events. The worker sends the skipped event again.
    PostponeEvent {
        worker: WorkerId,
        sequence: u64,
        attempt: Option<AttemptId>,
    },
    /// A member has failed or is lost. The attempt ends with `end`, but only when its last member
    /// has ended.
    FailMember {
        id: AttemptId,
        end: AttemptEnd,
        at: WallMs,
    },
    /// Deletes prepared data that was found unneeded when `newest` was the newest sweep. The data
    /// stays if a later sweep or a running search uses its dataset.
    DeletePrepared {
        keys: Vec<Digest>,
        newest: Option<SweepId>,
    },
    /// Replaces the segment of a journal by a segment without the reports of deleted sweeps, unless
    /// the current segment is no longer `before`.
    ReplaceSegment {
        journal: u64,
        before: Digest,
        blob: BlobRef,
    },
    /// No trial of the sweep is running, so the time until the next trial starts does not count
    /// towards `search.limit.time`.
    StopClock { sweep: SweepId, at: WallMs },
    /// All running trials of the sweep have waited for disk space during the last `ms`, which do
    /// not count towards `search.limit.time`.
    DiscountTime { sweep: SweepId, ms: u64, at: WallMs },
    /// Cordons or drains a worker or a GPU, even if it is unreachable. Replaces any earlier cordon
    /// of that worker or GPU.
    Close(Cordon),
    /// Lifts the cordon or quarantine of a worker or a GPU. Reopening a worker does not lift the
    /// cordons of its individual GPUs.
    Reopen {
        worker: WorkerId,
        device: Option<String>,
    },
    /// A restarted worker inherits the cordons of its earlier process.
    InheritCordons {
        from: WorkerId,
        to: WorkerId,
        name: String,
    },
    /// The failure of this attempt does not count against `retry.attempts`. The command is logged
    /// before the attempt's end, or when a later attempt has run well.
    Excuse { id: AttemptId, reason: String },
    /// A lost worker is back and still runs these members, which make up a whole attempt. If the
    /// trial has been restarted since, the later attempts are overruled. Refused if one of them has
    /// reached its target or stored a checkpoint.
    ResumeAttempt {
        members: Vec<(AttemptId, Place)>,
        /// The trial's values at the time of the loss, which later attempts may have replaced.
        /// Without them, no attempt is overruled.
        values: Option<ValuesAtLoss>,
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
    /// A member has only uploads left, so other attempts may use its slots. The member's attempt
    /// continues until it reports its end.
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
    /// Logged before the loss of a worker. An in-place trial runs directly in its user's folder.
    /// The worker's in-place trials may still be running there, so they must not restart until
    /// their ends are confirmed.
    StrandInPlace { worker: WorkerId },
    /// Logged before the end of an in-place attempt that has begun to run. If the trial has no
    /// checkpoint, it then waits until its owner resumes it.
    InterruptInPlace { id: AttemptId },
    /// Confirms that an in-place attempt no longer runs on this lost worker.
    ConfirmEnd {
        id: AttemptId,
        worker: WorkerId,
        at: WallMs,
    },
    /// Adds each GPU load that the leader has measured to the GPU hours of its day. Also brings the
    /// GPU time that is accounted for each worker up to date.
    RecordGpuLoads {
        loads: Vec<MeasuredLoad>,
        at: WallMs,
    },
    /// Records the progress of jobs that have reported no objective.
    RecordProgress(Vec<(AttemptId, Progress)>),
    /// Gives a waiting step its rows, and the spec that was completed from those rows and from the
    /// model of `model.from`. Refused unless `before` is the digest of the step's current spec.
    SetStepRows {
        sweep: SweepId,
        before: Digest,
        spec: String,
        dataset: Digest,
    },
    /// Records that a sweep is meant for an MLflow server, or that the server has all of it.
    RecordMlflow {
        sweep: SweepId,
        record: crate::model::mlflow::MlflowRecord,
    },
    /// From here on, a step gets the files of lost attempts too, and waits while files are missing.
    /// Logged before the first submission of a step. Steps that have started earlier in the log
    /// must start in the same way whenever the log is read.
    CheckInputs,
    /// Adds warnings, as topics and texts, about files of a step's inputs. The state cannot find
    /// such gaps, because the names of packed files are in blobs.
    WarnOfInputs {
        sweep: SweepId,
        warnings: Vec<(String, String)>,
    },
    /// Submits all of these pipeline steps, or none. Each step is listed after its upstream steps.
    /// Also cancels the sweeps of the pipeline that are no longer wanted.
    SubmitSteps {
        steps: Vec<(NewStep, StepOrigin)>,
        cancelled: Vec<SweepId>,
        at: WallMs,
    },
    ControlStep {
        sweep: SweepId,
        action: StepAction,
        at: WallMs,
    },
    /// Somebody other than the owner is about to resume a paused sweep in place. The trials that
    /// would begin again over their own files stay paused.
    HoldForOwner { sweep: SweepId },
    /// Logged before the `Lose` of a worker whose machine may be dead. The worker stays listed
    /// until it joins again, or until `ForgetLoss`.
    RecordLoss {
        worker: WorkerId,
        reason: String,
        at: WallMs,
    },
    /// Another process has taken the place of a lost worker, or an operator has removed the worker.
    ForgetLoss { worker: WorkerId },
    /// Records that a webhook knows an alert, so that no later leader sends the alert again.
    /// With an empty document: that the message about the end of a sweep is still due.
    RecordAlert {
        id: crate::model::alert::SentAlertId,
        /// The alert's document as JSON. `None` removes the record.
        alert: Option<String>,
    },
    /// Records which GPUs a cordon covers. Replaces the earlier record of that cordon.
    RecordCordonedGpus(CordonedGpus),
}

/// How a new sweep of a step relates to the step's file, and to earlier sweeps.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StepOrigin {
    pub submitted: Submitted,
    /// The sweeps that must have ended before the new sweep starts.
    pub replaced: Vec<SweepId>,
    /// Earlier sweeps whose fingerprints differ at most in their inputs, newest first.
    pub candidates: Vec<SweepId>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StepAction {
    /// Like [`Command::EditSweep`] for limits, memory, priority and retries. A sweep that has ended
    /// accepts them too, and stays ended.
    Steer { before: Digest, spec: String },
    /// Lets the unfinished trials run, and records the values that the step's file has now.
    Continue { submitted: Submitted },
    /// Completes a held step without a trial, because this candidate had the same inputs.
    Keep { candidate: SweepId },
    /// No candidate of a held step had the same inputs. Cancels those that have not ended.
    Replace,
    /// Lets a held step start, because the sweeps that it replaces have ended.
    Release,
    /// Runs these completed tasks of an array again, from their start.
    Redo { tasks: Vec<u32> },
    /// Records that the sweep is now this variant, from 0, of the spec with this name.
    LineUp { name: String, place: u32 },
}

/// The fields of [`Command::SubmitSweep`] for a step of a pipeline.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewStep {
    pub request: u64,
    pub name: String,
    pub spec: String,
    pub dataset: Option<Digest>,
    pub origin: Origin,
    /// The canonical spec of the job that imports the step's rows, or exports the models among the
    /// step's inputs.
    pub hand_over: Option<String>,
}

/// A trial that repeats the parameters of another trial with a new seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repeat {
    /// The number of the trial that is repeated.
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
    /// The trial failed and is not assigned to a client again.
    Failed { reason: String },
}

/// Whether a worker process gets new work. A user's decision is recorded as a [`Cordon`] instead,
/// except in older logs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Admission {
    Open,
    /// The worker finishes or saves its running attempts, and gets no new work.
    Draining,
    /// The worker gets no work until it is resumed. Quarantines that the leader imposes are not in
    /// the log.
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
    /// Raises the given limits. A sweep that has ended continues. A failed sweep continues even if
    /// no limits are given.
    Extend {
        limits: Limits,
    },
    /// Runs the failed trials again. `spec` is a canonical spec whose program replaces the sweep's
    /// program.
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
