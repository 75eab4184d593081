//! The gRPC service `Worker`: control streams, report streams and manifests.
//!
//! A worker's control stream carries its heartbeats and events, and the orders to it. Its report
//! stream carries batches of metrics and log lines.

mod blobs;
mod events;

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Poll, ready};
use std::time::Duration;

use bonfire_domain::leader::lease::{LeaseDemand, LeaseRequest, Leases};
use bonfire_domain::messages::restore_mark::RestoreMark;
use bonfire_domain::model::allocation::JOB_LABEL;
use bonfire_domain::model::metric::{REPORT_POINTS_MAX, ReportBatch};
use bonfire_domain::model::observation::Progress;
use bonfire_domain::model::version::{VERSION, check_connection};
use bonfire_domain::{AttemptId, Digest, WallMs, WorkerId, leader};
use bonfire_proto::pb;
use bonfire_proto::pb::worker_server::Worker;
use bonfire_proto::wire::{Ack, REPORT_BYTES_MAX};
use bonfire_proto::{FromWorker, ToWorker, Welcome, WireError};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::{Request, Response, Status, Streaming};
use tracing::Instrument;

use self::events::EventChecks;
use super::attach::{Attachments, Outgoing};
use crate::access::caller::caller;
use crate::access::tokens::jobs::job_of;
use crate::api::context::Context;
use crate::app::{AppError, Input, Stream, View};

/// Timeout for the first message of a control stream.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of unacknowledged batches on a report stream.
const UNACKNOWLEDGED_MAX: usize = 16;

pub(super) struct WorkerService {
    attachments: Attachments,
    context: Context,
    /// The number for the next control stream.
    next_stream: AtomicU64,
    leases: Mutex<Leases>,
}

impl WorkerService {
    pub(super) fn new(context: Context, attachments: Attachments) -> WorkerService {
        WorkerService {
            attachments,
            context,
            next_stream: AtomicU64::new(0),
            leases: Mutex::default(),
        }
    }
}

#[tonic::async_trait]
impl Worker for WorkerService {
    type AnswerStream = Outgoing;

    async fn answer(
        &self,
        request: Request<tonic::Streaming<pb::Passage>>,
    ) -> Result<Response<Outgoing>, Status> {
        self.attachments.answer(request.into_inner()).await
    }

    type SessionStream = OrderStream;

    async fn session(
        &self,
        request: Request<Streaming<pb::FromWorker>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let mut inbound = request.into_inner();
        let first = tokio::time::timeout(HELLO_TIMEOUT, inbound.message())
            .await
            .map_err(|_| Status::deadline_exceeded("the worker did not send hello in time"))??;
        let first = FromWorker::try_from(first.ok_or_else(|| WireError::missing("hello"))?)?;

        let FromWorker::Hello { info, mut status } = first else {
            return Err(WireError::new("message", "the first message must be hello").into());
        };

        if let Err(refusal) = check_connection("worker", &info.version, VERSION) {
            return Err(Status::invalid_argument(refusal));
        }

        if let Some(job) = caller().as_deref().and_then(job_of)
            && info.labels.get(JOB_LABEL).is_none_or(|label| label != job)
        {
            let text = format!("this token is only for the worker of the job {job}");
            return Err(Status::permission_denied(text));
        }

        // Confirm leadership first. A leader that was suspended for a while may not know yet that
        // it has been replaced, and would stop the attempts that the new leader has started.
        self.context.app.read(|_| ()).await?;

        // Translate the worker's attempt ids, which differ from ours after a restore from a backup.
        let restore_mark = self.context.restore_mark;
        restore_mark.status(&mut status);
        let number = self.next_stream.fetch_add(1, Ordering::Relaxed);
        let (orders, queue) = mpsc::channel(self.context.limits.orders_max + 2);
        let replaced = CancellationToken::new();

        let span =
            tracing::error_span!(parent: None, "connection", worker = info.name, user = caller());
        tracing::debug!(parent: &span, version = info.version, "a worker has connected");
        let session = Session {
            context: self.context.clone(),
            worker: info.worker,
            number,
            orders: orders.clone(),
            replaced: replaced.clone(),
        };

        // The welcome is always the first message on the stream, because the queue is still empty.
        let _ = orders.try_send(ToWorker::Welcome(Welcome {
            version: VERSION.to_owned(),
            report_points_max: REPORT_POINTS_MAX as u32,
            report_bytes_max: REPORT_BYTES_MAX as u64,
            coordinators: self
                .context
                .nodes
                .iter()
                .flat_map(|nodes| nodes.addresses.values().cloned())
                .collect(),
        }));

        let stream = Stream {
            number,
            orders,
            replaced,
        };
        self.context
            .app
            .send(Input::Connected {
                info,
                status,
                stream,
            })
            .await?;

        tokio::spawn(session.receive(inbound).instrument(span));
        let stop = Box::pin(self.context.stop.clone().cancelled_owned());
        Ok(Response::new(OrderStream {
            queue,
            restore_mark,
            stop: Some(stop),
        }))
    }

