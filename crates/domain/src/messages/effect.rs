//! Effects are the consequences of a command. Only the leader acts on effects; the other nodes
//! ignore them.

use bonfire_search::Event;

use crate::dataset::BlobRef;
use crate::id::{Attempt, AttemptId, Digest, SlotId, SweepId, TrialId, WorkerId};
use crate::messages::order::Order;

/// One consequence of a command.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// The command changed nothing, for this reason.
    Refused(Refusal),
    SweepCreated {
        sweep: SweepId,
    },
    SweepDeleted {
        sweep: SweepId,
    },
    /// From now on, the reports of this journal are in `blob`.
    SegmentReplaced {
        journal: u64,
        blob: BlobRef,
    },
    SweepEnded {
        sweep: SweepId,
    },
    /// The start times of all time limits have been shifted.
    TimesShifted {
        by_ms: i64,
    },
    /// The sweep has a new spec, continues after its end, or has lost values. Its sampler must be
    /// rebuilt from the state.
    SweepExtended {
        sweep: SweepId,
    },
    /// An event for the sampler of the sweep.
    SamplerEvent {
        sweep: SweepId,
        event: Event,
    },
    TrialCreated {
        trial: TrialId,
    },
    /// A trial may start or restart. `tries` is the number of consecutive failed or lost attempts,
    /// which decides the backoff delay.
    TrialReady {
        trial: TrialId,
        tries: u32,
    },
    TrialEnded {
        trial: TrialId,
    },
    /// Tell the worker to start this attempt.
    Start {
        slot: SlotId,
        id: AttemptId,
    },
    /// This attempt is the current attempt again, instead of a later attempt.
    Reinstated {
        id: AttemptId,
    },
    /// Tell the worker to stop this attempt. `save`: write a checkpoint first.
    Stop {
        slot: SlotId,
        id: AttemptId,
        save: bool,
    },
    /// Send this order to the worker.
    Order {
        worker: WorkerId,
        order: Order,
    },
    /// The members of an attempt have changed.
    MembersChanged {
        id: AttemptId,
    },
    /// A member has taken the last training step of an attempt, so a new member would have nothing
    /// to do.
    LastStepTaken {
        id: AttemptId,
    },
    WorkerChanged {
        worker: WorkerId,
    },
    WorkerLost {
        worker: WorkerId,
        name: String,
    },
    /// A user wants the worker or this GPU to get trials again.
    Reopened {
        worker: WorkerId,
        device: Option<String>,
    },
    /// Executors of three different trials crashed on the worker.
    Suspect {
        worker: WorkerId,
        reason: String,
    },
    /// These blobs are marked for deletion: delete them from all disks.
    MarkedForDeletion {
        chunks: Vec<Digest>,
    },
    /// `changed` is false if this version already was the newest version of the dataset.
    DatasetAdded {
        name: String,
        version: Digest,
        changed: bool,
    },
    /// The client with this request gets this trial.
    TrialAssigned {
        request: u64,
        id: AttemptId,
    },
    /// A client's report about its external trial is recorded.
    TrialReported {
        trial: TrialId,
        /// The report had been recorded before.
        repeated: bool,
        /// The client should continue with the trial.
        proceed: bool,
        /// False if the reported value was not stored, because the trial had already been stopped.
        kept: bool,
    },
}

/// Why a command changed nothing. Every node gets the same answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("no such sweep")]
    NoSuchSweep,
    #[error("no such trial")]
    NoSuchTrial,
    #[error("no such worker")]
    NoSuchWorker,
    #[error("no checkpoint at step {step}")]
    NoSuchCheckpoint { step: u64 },
    #[error("no dataset version {version}")]
    NoSuchDataset { version: String },
    #[error("the name {name} is taken")]
    NameTaken { name: String },
    #[error("the spec cannot be read: {problem}")]
    SpecUnreadable { problem: String },
    /// `first` is not the sweep's next trial number.
    #[error("the next trial has number {next}")]
    NotNext { next: u32 },
    #[error("this is not the current attempt of the trial: attempt {} is current", current.0)]
    Fenced { current: Attempt },
    /// Like `Fenced`, for the client of a restored fleet.
    #[error(
        "this is not the current attempt of the trial, or it is from before the fleet was restored: ask for a new trial"
    )]
    FencedByRestore,
    /// The transition is not allowed.
    #[error("cannot {action}: it is {state}")]
    WrongState { state: String, action: String },
    #[error("the slot is taken")]
    SlotTaken,
    #[error("the limit of {limit} {what} is reached")]
    LimitReached {
        limit: u32,
        /// What is limited, such as `trials`.
        what: &'static str,
    },
    #[error("{chunks} of its blobs are being deleted: try again in a moment")]
    BeingDeleted { chunks: u32 },
    #[error(
        "the trial still needs this checkpoint to continue, or forks may start from it: stop the trial first, or delete the sweep"
    )]
    StillReferenced,
    #[error("the manifest cannot be read: {problem}")]
    ManifestUnreadable { problem: String },
    #[error("its trials run on workers: ask and tell need a spec with trials: external")]
    NotExternal,
    /// The value is NaN or infinite.
    #[error(
        "the value must be a finite number: if the trial has no usable result, report it as failed"
    )]
    NotFinite,
    /// The fork cannot continue from this checkpoint.
    #[error("{problem}")]
    NoFork { problem: String },
    /// Neither requirements nor objectives use this metric.
    #[error("unexpected metrics: {name}; {}", match known.as_str() {
        "" => "this sweep uses only the value, so send no metrics".to_owned(),
        _ => format!("search.require and search.objectives use only {known}"),
    })]
    NoSuchMetric { name: String, known: String },
    #[error(
        "missing metrics: {}; this sweep needs them with the value (--metric {}=NUMBER, or \"metrics\" over HTTP)",
        names.join(", "), names.join("=NUMBER --metric ")
    )]
    MetricMissing { names: Vec<String> },
    #[error(
        "search.from: there is no sweep {name} to learn from; see bonfire sweep list for the full names"
    )]
    NoSuchSource { name: String },
    /// The new sweep cannot use the trials of the sweep `name`.
    #[error("search.from: nothing can be learned from {name}: {problem}")]
    NoSource { name: String, problem: String },
    /// The sweep or trial cannot be continued as requested.
    #[error("{problem}")]
    NotExtended { problem: String },
    #[error("invalid artifact name: {problem}")]
    InvalidArtifactName { problem: String },
    /// The command was prepared for an earlier spec.
    #[error("the sweep was changed at the same time: try again")]
    SpecChanged,
    /// `sweeps` has the names of the sweeps that use the dataset.
    #[error("the dataset is used by the sweeps {}", sweeps.join(", "))]
    DatasetInUse { sweeps: Vec<String> },
    #[error(
        "{follower} comes after this sweep, and has not ended: wait for {follower}, or cancel it first"
    )]
    NeededByStep { follower: String },
}

impl Refusal {
    pub fn wrong_state(state: &str, action: &str) -> Refusal {
        Refusal::WrongState {
            state: state.to_owned(),
            action: action.to_owned(),
        }
    }
}
