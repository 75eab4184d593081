//! A typed client for the coordinator's gRPC services.

use std::future::Future;
use std::time::{Duration, Instant};

use bonfire_domain::Digest;
use bonfire_domain::leader::lease::{LeaseReply, LeaseRequest};
use bonfire_domain::messages::order::WorkerStatus;
use bonfire_domain::model::version::{self, VERSION};
use bonfire_domain::model::worker::WorkerInfo;
use tonic::{Request, Response, Status};

use super::{
    AuthorizedChannel, CALL_TIMEOUT, ClientError, Receiver, ReportReceiver, ReportSender,
    SessionReceiver, SessionSender,
};
use crate::blobs::HttpClient;
use crate::pb::control_client::ControlClient;
use crate::pb::worker_client::WorkerClient;
use crate::tls::Connector;
use crate::wire::{
    Action, AddArtifact, AddDataset, Ask, Change, Changed, ControlSweep, ControlTrial,
    DOCUMENT_BYTES_MAX, DeleteCheckpoint, Document, Fork, MESSAGE_BYTES_MAX, SetAdmission, Submit,
    Tell, WireError,
};
use crate::{Token, pb};

/// A call that is safe to repeat is tried at least this often if the connection is lost.
/// [`Fleet::retry_for`] allows more attempts.
const ATTEMPTS_MIN: u32 = 3;
/// Time between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A client for the coordinator at one address. Cheap to clone; clones share the connection, which
/// is opened again if it is lost.
#[derive(Clone)]
pub struct Fleet {
    address: String,
    token: Token,
    channel: AuthorizedChannel,
    /// For the connections of [`Fleet::blobs`].
    blob_connector: Connector,
    /// How long to repeat calls that can be repeated safely.
    retry_time: Duration,
}

/// The version of the coordinator, and the id of its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    pub version: String,
    pub node: u64,
    /// Changes when the fleet is restored from a backup.
    pub restore: u32,
    /// A random number of the leader.
    pub instance: u64,
    /// The Unix account of the token.
    pub account: Option<String>,
}

/// A stream of JSON documents: new versions of a watched document, or the parts of a long document.
pub type Watch = Receiver<pb::Document, Document>;

impl Fleet {
    /// Creates a client that connects at its first call. [`super::connect`] also checks that the
    /// coordinator responds.
    ///
    /// # Errors
    /// [`ClientError::InvalidRequest`] if `address` is not `HOST:PORT`.
    pub fn at(address: &str, token: &Token) -> Result<Fleet, ClientError> {
        Ok(Fleet {
            address: address.to_owned(),
            token: token.clone(),
            channel: super::channel(address, token)?,
            blob_connector: super::connector(token, "http/1.1")?,
            retry_time: Duration::ZERO,
        })
    }

