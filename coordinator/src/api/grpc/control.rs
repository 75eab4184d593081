//! The gRPC service `Control`, for the command line and scripts.

use std::pin::Pin;
use std::time::{Duration, Instant};

use bonfire_proto::pb;
use bonfire_proto::pb::control_server::Control;
use bonfire_proto::wire::{Action, Ask, Submit};
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status};

use super::attach::{Attachments, Outgoing};
use crate::access::caller::{CALLER, current};
use crate::api::context::Context;
use crate::api::documents::{self, DocumentError, StreamedDocument};
use crate::api::http::submit::submit_written;
use crate::api::{asks, changes, commands, cordons, repeats};

/// Minimum time between two versions of a watched document.
const WATCH_PAUSE_MIN: Duration = Duration::from_millis(250);
/// A watched document is read again after this time even if the log has not changed, because the
/// reasons why sweeps wait can change without a log entry.
const WATCH_PAUSE_MAX: Duration = Duration::from_secs(5);
/// The pause after creating a document is at least this many times as long as the creation took.
const WATCH_PAUSE_FACTOR: u32 = 10;

pub(super) struct ControlService {
    pub(super) attachments: Attachments,
    pub(super) context: Context,
}

fn name_response(name: String) -> Response<pb::Named> {
    Response::new(pb::Named { name })
}

/// Builds a JSON response. Its revision (the log index that a document shows) is 0, because the
/// response does not show the replicated state.
fn json_response(answer: &impl serde::Serialize) -> Result<Response<pb::Document>, Status> {
    let json = serde_json::to_vec(answer).map_err(|e| Status::internal(e.to_string()))?;
    Ok(Response::new(pb::Document {
        json: json.into(),
        revision: 0,
    }))
}

#[tonic::async_trait]
impl Control for ControlService {
    type AttachStream = Outgoing;

    async fn attach(
        &self,
        request: Request<tonic::Streaming<pb::Passage>>,
    ) -> Result<Response<Outgoing>, Status> {
        self.attachments
            .attach(&self.context, request.into_inner())
            .await
    }

