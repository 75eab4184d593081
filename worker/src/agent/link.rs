//! Connections to the coordinator: control stream, report stream, and calls for blobs and
//! manifests.
//!
//! Lost connections are opened again, with increasing pauses between the attempts.

pub mod addresses;
pub mod event_queue;
pub mod reports;

use std::sync::Arc;
use std::time::Duration;

use bonfire_domain::AttemptId;
use bonfire_domain::messages::order::{Order, WorkerEvent, WorkerStatus};
use bonfire_domain::messages::stacks::StacksReply;
use bonfire_domain::model::worker::WorkerInfo;
use bonfire_proto::backoff::Backoff;
use bonfire_proto::blobs::HttpClient;
use bonfire_proto::client::{
    self, ClientError, Fleet, ReportReceiver, ReportSender, SessionReceiver, SessionSender,
};
use bonfire_proto::{FromWorker, ToWorker, Token};
use bonfire_runtime::machine::{clock, remedy};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use self::addresses::CoordinatorAddresses;
use self::reports::Reports;

/// Maximum number of messages that wait in each direction.
const QUEUE_MAX: usize = 64;

/// Events of the control stream.
#[derive(Debug)]
pub enum LinkEvent {
    Connected,
    Order(Box<Order>),
    Disconnected,
    /// The coordinator refuses this worker, for example because of a wrong token.
    Refused {
        reason: String,
    },
}

/// The coordinator to which the worker is connected, for calls outside of the streams.
#[derive(Clone)]
pub struct Upstream {
    pub fleet: Fleet,
    pub blobs: HttpClient,
}

/// The agent's side of the control stream.
pub struct Link {
    /// The worker's name.
    name: String,
    outgoing: mpsc::Sender<FromWorker>,
    pub events: mpsc::Receiver<LinkEvent>,
    pub upstream: watch::Receiver<Option<Upstream>>,
    /// What the worker runs. Each new stream begins with a hello message that contains this status.
    status: Arc<Mutex<WorkerStatus>>,
    _task: AbortOnDropHandle<()>,
}

impl Link {
    /// Connects to the first of `addresses` that answers.
    ///
    /// - `status`: what the worker runs, for the first hello message.
    pub fn start(
        addresses: CoordinatorAddresses,
        token: Token,
        info: WorkerInfo,
        status: WorkerStatus,
        seed: u64,
    ) -> Link {
        let (outgoing, to_send) = mpsc::channel(QUEUE_MAX);
        let (event_sender, events) = mpsc::channel(QUEUE_MAX);
        let (upstream_sender, upstream) = watch::channel(None);
        let status = Arc::new(Mutex::new(status));
        let name = info.name.clone();
        let task = ControlTask {
            addresses,
            token,
            info,
            status: Arc::clone(&status),
            event_sender,
            upstream_sender,
            backoff: Backoff::for_network(seed),
        };

        let task = AbortOnDropHandle::new(tokio::spawn(task.run(to_send).in_current_span()));
        Link {
            name,
            outgoing,
            events,
            upstream,
            status,
            _task: task,
        }
    }

    /// Whether the outgoing queue has space for another message.
    pub fn has_capacity(&self) -> bool {
        self.outgoing.capacity() > 0
    }

    pub fn send_events(&self, events: Vec<(u64, WorkerEvent)>) {
        // If the queue is full, the session sends the events again later.
        let _ = self.outgoing.try_send(FromWorker::Events(events));
    }

    /// Updates what the next hello message says.
    pub fn set_status(&self, status: WorkerStatus) {
        *self.status.lock() = status;
    }

    /// Sends a heartbeat.
    pub fn send_heartbeat(&self, status: WorkerStatus) {
        // If the queue is full, this heartbeat is dropped. The next heartbeat follows soon.
        let _ = self.outgoing.try_send(FromWorker::Heartbeat(status));
    }

    /// Sends the stacks of an attempt as soon as they are collected.
    pub fn send_stacks(&self, reply: impl Future<Output = StacksReply> + Send + 'static) {
        let outgoing = self.outgoing.clone();
        // If this fails, the user is told that the worker has not answered.
        tokio::spawn(async move { outgoing.send(FromWorker::Stacks(reply.await)).await.is_ok() });
    }

