//! Inputs and actions of the worker's state machine.

use crate::id::{AttemptId, Digest, Slot, WorkerId};
use crate::messages::order::{Order, Peer, StartOrder, WorkerEvent, WorkerStatus};
use crate::model::fault::AttemptEnd;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionConfig {
    pub worker: WorkerId,
    pub slots: u16,
    /// An earlier worker with the same data directory, which has ended.
    pub replaces: Option<WorkerId>,
    pub heartbeat_ms: u64,
    /// Time after which an unacknowledged event is sent again.
    pub resend_ms: u64,
    /// Time that an executor has to stop without saving a checkpoint. Then it is killed.
    pub stop_grace_ms: u64,
    /// Time that an executor has to save a checkpoint and stop. Then it is killed.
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
    /// Answers [`SessionAction::UploadAgain`]. `lost_step`: the step of its checkpoint, if the
    /// worker no longer has the blobs.
    UploadedAgain {
        id: AttemptId,
        lost_step: Option<u64>,
    },
    /// Something in the heartbeat has changed, so it is sent now.
    Changed,
    /// SIGTERM: save checkpoints, report, and exit.
    Shutdown,
    Tick,
}

/// Events of an executor, or of the code that manages it.
#[derive(Clone, Debug, PartialEq)]
pub enum ExecutorEvent {
    /// An executor is ready for an attempt.
    Ready,
    /// An event for the leader. A checkpoint is already uploaded. After `Ended`, the executor can
    /// run another attempt.
    Report(WorkerEvent),
    /// Comes before the end of an attempt that the executor has never got.
    Unstarted { id: AttemptId },
    /// The attempt only uploads, so the executor can run another one. The end of the attempt is
    /// reported later.
    Released,
    /// The executor has ended, and with it the attempt.
    Died { end: AttemptEnd },
}

/// What the state machine wants to be done.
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
    /// The attempt did not stop in time: end it by force. Its end is reported when what it has
    /// written is stored.
    Kill {
        slot: Slot,
        id: AttemptId,
    },
    /// All members of the attempt are ready, or have changed: connect to them, then start or
    /// continue.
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
