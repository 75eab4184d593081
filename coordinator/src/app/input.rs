//! Inputs of the main loop.

use super::event_logger::RequestedChange;
use super::waiting_clients::{AskKey, AskReply};
use bonfire_consensus::LogDone;
use bonfire_domain::WorkerId;
use bonfire_domain::cluster::Cluster;
use bonfire_domain::leader::{self, Leader, Time};
use bonfire_domain::messages::effect::{Effect, Refusal};
use bonfire_domain::messages::order::{Order, WorkerStatus};
use bonfire_domain::model::worker::WorkerInfo;
use bonfire_proto::ToWorker;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// Everything that the main loop reacts to.
pub(crate) enum Input {
    /// Sent every 100 ms while this coordinator serves workers and clients.
    Tick,
    /// Sent every 100 ms while this coordinator is a follower or prepares to lead.
    RaftTick,
    /// The thread that writes the Raft log has finished a write, or has failed.
    Log(LogDone),
    SnapshotEncoded {
        index: u64,
        bytes: Vec<u8>,
    },
    /// An input for the leader. Ignored if this coordinator does not lead.
    Leader(leader::Input),
    /// A worker opened a control stream. An older stream of the same worker is closed.
    Connected {
        info: WorkerInfo,
        status: WorkerStatus,
        stream: Stream,
    },
    /// A message on a control stream of a worker. Messages on older streams of the worker are
    /// ignored.
    WorkerMessage {
        worker: WorkerId,
        /// The [`Stream::number`] of the stream on which the message arrived.
        stream: u64,
        message: leader::Input,
    },
    /// Send an order that changes no state. The order is lost if the worker is not connected.
    Order {
        worker: WorkerId,
        order: Order,
    },
    /// Add an entry to the log: an encoded command of a client, a change of the runs database, or a
    /// change of the group of coordinators.
    Propose {
        data: Vec<u8>,
        /// What the text log says about the entry.
        changes: Vec<RequestedChange>,
        reply: oneshot::Sender<Result<Vec<Effect>, AppError>>,
    },
    /// A client wants a trial of an external sweep, whose trials clients run themselves.
    AskTrial {
        key: AskKey,
        client: u64,
        reply: AskReply,
    },
    /// The client no longer waits for a trial.
    CancelAskTrial {
        key: AskKey,
        client: u64,
    },
    /// Transfer the leadership to another coordinator.
    HandOver,
    /// Transfer the leadership to the coordinator with this node id.
    HandOverTo(u64),
    /// A Raft message from another coordinator.
    Peer {
        from: u64,
        message: Vec<u8>,
    },
    /// Read the state after the other coordinators have confirmed that this coordinator leads.
    Read(StateReader),
    /// Read the state without confirming the leadership, so the state may be stale.
    ReadLocal(StateReader),
    /// Write everything that is queued, and end.
    Stop,
}

/// Reads the state in the main loop. Must be quick, because the loop waits for it.
pub(crate) type StateReader = Box<dyn FnOnce(&View<'_>) + Send>;

/// The main loop's side of a worker's control stream.
pub(crate) struct Stream {
    /// Distinguishes the stream from earlier streams of the same worker.
    pub(crate) number: u64,
    pub(crate) orders: mpsc::Sender<ToWorker>,
    /// Cancelled when the worker opens a newer stream.
    pub(crate) replaced: CancellationToken,
}

/// The state that a [`StateReader`] can read.
pub(crate) struct View<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) leader: Option<&'a Leader>,
    pub(crate) term: u64,
    pub(crate) time: Time,
    /// This coordinator runs inside a CLI command such as `bonfire run`, and ends with it.
    pub(crate) is_for_command: bool,
}

impl View<'_> {
    /// Whether a worker has an open control stream.
    pub(crate) fn is_connected(&self, worker: WorkerId) -> bool {
        self.leader
            .and_then(|leader| leader.contact(worker))
            .is_some_and(|contact| contact.connected)
    }
}

/// Why the main loop did not apply a command or answer a read. After some errors, the command may
/// be applied later.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AppError {
    #[error("{0}")]
    Refused(Refusal),
    #[error("the coordinator is overloaded: try again")]
    Busy,
    #[error("the coordinator's disk is full: free some space there and try again")]
    DiskFull,
    /// The disk is full. The command stays queued, and is applied once there is space.
    #[error(
        "the coordinator's disk is full: the request will take effect when there is space, so check its result before you repeat it"
    )]
    Queued,
    #[error("the sampler is still computing the next trial: ask again")]
    SamplerBusy,
    #[error("this coordinator does not lead")]
    NotLeader,
    #[error("the command is too large: {0}")]
    TooLarge(String),
    #[error("the coordinator stops or no longer leads")]
    Stopping,
}
