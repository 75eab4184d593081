//! What happens in the simulated world.

use bonfire_domain::leader::Action;
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::messages::order::{Order, WorkerEvent, WorkerStatus};
use bonfire_domain::{Digest, Slot, WorkerId};

use super::copies::Choice;
use super::uploads::Transfer;

#[derive(Clone, Debug)]
pub(crate) enum FromWorker {
    Hello(WorkerStatus),
    Heartbeat(WorkerStatus),
    Events(Vec<(u64, WorkerEvent)>),
    /// The end of the connection.
    Closed,
}

/// An event in virtual time. Nodes, workers and specs are named by their index in [`World`].
#[derive(Debug)]
pub(crate) enum Event {
    Tick,
    /// Random faults happen.
    InjectFaults,
    CheckAll,
    StartIncident,
    CrashLeader,
    /// The leader has had time to choose between two copies of a trial.
    CheckChoice(Box<Choice>),
    WorkerPingFails {
        worker_index: usize,
        connection: u64,
    },
    NodePingFails {
        connection: u64,
    },
    StartNode {
        node_index: usize,
    },
    /// A message from one node to another arrives.
    Peer {
        from: usize,
        to: usize,
        message: Vec<u8>,
    },
    /// A client starts to read the state.
    Read,
    Synced {
        node_index: usize,
        incarnation: u64,
        batch: u64,
    },
    Suggest {
        node_index: usize,
        incarnation: u64,
        action: Action,
    },
    DeleteBlobs {
        node_index: usize,
        incarnation: u64,
        chunks: Vec<Digest>,
    },
    Submit {
        spec_index: usize,
    },
    Control {
        action: SweepAction,
    },
    StartWorker {
        worker_index: usize,
    },
    Connect {
        worker_index: usize,
        worker: WorkerId,
    },
    /// A message from a worker arrives at its node.
    ToNode {
        worker_index: usize,
        connection: u64,
        message: Box<FromWorker>,
    },
    /// An order arrives at a worker.
    ToWorker {
        worker_index: usize,
        connection: u64,
        order: Order,
    },
    /// An executor is ready.
    Ready {
        worker_index: usize,
        worker: WorkerId,
        slot: Slot,
    },
    /// An attempt completes an epoch.
    Epoch {
        worker_index: usize,
        slot: Slot,
        incarnation: u64,
    },
    Transfer(Box<Transfer>),
}
