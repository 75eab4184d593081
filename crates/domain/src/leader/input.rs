//! Inputs and actions of the leader.

use std::collections::BTreeMap;

use bonfire_search::Assignment;

use crate::id::{Attempt, AttemptId, Digest, LogIndex, Now, SweepId, TrialId, WallMs, WorkerId};
use crate::messages::command::Command;
use crate::messages::effect::{Effect, Refusal};
use crate::messages::order::{Order, WorkerEvent, WorkerStatus};
use crate::model::worker::WorkerInfo;

/// The readings of two clocks. The caller reads the clocks once and passes the readings in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Time {
    /// Monotonic time, for timeouts.
    pub now: Now,
    /// Wall-clock time, which commands record.
    pub wall: WallMs,
}

/// Inputs of the leader.
#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    /// A timer tick, sent about every 100 ms.
    Tick,
    /// A worker opened its control stream.
    Connected {
        info: WorkerInfo,
        status: WorkerStatus,
    },
    Heartbeat {
        worker: WorkerId,
        status: WorkerStatus,
    },
    /// A worker has sent events, with ascending sequence numbers.
    Events {
        worker: WorkerId,
        events: Vec<(u64, WorkerEvent)>,
    },
    /// A worker has sent an event that refers to blobs, and these blobs cannot be confirmed as
    /// stored now. The leader postpones the event.
    EventWithUnconfirmedBlobs {
        worker: WorkerId,
        sequence: u64,
        event: WorkerEvent,
    },
    /// Blobs are missing from the checkpoint in the event with this sequence number.
    BlobsMissing {
        worker: WorkerId,
        sequence: u64,
        id: AttemptId,
        chunks: Vec<Digest>,
    },
    /// A worker on this machine has exited, and has left no process behind.
    WorkerEnded { worker: WorkerId },
    /// A worker's control stream ended.
    Disconnected { worker: WorkerId },
    /// An operator tells the leader to stop waiting for a worker. This only affects a silent
    /// worker.
    StopWaitingForWorker { worker: WorkerId },
    /// An operator has removed a worker that is not in the fleet.
    WorkerRemoved { worker: WorkerId },
    /// A log entry was applied to the cluster. `tag` is set if this leader proposed the entry.
    Applied {
        tag: Option<u64>,
        effects: Vec<Effect>,
    },
    /// An entry that the leader has proposed will not be applied.
    Dropped { tag: u64 },
    /// The sampler answered [`Action::Suggest`]. `first` and `seen` are those of the request.
    Suggested {
        sweep: SweepId,
        first: u32,
        seen: LogIndex,
        parameters: Vec<Assignment>,
        /// Why there will be no more points, if the sampler has run out.
        exhausted: Option<String>,
    },
    /// A client asks for a trial of an external sweep. Asking again with the same `request` returns
    /// the same trial.
    Asked { sweep: SweepId, request: u64 },
    /// A client has stopped waiting for a trial.
    AskWithdrawn { sweep: SweepId, request: u64 },
    /// An attempt uploads a blob and keeps no copy, so the attempt claims the blob against garbage
    /// collection. The claim is valid unless [`Leader::is_deleting`](super::Leader::is_deleting)
    /// returns true.
    BlobClaimed { id: AttemptId, digest: Digest },
    /// An attempt has reported metrics up to this point of its training.
    Progress {
        id: AttemptId,
        progress: crate::model::observation::Progress,
        /// Completed epochs, including the fraction of the current one.
        epochs: f64,
    },
    /// These blobs have been deleted on all nodes.
    BlobsDeleted { chunks: Vec<Digest> },
    /// How many GPUs the trials of each user may have at a time. Users without an entry have no
    /// limit.
    GpuLimits(BTreeMap<String, u32>),
    /// A worker's job was evicted. This input may be repeated. See
    /// [`JobState::Evicted`](crate::leader::pool::JobState::Evicted).
    JobEvicted {
        job: String,
        eviction: crate::model::allocation::Eviction,
    },
}

/// What the leader asks its caller to do.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Propose these commands as one log entry. The answer is `Applied` or `Dropped` with the tag.
    Propose { tag: u64, commands: Vec<Command> },
    /// Send an order to a worker. The order is lost if the worker is not connected; the worker's
    /// next heartbeat shows which orders it has missed.
    Order { worker: WorkerId, order: Order },
    /// Ask the sampler of the sweep for `count` points.
    Suggest {
        sweep: SweepId,
        /// The number of the trial that gets the first point.
        first: u32,
        count: u32,
        /// The sampler must have seen the sweep's events up to this log index.
        seen: LogIndex,
    },
    /// Delete these blobs on all nodes. The answer is `BlobsDeleted`.
    DeleteBlobs { chunks: Vec<Digest> },
    /// Answer the client that sent this request.
    Answer {
        sweep: SweepId,
        request: u64,
        answer: Answer,
    },
}

/// The answer to a client that asks for a trial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Given {
        trial: TrialId,
        attempt: Attempt,
    },
    /// No trial is available now. The fields give the state of the sweep and the reason.
    Nothing {
        state: &'static str,
        reason: String,
    },
    Refused(Refusal),
    /// Too many clients are waiting.
    Busy,
}
