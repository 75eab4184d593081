//! Connects a client's stream to a stream that the trial's worker opens. The coordinator relays the
//! bytes without reading or storing them.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bonfire_domain::messages::order::Order;
use bonfire_proto::pb::Passage;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

use crate::api::context::Context;
use crate::api::{owners, personal_sweeps};
use crate::app::Input;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
const QUEUE_MAX: usize = 4;

pub(super) type Outgoing = ReceiverStream<Result<Passage, Status>>;
type PassageSender = mpsc::Sender<Result<Passage, Status>>;
type PendingAttachments = HashMap<u64, oneshot::Sender<(Streaming<Passage>, PassageSender)>>;

/// The clients that wait for a worker's stream, each under a random number that only that worker is
/// told.
#[derive(Clone, Default)]
pub(super) struct Attachments(Arc<Mutex<PendingAttachments>>);

impl Attachments {
    pub async fn attach(
        &self,
        context: &Context,
        mut from_client: Streaming<Passage>,
    ) -> Result<Response<Outgoing>, Status> {
        let trial = owners::find_trial(context, first(&mut from_client).await?.trial).await?;
        personal_sweeps::check_owner(context, trial.sweep, "attach to it").await?;

        let found = context.app.read(move |view| {
            let (sweep, trial) = view
                .cluster
                .sweep(trial.sweep)
                .zip(view.cluster.trial(trial))
                .ok_or("the trial was deleted")?;
            let name = sweep.label_of(trial.number);
            match view
                .cluster
                .fleet()
                .members(sweep.attempt_of(&trial))
                .first()
            {
                _ if sweep.spec.program.is_none() => Err(format!("{name} runs no command")),
                None => Err(format!(
                    "{name} is {}, not running; see bonfire trial why {name}",
                    trial.state.name()
                )),
                Some((id, slot))
                    if view
                        .leader
                        .is_some_and(|leader| leader.can_attach(slot.worker)) =>
                {
                    Ok((*id, slot.worker))
                }
                Some(_) => Err(format!(
                    "the worker of {name} is away, or must be upgraded first"
                )),
            }
        });
        let (id, worker) = found.await?.map_err(Status::failed_precondition)?;

        let request = getrandom::u64().map_err(|error| Status::internal(error.to_string()))?;
        let (waiting, answer) = oneshot::channel();
        self.lock().retain(|_, other| !other.is_closed());
        self.lock().insert(request, waiting);
        context
            .app
            .send(Input::Order {
                worker,
                order: Order::Attach { id, request },
            })
            .await?;

        let answer = timeout(ANSWER_TIMEOUT, answer)
            .await
            .ok()
            .and_then(Result::ok);
        let (from_worker, to_worker) = answer.ok_or_else(|| {
            Status::failed_precondition("the worker of the trial has not answered")
        })?;

        let (to_client, outgoing) = mpsc::channel(QUEUE_MAX);
        let stop = context.stop.clone();
        tokio::spawn(async move {
            // A client that has nothing more to send may still read.
            let input = async {
                relay(from_client, to_worker).await;
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = input => {}
                () = relay(from_worker, to_client.clone()) => {}
                // The client has disconnected, or its token was revoked.
                () = to_client.closed() => {}
                () = stop.cancelled() => {}
            }
        });

        Ok(Response::new(outgoing.into()))
    }

    pub async fn answer(
        &self,
        mut from_worker: Streaming<Passage>,
    ) -> Result<Response<Outgoing>, Status> {
        let request = first(&mut from_worker).await?.request;
        let (to_worker, outgoing) = mpsc::channel(QUEUE_MAX);
        let joined = self
            .lock()
            .remove(&request)
            .and_then(|client| client.send((from_worker, to_worker)).ok());
        joined
            .map(|()| Response::new(outgoing.into()))
            .ok_or_else(|| Status::not_found("no client waits for this stream"))
    }

    fn lock(&self) -> MutexGuard<'_, PendingAttachments> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn first(stream: &mut Streaming<Passage>) -> Result<Passage, Status> {
    stream
        .message()
        .await?
        .ok_or_else(|| Status::invalid_argument("the stream is empty"))
}

async fn relay(mut from: Streaming<Passage>, to: PassageSender) {
    while let Ok(Some(message)) = from.message().await
        && to.send(Ok(message)).await.is_ok()
    {}
}