    /// Tells the coordinator that the worker is leaving, or warns if no coordinator answers.
    pub async fn leave(self, timeout: Duration) {
        let has_joined = self.upstream.borrow().is_some();
        let Link {
            outgoing,
            mut events,
            name,
            ..
        } = self;
        let _ = outgoing.try_send(FromWorker::Goodbye);
        drop(outgoing);
        // The task ends when everything is sent and the coordinator has closed the stream.
        let end = async { while events.recv().await.is_some() {} };
        if tokio::time::timeout(timeout, end).await.is_err() && has_joined {
            tracing::warn!(
                "no coordinator has confirmed that this worker stops, so the fleet may report the worker as lost. To end that alert, start the worker again, or use bonfire fleet remove {name}"
            );
        }
    }
}

struct ControlTask {
    addresses: CoordinatorAddresses,
    token: Token,
    info: WorkerInfo,
    status: Arc<Mutex<WorkerStatus>>,
    event_sender: mpsc::Sender<LinkEvent>,
    upstream_sender: watch::Sender<Option<Upstream>>,
    backoff: Backoff,
}

impl ControlTask {
    async fn run(mut self, mut to_send: mpsc::Receiver<FromWorker>) {
        let mut last_logged_reason = String::new();
        loop {
            let reason = match self.open().await {
                Ok((sender, receiver)) => {
                    self.backoff.reset();
                    last_logged_reason.clear();
                    // Drop the messages that were queued for the previous stream. The session
                    // resends them.
                    while to_send.try_recv().is_ok() {}
                    if self.event_sender.send(LinkEvent::Connected).await.is_err() {
                        return;
                    }
                    let Some(reason) = self.transfer(sender, receiver, &mut to_send).await else {
                        return;
                    };
                    if self
                        .event_sender
                        .send(LinkEvent::Disconnected)
                        .await
                        .is_err()
                    {
                        return;
                    }
                    reason
                }
                Err(error @ ClientError::InvalidRequest(_)) => {
                    let reason = error.to_string();
                    let refused = LinkEvent::Refused {
                        reason: reason.clone(),
                    };
                    if reason != last_logged_reason
                        && self.event_sender.send(refused).await.is_err()
                    {
                        return;
                    }
                    last_logged_reason.clone_from(&reason); // the agent logs the refusal
                    reason
                }
                Err(error @ ClientError::Unreachable { .. }) => {
                    remedy::for_coordinator(&error.to_string())
                }
                Err(error) => error.to_string(),
            };

            if reason != last_logged_reason {
                tracing::warn!(reason, "not connected to a coordinator; trying again");
                last_logged_reason = reason;
            }

            tokio::time::sleep(self.backoff.pause()).await;
        }
    }

    async fn open(&self) -> Result<(SessionSender, SessionReceiver), ClientError> {
        let had_connection = self.upstream_sender.borrow().is_some();
        let addresses = self.addresses.current();
        let fleet = if had_connection {
            client::reconnect(&addresses, &self.token).await?
        } else {
            client::connect(&addresses, &self.token).await?
        };

        let status = self.status.lock().clone();
        let stream = fleet.worker_session(self.info.clone(), status).await?;

        let blobs = fleet.blobs();
        self.upstream_sender
            .send_replace(Some(Upstream { fleet, blobs }));
        Ok(stream)
    }

    /// Transfers messages in both directions until the stream ends. Returns why the stream has
    /// ended, or `None` if the agent has ended.
    async fn transfer(
        &mut self,
        sender: SessionSender,
        mut receiver: SessionReceiver,
        to_send: &mut mpsc::Receiver<FromWorker>,
    ) -> Option<String> {
        // The sender and the receiver must be dropped together: the coordinator does not notice a
        // stream of which only one half is closed.
        let mut sender = Some(sender);
        loop {
            tokio::select! {
                message = to_send.recv(), if sender.is_some() => match message {
                    Some(message) => {
                        // After this message the stream is expected to end.
                        let is_last = matches!(message, FromWorker::Goodbye);
                        if let Some(sender) = &sender
                            && let Err(error) = sender.send(message).await
                        {
                            return Some(error.to_string());
                        }
                        if is_last {
                            sender = None;
                        }
                    }
                    None => sender = None,
                },
                message = receiver.next() => {
                    let event = match message {
                        Ok(Some(ToWorker::Order(order))) => LinkEvent::Order(Box::new(order)),
                        Ok(Some(ToWorker::Welcome(welcome))) => {
                            tracing::info!(version = welcome.version, "connected to the coordinator");
                            self.addresses.learn(welcome.coordinators);
                            continue;
                        }
                        Ok(Some(ToWorker::Farewell { reason })) => return Some(reason),
                        Ok(None) if sender.is_none() => return None,
                        Ok(None) => return Some("the coordinator closed the stream".to_owned()),
                        Err(_) if sender.is_none() => return None,
                        Err(error) => return Some(error.to_string()),
                    };
                    if self.event_sender.send(event).await.is_err() {
                        return None;
                    }
                }
            }
        }
    }
}