    type ReportStream = ReceiverStream<Result<pb::ReportAck, Status>>;

    async fn report(
        &self,
        request: Request<Streaming<pb::ReportBatch>>,
    ) -> Result<Response<Self::ReportStream>, Status> {
        let (responses, response_stream) = mpsc::channel(UNACKNOWLEDGED_MAX);
        let (pending, acks) = mpsc::channel(UNACKNOWLEDGED_MAX);
        tokio::spawn(acknowledge(acks, responses.clone()));
        tokio::spawn(receive_reports(
            self.context.clone(),
            request.into_inner(),
            pending,
            responses,
        ));
        Ok(Response::new(ReceiverStream::new(response_stream)))
    }

    async fn fetch_prepared(
        &self,
        request: Request<pb::DigestRequest>,
    ) -> Result<Response<pb::Document>, Status> {
        let key = digest(&request.into_inner())?;
        let read = self.context.app.read(move |view| {
            let manifest = view.cluster.library().prepared(key);
            document(view, manifest.unwrap_or_default())
        });
        Ok(read.await?)
    }

    async fn lease(
        &self,
        request: Request<pb::LeaseRequest>,
    ) -> Result<Response<pb::LeaseReply>, Status> {
        let request = LeaseRequest::try_from(request.into_inner())?;
        let key = request.key;
        let dataset = request.dataset;
        let read = move |view: &View<'_>| LeaseDemand::of(view.cluster, key, dataset);
        let demand = self.context.app.read_local(read).await?;
        let mut leases = self.leases.lock();
        let reply = leases.handle(self.context.clock.now().now, demand, request);
        let reply = reply.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(Response::new(reply.into()))
    }

    async fn fetch_dataset(
        &self,
        request: Request<pb::DigestRequest>,
    ) -> Result<Response<pb::Document>, Status> {
        let version = digest(&request.into_inner())?;
        let read = self.context.app.read(move |view| {
            let manifest = view.cluster.library().version_text(version)?;
            Some(document(view, manifest))
        });
        read.await?
            .ok_or_else(|| Status::not_found(format!("no dataset version {}", version.short())))
    }

    async fn find_unused(
        &self,
        request: Request<pb::Digests>,
    ) -> Result<Response<pb::Digests>, Status> {
        let blobs = Vec::<Digest>::try_from(request.into_inner())?;
        // A blob that is unreferenced now may be referenced soon. To avoid that race, workers only
        // ask about blobs that they have not used for a while.
        let read = self.context.app.read(move |view| {
            let references = view.cluster.library().blobs();
            let is_unused = |blob: &Digest| !references.is_referenced(blob);
            blobs.into_iter().filter(is_unused).collect::<Vec<Digest>>()
        });
        let unused = read.await?;
        Ok(Response::new(unused.into()))
    }
}

fn document(view: &View<'_>, manifest: &str) -> Response<pb::Document> {
    Response::new(pb::Document {
        json: manifest.to_owned().into(),
        revision: view.cluster.applied().0,
    })
}

fn digest(request: &pb::DigestRequest) -> Result<Digest, Status> {
    let bytes: Result<[u8; 32], _> = request.digest.as_ref().try_into();
    bytes
        .map(Digest)
        .map_err(|_| WireError::new("digest", "must have 32 bytes").into())
}

