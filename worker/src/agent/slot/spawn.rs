//! Starts executor processes from a single thread that lives as long as the agent.
//!
//! The OS kills an executor when the thread that has started the executor ends. So this thread
//! cannot be a tokio thread, because tokio may end threads that are idle.

use std::io;
use std::sync::mpsc;

use bonfire_domain::Slot;
use tokio::process::Child;
use tokio::runtime::Handle;
use tokio::sync::mpsc::{Sender, channel};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tracing::Instrument;

use super::{SlotConfig, SlotEvents, SlotOrder, run_slot};
use crate::launch::Launch;

/// Maximum number of orders that wait for the task of a slot.
const ORDERS_MAX: usize = 16;

type ChildSender = oneshot::Sender<io::Result<Child>>;

/// A handle to the thread that starts executors. The thread ends when all handles are dropped.
#[derive(Clone, Debug)]
pub struct Spawner {
    requests: mpsc::Sender<(Launch, ChildSender)>,
}

impl Spawner {
    /// Starts the thread. `handle`: the runtime that watches the processes.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(handle: Handle) -> io::Result<Spawner> {
        let (requests, received) = mpsc::channel::<(Launch, ChildSender)>();
        std::thread::Builder::new()
            .name("spawner".into())
            .spawn(move || {
                let _runtime = handle.enter();
                for (launch, child_sender) in received {
                    // If the caller is gone, the child is dropped and thereby killed.
                    let _ = child_sender.send(launch.command().spawn());
                }
            })?;
        Ok(Spawner { requests })
    }

    /// Starts the tasks of `count` slots. Returns the channels for their orders, and the tasks.
    pub(crate) fn start_slots(
        &self,
        count: u16,
        config: &SlotConfig,
        events: &Sender<SlotEvents>,
    ) -> (Vec<Sender<SlotOrder>>, Vec<JoinHandle<()>>) {
        let start = |slot| {
            let (sender, orders) = channel(ORDERS_MAX);
            let task = run_slot(slot, config.clone(), self.clone(), orders, events.clone());
            (sender, tokio::spawn(task.in_current_span()))
        };
        (0..count).map(Slot).map(start).unzip()
    }

    /// Starts a process with its own process group and three pipes.
    ///
    /// # Errors
    /// The OS cannot start the process, or the spawner thread has ended.
    pub async fn spawn(&self, launch: &Launch) -> io::Result<Child> {
        let (child_sender, child) = oneshot::channel();
        let ended = || {
            let text = "the thread that starts executors has ended, which is a bug in bonfire; restart the worker";
            io::Error::other(text)
        };
        self.requests
            .send((launch.clone(), child_sender))
            .map_err(|_| ended())?;
        child.await.map_err(|_| ended())?
    }
}