    async fn hello(
        &self,
        _: Request<pb::HelloRequest>,
    ) -> Result<Response<pb::HelloReply>, Status> {
        Ok(Response::new(pb::HelloReply {
            account: crate::api::personal_sweeps::account(&self.context).unwrap_or_default(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            node: self.context.node(),
            restore: self.context.restore_mark.0,
            instance: self.context.instance,
        }))
    }

    async fn submit(
        &self,
        request: Request<pb::SubmitRequest>,
    ) -> Result<Response<pb::SubmitReply>, Status> {
        let request: Submit = request.into_inner().try_into()?;
        let reply = if commands::is_completed(&request.spec) {
            pb::SubmitReply {
                name: commands::submit(&self.context, request).await?,
                ..pb::SubmitReply::default()
            }
        } else {
            let submitted = submit_written(&self.context, request).await?;
            pb::SubmitReply {
                name: submitted.sweep,
                warnings: submitted.notices.warnings,
                notes: submitted.notices.notes,
            }
        };
        Ok(Response::new(reply))
    }

    async fn control_sweep(
        &self,
        request: Request<pb::ControlSweepRequest>,
    ) -> Result<Response<pb::Named>, Status> {
        let action = Action::Sweep(request.into_inner().try_into()?);
        Ok(name_response(changes::act(&self.context, action).await?))
    }

    async fn control_trial(
        &self,
        request: Request<pb::ControlTrialRequest>,
    ) -> Result<Response<pb::Named>, Status> {
        let action = Action::Trial(request.into_inner().try_into()?);
        Ok(name_response(changes::act(&self.context, action).await?))
    }

    async fn fork(&self, request: Request<pb::ForkRequest>) -> Result<Response<pb::Named>, Status> {
        let action = Action::Fork(request.into_inner().try_into()?);
        Ok(name_response(changes::act(&self.context, action).await?))
    }

    async fn change(
        &self,
        request: Request<pb::ChangeRequest>,
    ) -> Result<Response<pb::ChangeReply>, Status> {
        let request = request.into_inner().try_into()?;
        let changed = changes::change(&self.context, request).await?;
        Ok(Response::new(changed))
    }

    async fn ask(
        &self,
        request: Request<pb::AskRequest>,
    ) -> Result<Response<pb::Document>, Status> {
        let mut request: Ask = request.into_inner().try_into()?;
        request.request_id = request.request_id.and_then(repeats::if_set);
        json_response(&asks::ask(&self.context, request).await?)
    }

    async fn tell(
        &self,
        request: Request<pb::TellRequest>,
    ) -> Result<Response<pb::Document>, Status> {
        let request = request.into_inner().try_into()?;
        json_response(&asks::tell(&self.context, request).await?)
    }

    async fn add_dataset(
        &self,
        request: Request<pb::AddDatasetRequest>,
    ) -> Result<Response<pb::AddDatasetReply>, Status> {
        let request = request.into_inner().try_into()?;
        let (version, changed) = commands::add_dataset(&self.context, request).await?;
        Ok(Response::new(pb::AddDatasetReply {
            version: version.0.to_vec().into(),
            changed,
        }))
    }

    async fn add_artifact(
        &self,
        request: Request<pb::AddArtifactRequest>,
    ) -> Result<Response<pb::Named>, Status> {
        let request = request.into_inner().try_into()?;
        Ok(name_response(
            commands::add_artifact(&self.context, request).await?,
        ))
    }

    async fn delete_checkpoint(
        &self,
        request: Request<pb::DeleteCheckpointRequest>,
    ) -> Result<Response<pb::Named>, Status> {
        let request = request.into_inner().try_into()?;
        Ok(name_response(
            commands::delete_checkpoint(&self.context, request).await?,
        ))
    }

    async fn admit(
        &self,
        request: Request<pb::AdmitRequest>,
    ) -> Result<Response<pb::Named>, Status> {
        let request = request.into_inner().try_into()?;
        Ok(name_response(
            cordons::set_admission(&self.context, request).await?,
        ))
    }

    async fn get(
        &self,
        request: Request<pb::GetRequest>,
    ) -> Result<Response<pb::Document>, Status> {
        let path = request.into_inner().path;
        let document = documents::get(&self.context, &path).await?;
        Ok(Response::new(document))
    }

    type ReadStream = Pin<Box<dyn Stream<Item = Result<pb::Document, Status>> + Send>>;

    async fn read(
        &self,
        request: Request<pb::GetRequest>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let path = request.into_inner().path;
        let chunks = StreamedDocument::open(&self.context, &path).await?;
        let revision = chunks.revision;
        let message = move |chunk: Result<Bytes, DocumentError>| {
            let document = chunk.map(|json| pb::Document { json, revision });
            document.map_err(Status::from)
        };
        Ok(Response::new(Box::pin(chunks.stream().map(message))))
    }

    type WatchStream = ReceiverStream<Result<pb::Document, Status>>;

    async fn watch(
        &self,
        request: Request<pb::GetRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let path = request.into_inner().path;
        let first = documents::get(&self.context, &path).await?;
        let (documents, stream) = mpsc::channel(1);
        let changes = send_changes(self.context.clone(), path, first, documents);
        // The task keeps the caller's identity, because the content of a document depends on who
        // reads it.
        tokio::spawn(CALLER.scope(current(), changes));
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

/// Sends a document whenever the document has changed. Returns when the client disconnects, the
/// document no longer exists, or the coordinator stops.
async fn send_changes(
    context: Context,
    path: String,
    first: pb::Document,
    documents: mpsc::Sender<Result<pb::Document, Status>>,
) {
    let mut log_changes = context.app.changes();
    let mut metric_changes = context.tracker.changes();
    let mut last_sent = first.json.clone();
    let mut pause = WATCH_PAUSE_MIN;
    let mut next = Some(Ok(first));
    loop {
        if let Some(message) = next.take() {
            let failed = message.is_err();
            // The send waits for a slow client. Such a client skips the versions that were replaced
            // in the meantime.
            if documents.send(message).await.is_err() || failed {
                return;
            }
        }

        tokio::select! {
            () = documents.closed() => return,
            () = context.stop.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }

        tokio::select! {
            () = documents.closed() => return,
            () = context.stop.cancelled() => return,
            changed = log_changes.changed() => if changed.is_err() { return },
            changed = metric_changes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(WATCH_PAUSE_MAX) => {}
        }

        let start = Instant::now();
        match documents::get(&context, &path).await {
            Ok(document) if document.json != last_sent => {
                last_sent = document.json.clone();
                next = Some(Ok(document));
            }
            Ok(_) => {}
            Err(error) => next = Some(Err(error.into())),
        }

        pause = WATCH_PAUSE_MIN.max(start.elapsed() * WATCH_PAUSE_FACTOR);
    }
}