/// Metrics and log lines, shared by the agent and the report stream.
#[derive(Clone)]
pub struct SharedReports {
    reports: Arc<Mutex<Reports>>,
    /// Signals that there are batches to send.
    batches_ready: Arc<Notify>,
    /// Signals that the coordinator has stored batches.
    batches_stored: Arc<Notify>,
}

impl SharedReports {
    pub fn new(bytes_max: u64) -> SharedReports {
        SharedReports {
            reports: Arc::new(Mutex::new(Reports::new(bytes_max))),
            batches_ready: Arc::default(),
            batches_stored: Arc::default(),
        }
    }

    pub fn with<T>(&self, action: impl FnOnce(&mut Reports) -> T) -> T {
        action(&mut self.reports.lock())
    }

    /// Closes all open batches, and wakes the task that sends them.
    pub fn flush(&self) {
        self.with(Reports::close_batches);
        self.batches_ready.notify_one();
    }

    /// Waits until the coordinator has stored more batches since the last call.
    pub async fn wait_stored(&self) {
        self.batches_stored.notified().await;
    }

    fn acknowledge(&self, id: AttemptId, sequence: u64) {
        self.with(|reports| reports.acknowledge(id, sequence));
        self.batches_stored.notify_one();
    }

    /// Sends all reports to the coordinator. Returns when the worker is shutting down.
    pub async fn run(self, mut upstream: watch::Receiver<Option<Upstream>>, seed: u64) {
        let mut backoff = Backoff::for_network(seed);
        let mut last_logged_reason = String::new();
        loop {
            let Some(coordinator) = current_coordinator(&mut upstream).await else {
                return;
            };

            let transfer = async {
                match coordinator.fleet.report_stream().await {
                    Ok((sender, receiver)) => {
                        backoff.reset();
                        tokio::select! {
                            error = self.send_all(sender) => error,
                            error = self.receive_acknowledgements(receiver) => error,
                        }
                    }
                    Err(error) => error,
                }
            };

            let error = tokio::select! {
                error = transfer => error,
                () = coordinator_left(upstream.clone()) => continue,
            };
            let reason = error.to_string();
            if reason != last_logged_reason {
                tracing::warn!(
                    reason,
                    "cannot send metrics and logs; they are kept until the coordinator stores them"
                );
                last_logged_reason = reason;
            }

            tokio::time::sleep(backoff.pause()).await;
        }
    }

    /// Sends all batches that are not stored yet, oldest first. Returns the error that ended the
    /// stream.
    async fn send_all(&self, sender: ReportSender) -> ClientError {
        let mut position = 0;
        loop {
            match self.with(|reports| reports.next_from(position)) {
                Some((next, batch)) => {
                    if let Err(error) = sender.send_at(batch, clock::wall()).await {
                        return error;
                    }
                    position = next;
                }
                None => self.batches_ready.notified().await,
            }
        }
    }

    async fn receive_acknowledgements(&self, mut receiver: ReportReceiver) -> ClientError {
        loop {
            match receiver.next().await {
                Ok(Some(ack)) => {
                    let trial = ack.trial;
                    let attempt = ack.attempt;
                    self.acknowledge(AttemptId { trial, attempt }, ack.sequence);
                }
                Ok(None) => {
                    return ClientError::Failed {
                        reason: "the coordinator closed the report stream".to_owned(),
                        retry: true,
                    };
                }
                Err(error) => return error,
            }
        }
    }
}

/// The current coordinator. Waits until there is one; `None` when the worker is shutting down.
pub async fn current_coordinator(
    upstream: &mut watch::Receiver<Option<Upstream>>,
) -> Option<Upstream> {
    let coordinator = upstream.wait_for(Option::is_some).await.ok()?;
    coordinator.clone()
}

/// Waits until the worker has switched to another coordinator. From then on, calls to the previous
/// coordinator may hang.
pub async fn coordinator_left(mut upstream: watch::Receiver<Option<Upstream>>) {
    if let Some(first) = current_coordinator(&mut upstream).await {
        let is_other = |current: &Upstream| current.fleet.address() != first.fleet.address();
        let moved = upstream.wait_for(|current| current.as_ref().is_some_and(is_other));
        if moved.await.is_ok() {
            return;
        }
    }

    std::future::pending().await
}