/// The stream of messages to a worker. The stream ends with a `Farewell` message when the
/// coordinator stops or loses leadership.
pub(super) struct OrderStream {
    queue: mpsc::Receiver<ToWorker>,
    restore_mark: RestoreMark,
    /// Completes when the stream must end. `None` once `Farewell` has been sent.
    stop: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl tokio_stream::Stream for OrderStream {
    type Item = Result<pb::ToWorker, Status>;

    fn poll_next(
        mut self: Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> Poll<Option<Self::Item>> {
        let OrderStream {
            queue,
            restore_mark,
            stop,
        } = &mut *self;
        let Some(stopped) = stop else {
            return Poll::Ready(None);
        };

        if let Poll::Ready(mut order) = queue.poll_recv(cx) {
            if let Some(ToWorker::Order(order)) = &mut order {
                restore_mark.order(order);
            }
            return Poll::Ready(order.map(|order| Ok(order.into())));
        }

        ready!(stopped.as_mut().poll(cx));
        *stop = None;
        let reason = AppError::Stopping.to_string();
        Poll::Ready(Some(Ok(ToWorker::Farewell { reason }.into())))
    }
}

/// Handles the messages on a control stream.
#[derive(Clone)]
struct Session {
    context: Context,
    worker: WorkerId,
    /// Distinguishes the stream from earlier streams of the same worker.
    number: u64,
    orders: mpsc::Sender<ToWorker>,
    /// Cancelled when the worker opens a newer stream.
    replaced: CancellationToken,
}

impl Session {
    /// Receives messages until the stream ends. This function must not stop reading earlier,
    /// because an unread stream blocks the other streams of the connection.
    async fn receive(self, mut inbound: Streaming<pb::FromWorker>) {
        let worker = self.worker;
        let mut checks = EventChecks::default();
        loop {
            let next = tokio::select! {
                next = inbound.message() => next,
                // The worker has closed its receiving side. The worker's gRPC client does not close
                // the sending side by itself.
                () = self.orders.closed() => break,
                () = self.replaced.cancelled() => return,
                () = self.context.stop.cancelled() => return,
            };

            let message = match next {
                Ok(Some(message)) => message,
                Ok(None) => break,
                Err(status) => {
                    tracing::debug!(code = ?status.code(), "a control stream was lost");
                    break;
                }
            };

            match FromWorker::try_from(message).map(|m| translate_ids(self.context.restore_mark, m))
            {
                Ok(FromWorker::Heartbeat(status)) => {
                    checks.forget_before(status.first_unacknowledged);
                    self.forward(leader::Input::Heartbeat { worker, status });
                }
                Ok(FromWorker::Events(events)) => checks.forward(&self, events).await,
                Ok(FromWorker::Stacks(reply)) => self.context.stack_requests.answer(worker, reply),
                Ok(FromWorker::Goodbye) => break,
                Ok(FromWorker::Hello { .. }) => {
                    tracing::warn!("ignoring a second hello on a control stream")
                }
                Err(error) => {
                    tracing::warn!(%error, "closing a control stream because of an invalid message");
                    break;
                }
            }
        }

        tracing::info!("the connection of a worker has ended");
        let closed = self.input(leader::Input::Disconnected { worker });
        // Sending fails only while the coordinator shuts down.
        let _ = self.context.app.send(closed).await;
    }

    fn input(&self, message: leader::Input) -> Input {
        Input::WorkerMessage {
            worker: self.worker,
            stream: self.number,
            message,
        }
    }

    /// Forwards a message to the main loop, or drops the message if the loop is too busy. Dropping
    /// is safe: heartbeats are periodic, and workers resend events until the events are
    /// acknowledged.
    fn forward(&self, message: leader::Input) {
        if let Err(error) = self.context.app.try_send(self.input(message)) {
            tracing::debug!(%error, "a message of a worker was dropped");
        }
    }
}

/// Translates the attempt ids in a worker's message to the ids in the replicated state.
fn translate_ids(restore_mark: RestoreMark, mut message: FromWorker) -> FromWorker {
    match &mut message {
        FromWorker::Heartbeat(status) => restore_mark.status(status),
        FromWorker::Events(events) => events
            .iter_mut()
            .for_each(|(_, event)| restore_mark.event(event)),
        // A stacks reply needs no translation, because it is matched by the random number of its
        // request.
        FromWorker::Stacks(_) | FromWorker::Hello { .. } | FromWorker::Goodbye => {}
    }
    message
}

/// The acknowledgement for a batch that may not be stored yet.
struct PendingAck {
    ack: Ack,
    /// Fires when the batch is stored. `None` for a batch that is ignored.
    durable: Option<oneshot::Receiver<()>>,
}

/// Forwards report batches to the tracker. Stops reading while too many batches are unacknowledged.
/// That slows down only this worker's connection.
async fn receive_reports(
    context: Context,
    mut inbound: Streaming<pb::ReportBatch>,
    pending: mpsc::Sender<PendingAck>,
    responses: mpsc::Sender<Result<pb::ReportAck, Status>>,
) {
    let final_status = loop {
        let next = tokio::select! {
            next = inbound.message() => next,
            () = responses.closed() => return,
            () = context.stop.cancelled() => break Status::from(AppError::Stopping),
        };
        let Ok(Some(message)) = next else { return };

        let sent_at = WallMs(message.sent_ms);
        let mut batch = match ReportBatch::try_from(message) {
            Ok(batch) => batch,
            Err(error) => break error.into(),
        };
        // The time is optional.
        if sent_at != WallMs(0) {
            batch.correct_times(sent_at, context.clock.wall());
        }

        let ack = Ack {
            trial: batch.trial,
            attempt: batch.attempt,
            sequence: batch.sequence,
        };
        batch.trial = context.restore_mark.trial(batch.trial);

        let durable = match may_count(&context, &batch).await {
            Ok(true) => {
                forward_progress(&context, &batch).await;
                match context.tracker.report(batch).await {
                    Ok(durable) => Some(durable),
                    Err(error) => break Status::unavailable(error.to_string()),
                }
            }
            // A batch from an outdated attempt is ignored, but still acknowledged, so that the
            // worker does not resend it.
            Ok(false) => {
                context.metrics.report_batches_fenced.inc();
                None
            }
            Err(status) => break status,
        };

        if pending.send(PendingAck { ack, durable }).await.is_err() {
            return;
        }
    };

    let _ = responses.send(Err(final_status)).await;
}

async fn forward_progress(context: &Context, batch: &ReportBatch) {
    if let Some(progress) = Progress::of(&batch.points) {
        let id = AttemptId {
            trial: batch.trial,
            attempt: batch.attempt,
        };
        let epochs = batch
            .points
            .iter()
            .map(|point| point.epoch)
            .fold(0.0, f64::max);

        // A lost update does no harm, because the next batch brings newer progress.
        let _ = context
            .app
            .send(Input::Leader(leader::Input::Progress {
                id,
                progress,
                epochs,
            }))
            .await;
    }
}

/// Whether the batch belongs to the current attempt of the trial, or to an attempt that may become
/// current again. A lost worker that returns sends its reports before the leader has decided that.
async fn may_count(context: &Context, batch: &ReportBatch) -> Result<bool, Status> {
    let id = AttemptId {
        trial: batch.trial,
        attempt: batch.attempt.without_member(),
    };
    let attempts = context.app.attempts().clone();
    if attempts.latest(id.trial) == Some(id.attempt) {
        return Ok(true);
    }

    let read = context.app.read(move |view| {
        let Some(trial) = view.cluster.trial(id.trial) else {
            return false;
        };
        attempts.set_started(id.trial, trial.attempt);
        trial.attempt == id.attempt || view.cluster.can_reinstate(id)
    });
    Ok(read.await?)
}

/// Sends acknowledgements in the order of the batches. If a batch cannot be stored, the stream
/// ends, and the worker sends the batch again on a new stream.
async fn acknowledge(
    mut pending: mpsc::Receiver<PendingAck>,
    responses: mpsc::Sender<Result<pb::ReportAck, Status>>,
) {
    while let Some(PendingAck { ack, durable }) = pending.recv().await {
        let is_durable = match durable {
            None => true,
            Some(durable) => durable.await.is_ok(),
        };
        let message = if is_durable {
            Ok(ack.into())
        } else {
            Err(Status::resource_exhausted(
                "the coordinator's disk is full: send the metrics again",
            ))
        };

        if responses.send(message).await.is_err() || !is_durable {
            return;
        }
    }
}
