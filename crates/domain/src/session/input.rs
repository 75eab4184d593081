//! Inputs and actions of the worker's state machine.

use crate::id::{AttemptId, Digest, Slot, WorkerId};
use crate::messages::order::{Order, Peer, StartOrder, WorkerEvent, WorkerStatus};
use crate::model::fault::AttemptEnd;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionConfig {
    pub worker: WorkerId,
    pub slots: u16,
    /// An earlier worker that used the same data directory and has ended.
    pub replaces: Option<WorkerId>,
    pub heartbeat_ms: u64,
    /// Time after which an unacknowledged event is sent again.
    pub resend_ms: u64,
    /// How long an executor may take to stop without saving a checkpoint, before it is killed.
    pub stop_grace_ms: u64,
    /// How long an executor may take to save a checkpoint and stop, before it is killed.
    pub save_grace_ms: u64,
}

impl SessionConfig {
    pub fn new(worker: WorkerId, slots: u16) -> SessionConfig {
        SessionConfig {
            worker,
            slots,
            replaces: None,
            heartbeat_ms: 2_000,
            resend_ms: 2_000,
            stop_grace_ms: 5_000,
            save_grace_ms: 60_000,
        }
    }
}

/// Inputs of a worker.
#[derive(Clone, Debug, PartialEq)]
pub enum SessionInput {
    Connected,
    Disconnected,
    Order(Order),
    Executor {
        slot: Slot,
        event: ExecutorEvent,
    },
    /// Answers [`SessionAction::UploadAgain`]. If the worker no longer has the blobs, `lost_step`
    /// is the step of the lost checkpoint.
    UploadedAgain {
        id: AttemptId,
        lost_step: Option<u64>,
    },
    /// The content of the heartbeat has changed, so a heartbeat is sent now.
    Changed,
    /// SIGTERM: save checkpoints, report, and exit.
    Shutdown,
    Tick,
}

/// Events from an executor, or from the code that manages the executor.
#[derive(Clone, Debug, PartialEq)]
pub enum ExecutorEvent {
    /// An executor is ready for an attempt.
    Ready,
    /// An event for the leader. A reported checkpoint is already uploaded. After `Ended`, the
    /// executor can run another attempt.
    Report(WorkerEvent),
    /// The attempt never reached the executor. This event precedes the end of the attempt.
    Unstarted { id: AttemptId },
    /// The attempt has all that it needs, and begins to train.
    Began { id: AttemptId },
    /// The attempt no longer trains. Its end is reported after its uploads, which need a
    /// coordinator. This event may be repeated.
    Finished { id: AttemptId, end: AttemptEnd },
    /// The attempt is only uploading now, so the executor can run another attempt. The end of the
    /// uploading attempt is reported later.
    Released,
    /// The executor has exited, which also ends its attempt.
    Died { end: AttemptEnd },
}

/// The actions that the state machine asks its caller to perform.
#[derive(Clone, Debug, PartialEq)]
#[expect(
    clippy::large_enum_variant,
    reason = "actions are few, and handled at once"
)]
pub enum SessionAction {
    /// Send events on the control stream, in this order.
    Send(Vec<(u64, WorkerEvent)>),
    Heartbeat(WorkerStatus),
    /// Start an attempt on the slot's executor.
    Begin {
        slot: Slot,
        order: Box<StartOrder>,
    },
    /// Tell the executor to stop the attempt.
    End {
        slot: Slot,
        id: AttemptId,
        save: bool,
    },
    /// The attempt did not stop in time: kill it. The end of the attempt is reported once the
    /// attempt's output is stored.
    Kill {
        slot: Slot,
        id: AttemptId,
    },
    /// All members of the attempt are ready, or the membership has changed: connect to the members,
    /// then start or continue.
    Meet {
        slot: Slot,
        id: AttemptId,
        peers: Vec<Peer>,
    },
    /// Collect the stacks of the attempt's Python processes, and send them as the answer to this
    /// request.
    CollectStacks {
        slot: Slot,
        id: AttemptId,
        request: u64,
    },
    /// The coordinator lacks these blobs of the checkpoint at `step`: upload them again.
    UploadAgain {
        id: AttemptId,
        step: u64,
        manifest: Option<Digest>,
        chunks: Vec<Digest>,
    },
    /// All events are acknowledged: the worker may exit.
    Exit,
}