    /// Sets how long calls and transfers are retried, so that they outlast a change of leader in a
    /// fleet with several coordinators.
    #[must_use]
    pub fn retry_for(self, retry_time: Duration) -> Fleet {
        Fleet { retry_time, ..self }
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    pub fn token(&self) -> &Token {
        &self.token
    }

    /// A client for the coordinator's blobs, which uses separate connections.
    pub fn blobs(&self) -> HttpClient {
        let connector = self.blob_connector.clone();
        HttpClient::new(&self.address, &self.token, connector, self.retry_time)
    }

    /// Sends another client's gRPC call to the coordinator, with the token of this client. `None`
    /// if the coordinator does not respond.
    pub async fn forward(
        &self,
        call: http::Request<hyper::body::Incoming>,
    ) -> Option<
        http::Response<impl hyper::body::Body<Data = bytes::Bytes, Error = Status> + Send + use<>>,
    > {
        let call = call.map(tonic::body::Body::new);
        tower::ServiceExt::oneshot(self.channel.clone(), call)
            .await
            .ok()
    }

    /// Greets the coordinator.
    ///
    /// # Errors
    /// [`ClientError::InvalidRequest`] if this build cannot work with the coordinator's version.
    pub async fn hello(&self) -> Result<Hello, ClientError> {
        let send = |request| async { self.control().hello(request).await };
        let reply = self.call_with_retries(pb::HelloRequest {}, send).await?;
        version::check_connection("installation", VERSION, &reply.version)
            .map_err(ClientError::InvalidRequest)?;
        Ok(Hello {
            version: reply.version,
            node: reply.node,
            restore: reply.restore,
            instance: reply.instance,
            account: Some(reply.account).filter(|name| !name.is_empty()),
        })
    }

    /// Submits a sweep and returns its name.
    pub async fn submit(&self, submit: Submit) -> Result<String, ClientError> {
        let request = pb::SubmitRequest::from(submit);
        let send = |request| async { self.control().submit(request).await };
        Ok(self.call_with_retries(request, send).await?.name)
    }

    /// Changes a sweep and returns its full name.
    pub async fn control_sweep(&self, control: ControlSweep) -> Result<String, ClientError> {
        let request = with_timeout(pb::ControlSweepRequest::from(control));
        Ok(self.call(self.control().control_sweep(request)).await?.name)
    }

    /// Changes a trial and returns its full name.
    pub async fn control_trial(&self, control: ControlTrial) -> Result<String, ClientError> {
        let request = with_timeout(pb::ControlTrialRequest::from(control));
        Ok(self.call(self.control().control_trial(request)).await?.name)
    }

    /// Forks a trial and returns the name of the new trial.
    pub async fn fork(&self, fork: Fork) -> Result<String, ClientError> {
        let request = pb::ForkRequest::from(fork);
        let send = |request| async { self.control().fork(request).await };
        Ok(self.call_with_retries(request, send).await?.name)
    }

    /// Edits a sweep, and resumes the sweep or forks a trial in the same call.
    pub async fn change(&self, change: Change) -> Result<Changed, ClientError> {
        let is_repeatable = matches!(change.action, Action::Fork(_));
        let request = pb::ChangeRequest::from(change);
        let send = |request| async { self.control().change(request).await };
        if is_repeatable {
            self.call_with_retries(request, send).await
        } else {
            self.call(send(with_timeout(request))).await
        }
    }

    /// Asks for a trial of an external sweep. Returns an `AskDocument`.
    pub async fn ask(&self, ask: Ask) -> Result<Document, ClientError> {
        let request = pb::AskRequest::from(ask);
        let send = |request| async { self.control().ask(request).await };
        self.call_with_retries(request, send).await
    }

    /// Reports a result of an external trial. Returns a `TellDocument`.
    pub async fn tell(&self, tell: Tell) -> Result<Document, ClientError> {
        let request = pb::TellRequest::from(tell);
        let send = |request| async { self.control().tell(request).await };
        self.call_with_retries(request, send).await
    }

    /// Adds a dataset version. Returns the version, and whether the name referred to a different
    /// version before.
    pub async fn add_dataset(&self, add: AddDataset) -> Result<(Digest, bool), ClientError> {
        let request = pb::AddDatasetRequest::from(add);
        let send = |request| async { self.control().add_dataset(request).await };
        let reply = self.call_with_retries(request, send).await?;
        Ok((
            crate::wire::digest("version", &reply.version)?,
            reply.changed,
        ))
    }

    /// Attaches an uploaded file to a trial. Returns the name of the trial.
    pub async fn add_artifact(&self, add: AddArtifact) -> Result<String, ClientError> {
        let request = pb::AddArtifactRequest::from(add);
        let send = |request| async { self.control().add_artifact(request).await };
        Ok(self.call_with_retries(request, send).await?.name)
    }

    /// Deletes a checkpoint and returns its full name.
    pub async fn delete_checkpoint(&self, delete: DeleteCheckpoint) -> Result<String, ClientError> {
        let request = with_timeout(pb::DeleteCheckpointRequest::from(delete));
        let reply = self.call(self.control().delete_checkpoint(request)).await?;
        Ok(reply.name)
    }

    /// Uncordons, cordons or drains a worker or one of its GPUs, and returns the name of the
    /// worker.
    pub async fn set_admission(&self, request: SetAdmission) -> Result<String, ClientError> {
        let request = with_timeout(pb::AdmitRequest::from(request));
        Ok(self.call(self.control().admit(request)).await?.name)
    }

    /// The JSON document at a path such as `/v1/sweeps/last`.
    pub async fn get(&self, path: &str) -> Result<Document, ClientError> {
        let request = pb::GetRequest {
            path: path.to_owned(),
        };
        let send = |request| async { self.control().get(request).await };
        self.call_with_retries(request, send).await
    }

    /// Receives the document at a path in several parts. If the document is a long list, each part
    /// is a list with the next entries.
    pub async fn read(&self, path: &str) -> Result<Watch, ClientError> {
        let request = pb::GetRequest {
            path: path.to_owned(),
        };
        let stream = self.call(self.control().read(request)).await?;
        Ok(Watch::new(&self.address, stream))
    }

    /// Receives the document at a path now, and again whenever it changes.
    pub async fn watch(&self, path: &str) -> Result<Watch, ClientError> {
        let request = pb::GetRequest {
            path: path.to_owned(),
        };
        let stream = self.call(self.control().watch(request)).await?;
        Ok(Watch::new(&self.address, stream))
    }

    /// Opens the control stream of a worker. `info` and `status` are sent in the first message.
    ///
    /// To close the stream, drop the sender and the receiver: the coordinator does not notice if
    /// only the receiver is dropped.
    pub async fn worker_session(
        &self,
        info: WorkerInfo,
        status: WorkerStatus,
    ) -> Result<(SessionSender, SessionReceiver), ClientError> {
        super::session::open(self, info, status).await
    }

    /// Opens a report stream with its own connection.
    pub async fn report_stream(&self) -> Result<(ReportSender, ReportReceiver), ClientError> {
        let separate = Fleet::at(&self.address, &self.token)?;
        super::report::open(&separate).await
    }

    /// The manifest of prepared data as JSON; `None` if nobody has prepared it yet.
    pub async fn fetch_prepared(&self, key: Digest) -> Result<Option<String>, ClientError> {
        let request = pb::DigestRequest {
            digest: crate::wire::digest_bytes(key),
        };
        let send = |request| async { self.worker().fetch_prepared(request).await };
        let document = self.call_with_retries(request, send).await?;
        if document.json.is_empty() {
            Ok(None)
        } else {
            utf8(&document.json).map(Some)
        }
    }

    /// Takes, renews or ends a lease on preparing data.
    pub async fn lease(&self, request: LeaseRequest) -> Result<LeaseReply, ClientError> {
        let request = pb::LeaseRequest::from(request);
        let send = |request| async { self.worker().lease(request).await };
        Ok(self.call_with_retries(request, send).await?.into())
    }

    /// The manifest of a dataset version as JSON.
    ///
    /// # Errors
    /// [`ClientError::NotFound`] if it does not exist.
    pub async fn fetch_dataset(&self, version: Digest) -> Result<String, ClientError> {
        let request = pb::DigestRequest {
            digest: crate::wire::digest_bytes(version),
        };
        let send = |request| async { self.worker().fetch_dataset(request).await };
        utf8(&self.call_with_retries(request, send).await?.json)
    }

    /// Returns the subset of `blobs` that the fleet no longer uses. `blobs` has at most
    /// [`crate::wire::UNUSED_QUERY_BLOBS_MAX`] entries.
    pub async fn find_unused(&self, blobs: Vec<Digest>) -> Result<Vec<Digest>, ClientError> {
        let request = pb::Digests::from(blobs);
        let send = |request| async { self.worker().find_unused(request).await };
        Ok(self.call_with_retries(request, send).await?.try_into()?)
    }

    pub(super) fn control(&self) -> ControlClient<AuthorizedChannel> {
        ControlClient::new(self.channel.clone())
            .max_decoding_message_size(DOCUMENT_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    pub(super) fn worker(&self) -> WorkerClient<AuthorizedChannel> {
        WorkerClient::new(self.channel.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Waits for the response to a call, with a timeout.
    pub(super) async fn call<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, ClientError> {
        match tokio::time::timeout(CALL_TIMEOUT, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(ClientError::from_status(&self.address, &status)),
            Err(_) => Err(ClientError::Unreachable {
                address: self.address.clone(),
                reason: format!("no response within {} s", CALL_TIMEOUT.as_secs()),
                cause: None,
            }),
        }
    }

    /// Like `call`, but repeats the call if the connection is lost. Only for calls that can be
    /// repeated safely.
    async fn call_with_retries<M: Clone, T, F>(
        &self,
        message: M,
        send: impl Fn(Request<M>) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let start = Instant::now();
        let mut attempts = 1;
        let mut explained_error = None;
        loop {
            match self.call(send(with_timeout(message.clone()))).await {
                Err(error @ ClientError::Unreachable { .. })
                    if attempts < ATTEMPTS_MIN || start.elapsed() < self.retry_time =>
                {
                    explained_error = error.cause().is_some().then_some(error);
                    tokio::time::sleep(RETRY_PAUSE).await;
                    attempts += 1;
                }
                // A coordinator that refuses a call reports the cause and then closes the
                // connection. The next try may only see the closed connection, so the earlier error
                // is preferred.
                Err(error @ ClientError::Unreachable { cause: None, .. }) => {
                    return Err(explained_error.unwrap_or(error));
                }
                result => return result,
            }
        }
    }
}

fn with_timeout<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(CALL_TIMEOUT);
    request
}

fn utf8(bytes: &[u8]) -> Result<String, ClientError> {
    String::from_utf8(bytes.to_vec()).map_err(|e| WireError::new("json", e.to_string()).into())
}
