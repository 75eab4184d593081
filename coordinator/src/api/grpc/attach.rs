//! Attaches a client to a running trial, for a terminal, a command or a forwarded port.
//!
//! The client opens a stream (`attach`), and the trial's worker is ordered to open a second one
//! (`answer`). The coordinator relays the bytes between the two without reading or storing them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bonfire_domain::messages::order::Order;
use bonfire_domain::{AttemptId, TrialId, WorkerId};
use bonfire_proto::pb::Passage;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

use crate::api::context::Context;
use crate::api::{owners, personal_sweeps};
use crate::app::{Input, View};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
const QUEUE_MAX: usize = 4;

pub(super) type Outgoing = ReceiverStream<Result<Passage, Status>>;
type PassageSender = mpsc::Sender<Result<Passage, Status>>;
type PendingAttachments = HashMap<u64, oneshot::Sender<WorkerStreams>>;

/// Both directions of the stream that a worker has opened.
struct WorkerStreams {
    from_worker: Streaming<Passage>,
    to_worker: PassageSender,
}

/// The clients that wait for a worker's stream. Each key is a random number that only the trial's
/// worker learns.
#[derive(Clone, Default)]
pub(super) struct Attachments(Arc<Mutex<PendingAttachments>>);

impl Attachments {
    pub async fn attach(
        &self,
        context: &Context,
        mut from_client: Streaming<Passage>,
    ) -> Result<Response<Outgoing>, Status> {
        let trial =
            owners::find_trial(context, first_message(&mut from_client).await?.trial).await?;
        personal_sweeps::check_owner(context, trial.sweep, "attach to it").await?;

        let (id, worker) = context
            .app
            .read(move |view| find_attempt(view, trial))
            .await?
            .map_err(Status::failed_precondition)?;

        let request = getrandom::u64().map_err(|error| Status::internal(error.to_string()))?;
        let (sender, answer) = oneshot::channel();
        self.0.lock().retain(|_, sender| !sender.is_closed());
        self.0.lock().insert(request, sender);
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
        let WorkerStreams {
            from_worker,
            to_worker,
        } = answer.ok_or_else(|| {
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
        let request = first_message(&mut from_worker).await?.request;
        let (to_worker, outgoing) = mpsc::channel(QUEUE_MAX);
        let client = self.0.lock().remove(&request);
        if let Some(client) = client
            && client
                .send(WorkerStreams {
                    from_worker,
                    to_worker,
                })
                .is_ok()
        {
            Ok(Response::new(outgoing.into()))
        } else {
            Err(Status::not_found("no client waits for this stream"))
        }
    }
}

/// Finds the first member of a trial's running attempt, and that member's worker. The error says
/// why a client cannot attach.
fn find_attempt(view: &View<'_>, trial: TrialId) -> Result<(AttemptId, WorkerId), String> {
    let cluster = view.cluster;
    let (sweep, trial) = cluster
        .sweep(trial.sweep)
        .zip(cluster.trial(trial))
        .ok_or("the trial was deleted")?;
    let name = sweep.label_of(trial.number);
    let members = cluster.fleet().members(sweep.attempt_of(&trial));

    if sweep.spec.program.is_none() {
        return Err(format!("{name} runs no command"));
    }
    let Some((id, slot)) = members.first() else {
        return Err(format!(
            "{name} is {}, not running; see bonfire trial why {name}",
            trial.state.name()
        ));
    };
    Ok((*id, slot.worker))
}

async fn first_message(stream: &mut Streaming<Passage>) -> Result<Passage, Status> {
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
