//! Orders from the agent. A separate thread reads them from standard input.

use std::collections::VecDeque;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use bonfire_domain::messages::order::Peer;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::sigterm;
use crate::protocol::frames::{BlobSocket, Decoder, ExecutorOrder};

/// Maximum number of bytes that are read at once.
const READ_BYTES: usize = 64 << 10;

/// The queue between the reading thread and the training one.
#[derive(Clone, Default)]
pub struct Inbox {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

/// `end` and `peers` belong to the last attempt that was ordered.
#[derive(Default)]
struct State {
    queue: VecDeque<ExecutorOrder>,
    /// Set if the attempt must end: whether to write a checkpoint first.
    end: Option<bool>,
    /// A new member list, which the attempt has not taken yet.
    peers: Option<Vec<Peer>>,
    /// The sockets of clients that want to attach.
    clients: Vec<BlobSocket>,
    is_idle: bool,
    lent_cores: usize,
}

impl Inbox {
    /// Reads orders until the pipe is closed or broken.
    pub fn fill(&self, mut pipe: impl Read) {
        let mut decoder = Decoder::default();
        let mut bytes = vec![0; READ_BYTES];
        loop {
            match pipe.read(&mut bytes) {
                Ok(0) => return,
                Ok(count) => decoder.push(&bytes[..count]),
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                Err(_) => return,
            }
            loop {
                match decoder.next_message() {
                    Ok(Some(order)) => self.push(order),
                    Ok(None) => break,
                    Err(_) => return,
                }
            }
        }
    }

    /// Adds an order.
    pub fn push(&self, order: ExecutorOrder) {
        let mut state = self.shared.state.lock();
        match order {
            // An order to end without a checkpoint overrides an earlier one with a checkpoint.
            ExecutorOrder::End { save } => state.end = Some(state.end.unwrap_or(true) && save),
            ExecutorOrder::Meet(peers) => state.peers = Some(peers),
            ExecutorOrder::Idle(is_idle) => state.is_idle = is_idle,
            ExecutorOrder::Lend(cores) => state.lent_cores = cores,
            ExecutorOrder::Attach(socket) => state.clients.push(socket),
            order => {
                // Orders that the previous attempt did not see before its end must not affect this
                // one.
                if let ExecutorOrder::Begin(_) = order {
                    state.end = None;
                    state.peers = None;
                    state.clients.clear();
                    state.is_idle = false;
                    state.lent_cores = 0;
                }
                state.queue.push_back(order);
            }
        }
        self.shared.changed.notify_all();
    }

    /// Waits for the next order.
    pub fn next(&self) -> ExecutorOrder {
        let mut state = self.shared.state.lock();
        loop {
            if let Some(order) = state.queue.pop_front() {
                return order;
            }
            self.shared.changed.wait(&mut state);
        }
    }

    /// Waits up to `time`, and returns whether there is an order.
    pub fn wait_for_order(&self, time: Duration) -> bool {
        let state = self.wait_while(time, |state| state.queue.is_empty());
        !state.queue.is_empty()
    }

    /// Whether to write a checkpoint first, if the attempt must end.
    pub fn requested_end(&self) -> Option<bool> {
        self.shared
            .state
            .lock()
            .end
            .or(sigterm::is_received().then_some(true))
    }

    /// Wakes up all waiting threads.
    pub fn wake(&self) {
        // The lock makes sure that no thread misses this between its check and its wait.
        drop(self.shared.state.lock());
        self.shared.changed.notify_all();
    }

    /// Waits for `time`, until `is_done`, or until the attempt must end. `is_ending`: the caller
    /// already knows that it must.
    pub fn wait_until(&self, time: Duration, is_ending: bool, is_done: impl Fn() -> bool) {
        let waits = |state: &mut State| !is_done() && (is_ending || state.end.is_none());
        drop(self.wait_while(time, waits));
    }

    /// Waits up to `time` for a new member list, or until the attempt must end.
    pub fn wait_peers(&self, time: Duration) -> Option<Vec<Peer>> {
        let waits = |state: &mut State| state.peers.is_none() && state.end.is_none();
        self.wait_while(time, waits).peers.take()
    }

    pub fn take_clients(&self) -> Vec<BlobSocket> {
        std::mem::take(&mut self.shared.state.lock().clients)
    }

    /// See [`ExecutorOrder::Idle`].
    pub fn is_idle(&self) -> bool {
        self.shared.state.lock().is_idle
    }

    /// See [`ExecutorOrder::Lend`].
    pub fn lent_cores(&self) -> usize {
        self.shared.state.lock().lent_cores
    }

    pub fn has_new_peers(&self) -> bool {
        self.shared.state.lock().peers.is_some()
    }

    /// Whether there is a new member list, or the attempt must end.
    pub fn has_interrupt(&self) -> bool {
        let state = self.shared.state.lock();
        state.peers.is_some() || state.end.is_some()
    }

    /// Waits up to `time` until the attempt must end, and returns whether to write a checkpoint
    /// first.
    pub fn wait_end(&self, time: Duration) -> Option<bool> {
        self.wait_while(time, |state| state.end.is_none()).end
    }

    /// Waits for `time` before a failed write of a checkpoint is repeated. Returns false at once if
    /// the attempt must end without one.
    pub fn wait_to_save(&self, time: Duration) -> bool {
        let may_save = |state: &mut State| state.end != Some(false);
        may_save(&mut self.wait_while(time, may_save))
    }

    /// Waits up to `time` while the condition holds.
    fn wait_while(
        &self,
        time: Duration,
        condition: impl FnMut(&mut State) -> bool,
    ) -> MutexGuard<'_, State> {
        let changed = &self.shared.changed;
        let mut state = self.shared.state.lock();
        changed.wait_while_for(&mut state, condition, time);
        state
    }
}
