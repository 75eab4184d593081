//! A proxy that lets programs call the coordinator without a token of the fleet, mostly with
//! MLflow's client.
//!
//! Each program gets a local URL that contains a secret. Calls to that URL are forwarded to the
//! coordinator, with the trial as the MLflow run, and have the permissions of the attempt. Metrics
//! are also written to the trial's metrics file, so that the search can use them.
//!
//! Retraining jobs and hand-over jobs use the fleet's own client, which sends the secret as its
//! token. All calls of these jobs are forwarded, including gRPC calls.
//!
//! With `data.stream`, a program gets a second URL, which [`files`] serves.

pub mod files;
mod redaction;
mod steps;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bonfire_domain::WorkerId;
use bonfire_domain::messages::order::StartOrder;
use bonfire_domain::view::run_id;
use bonfire_launch::secrets::SecretSearch;
use bonfire_proto::forwarded_for;
use bonfire_runtime::machine;
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, Version, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use self::files::FileStream;
use self::redaction::SearchedUpload;
use self::steps::StepNumbers;
use super::link::{Upstream, coordinator_left, current_coordinator};

/// Maximum size of a call that logs metrics, and of any request that is searched for secrets.
const BODY_BYTES_MAX: usize = 32 << 20;
/// How long a call waits for a coordinator. Clients try again later.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(20);
/// An attempt must start within this time after its URL was created.
const START_TIMEOUT: Duration = Duration::from_secs(3_600);
const GET_EXPERIMENT: &str = "/api/2.0/mlflow/experiments/get-by-name?";
const GET_RUN: &str = "/api/2.0/mlflow/runs/get?";

type Body = UnsyncBoxBody<Bytes, io::Error>;

/// A program that is allowed to log through the proxy.
struct Client {
    run: String,
    /// Tells the coordinator for which attempt a call is made.
    attempt: HeaderValue,
    /// Whether the program is a retraining job or a hand-over job, which may make any call.
    is_job: bool,
    secrets: Arc<[String]>,
    metrics_file: PathBuf,
    steps: StepNumbers,
    created: Instant,
    /// The experiment that the program has set, as a URL query; empty if there is none. `None`
    /// after the program has started its run.
    experiment: Option<String>,
}

impl Client {
    /// Notes a call of the program. If the call starts the trial's run, and the program has set an
    /// experiment, returns the path of a call that moves the run to that experiment. Without the
    /// move, MLflow's client would refuse to start the run.
    fn call_to_move_run(&mut self, path: &str) -> Option<String> {
        let experiment = self.experiment.as_mut()?;
        if let Some(query) = path.strip_prefix(GET_EXPERIMENT) {
            query.clone_into(experiment);
        }
        let run = &self.run;
        if !path.starts_with(GET_RUN) || !path.ends_with(&format!("={run}")) {
            return None;
        }
        let experiment = self.experiment.take().filter(|query| !query.is_empty())?;
        Some(format!(
            "/api/2.0/mlflow/runs/update?run_id={run}&{experiment}"
        ))
    }
}

#[derive(Clone)]
pub struct Proxy {
    port: u16,
    /// The clients, keyed by the secret in their URL.
    clients: Arc<Clients>,
    streams: Arc<Streams>,
    _task: Arc<AbortOnDropHandle<()>>,
}

impl Proxy {
    /// Starts the proxy on the loopback interface.
    ///
    /// # Errors
    /// There is no free port.
    pub fn start(
        upstream: watch::Receiver<Option<Upstream>>,
        run_as: &super::run_as::RunAs,
    ) -> io::Result<Proxy> {
        let listener = std::net::TcpListener::bind(("127.0.0.1", 0))?;
        listener.set_nonblocking(true)?;
        let port = listener.local_addr()?.port();
        let listener = TcpListener::from_std(listener)?;

        let clients = Arc::default();
        let streams = Arc::default();
        let task = run_as.spawn(serve(
            listener,
            run_as.is_of_account(),
            Arc::clone(&clients),
            Arc::clone(&streams),
            upstream,
        ));
        Ok(Proxy {
            port,
            clients,
            streams,
            _task: Arc::new(AbortOnDropHandle::new(task)),
        })
    }

    /// Creates a URL for a trial, and returns the environment variables for MLflow's client.
    ///
    /// - `is_job`: whether the trial is a retraining job, or the hand-over job of a step.
    /// - `secrets`: the texts that the program must not log.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn add_trial(
        &self,
        order: &StartOrder,
        worker: WorkerId,
        metrics_file: PathBuf,
        is_job: bool,
        secrets: &[String],
    ) -> io::Result<Vec<(String, String)>> {
        let secret = new_secret()?;
        let run = run_id(&order.label);
        let variables = [
            (
                "MLFLOW_TRACKING_URI",
                format!("http://127.0.0.1:{}/{secret}", self.port),
            ),
            ("MLFLOW_RUN_ID", run.clone()),
        ];

        let mut clients = self.clients.lock();
        // Forget the clients of ended attempts. An attempt's folder exists from its start to its
        // end.
        clients.retain(|_, client| {
            client.created.elapsed() < START_TIMEOUT
                || client.metrics_file.parent().is_some_and(Path::exists)
        });
        let client = Client {
            run,
            attempt: forwarded_for::write(worker, order.id),
            is_job,
            secrets: secrets.into(),
            metrics_file,
            steps: StepNumbers::after(order.from.as_ref()),
            created: Instant::now(),
            experiment: Some(String::new()),
        };
        clients.insert(secret, client);

        Ok(variables
            .map(|(name, value)| (name.to_owned(), value))
            .into())
    }

    /// Creates a URL at which a program reads its files, as long as the caller keeps `stream`.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn add_stream(&self, stream: &Arc<FileStream>) -> io::Result<String> {
        let secret = new_secret()?;
        let mut streams = self.streams.lock();
        let address = format!("http://127.0.0.1:{}/{secret}/files", self.port);
        streams.retain(|_, stream| stream.strong_count() > 0);
        streams.insert(secret, Arc::downgrade(stream));
        Ok(address)
    }
}

fn new_secret() -> io::Result<String> {
    Ok(format!(
        "{:016x}{:016x}",
        machine::random()?,
        machine::random()?
    ))
}

type Clients = Mutex<BTreeMap<String, Client>>;
type Streams = Mutex<BTreeMap<String, Weak<FileStream>>>;

/// Whether the other end of a local connection belongs to the account of this thread.
fn is_from_own_account(stream: &tokio::net::TcpStream) -> bool {
    let endpoints = stream.peer_addr().ok().zip(stream.local_addr().ok());
    let uid = nix::unistd::geteuid().as_raw();
    machine::sockets::all()
        .iter()
        .any(|socket| Some((socket.local, socket.remote)) == endpoints && socket.uid == uid)
}

async fn serve(
    listener: TcpListener,
    only_own_account: bool,
    clients: Arc<Clients>,
    streams: Arc<Streams>,
    upstream: watch::Receiver<Option<Upstream>>,
) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // The usual reason is too many open files.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };

        if only_own_account && !is_from_own_account(&stream) {
            continue;
        }

        // Without `TCP_NODELAY`, the end of a response may wait for a TCP acknowledgement.
        let _ = stream.set_nodelay(true);
        let clients = Arc::clone(&clients);
        let streams = Arc::clone(&streams);
        let upstream = upstream.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let clients = Arc::clone(&clients);
            let upstream = upstream.clone();
            let files_call = parse_files_call(request.uri().path(), &streams);
            async move {
                // Calls for files do not fail when the coordinator changes: they wait for the next
                // coordinator.
                if let Some(FilesCall { stream, call }) = files_call {
                    return Ok(files::respond(stream, &call, request).await);
                }
                Ok::<_, Infallible>(tokio::select! {
                    biased;
                    response = respond(request, &clients, upstream.clone()) => response,
                    () = coordinator_left(upstream.clone()) => unavailable(),
                })
            }
        });

        // The client may disconnect at any time.
        tokio::spawn(async move {
            let builder = auto::Builder::new(TokioExecutor::new());
            let _ = builder
                .serve_connection(TokioIo::new(stream), service)
                .await;
        });
    }
}

/// A request to a URL from [`Proxy::add_stream`].
struct FilesCall {
    /// `None` if the stream's attempt has ended.
    stream: Option<Arc<FileStream>>,
    /// The path below the URL.
    call: String,
}

fn parse_files_call(path: &str, streams: &Streams) -> Option<FilesCall> {
    let (secret, rest) = path.strip_prefix('/')?.split_once('/')?;
    let call = rest.strip_prefix("files/")?.to_owned();
    let stream = streams.lock().get(secret).and_then(Weak::upgrade);
    Some(FilesCall { stream, call })
}

/// Whether `path` is a call of MLflow's client or of `bonfire serve`. The coordinator decides which
/// of these calls an attempt may make.
fn is_allowed(path: &str) -> bool {
    let prefixes = ["/api/", "/v1/rollouts/", "/v1/monitoring/"];
    prefixes.iter().any(|prefix| path.starts_with(prefix))
        || path == "/v1/features"
        || (path.starts_with("/v1/deployments/") && path.ends_with("/replicas"))
}

/// The secret of the job that sent `request`; `None` if the sender is not a job. A token is twice
/// as long as a secret, so a job's token is its secret written twice.
fn job_secret(request: &Request<Incoming>, clients: &Clients) -> Option<String> {
    let bearer = request.headers().get(header::AUTHORIZATION)?;
    let token = bearer.to_str().ok()?.strip_prefix("Bearer ")?;
    let secret = token.get(..token.len() / 2)?;
    let is_job = clients.lock().get(secret)?.is_job;
    is_job.then(|| secret.to_owned())
}

fn error_response(status: StatusCode, code: &str, message: &str) -> Response<Body> {
    let body = json!({ "error_code": code, "message": message }).to_string();
    let body = Full::new(Bytes::from(body)).map_err(|never| match never {});
    let mut response = Response::new(body.boxed_unsync());
    *response.status_mut() = status;
    response
}

fn unavailable() -> Response<Body> {
    let message = "the coordinator cannot be reached; the worker keeps trying";
    error_response(
        StatusCode::SERVICE_UNAVAILABLE,
        "TEMPORARILY_UNAVAILABLE",
        message,
    )
}

async fn respond(
    mut request: Request<Incoming>,
    clients: &Clients,
    mut upstream: watch::Receiver<Option<Upstream>>,
) -> Response<Body> {
    let path = request
        .uri()
        .path_and_query()
        .map_or("", |path| path.as_str());
    let job = job_secret(&request, clients);
    let (secret, path) = match &job {
        Some(secret) => (secret.clone(), path.to_owned()),
        None => {
            let parts = path.trim_start_matches('/').split_once('/');
            let (secret, path) = parts.unwrap_or_default();
            (secret.to_owned(), format!("/{path}"))
        }
    };

    let facts = |client: &Client| {
        let secrets = Arc::clone(&client.secrets);
        (client.run.clone(), client.attempt.clone(), secrets)
    };
    let client = clients.lock().get(&secret).map(facts);
    let Some((run, attempt, secrets)) = client else {
        let message = "the trial with this address has ended";
        return error_response(StatusCode::FORBIDDEN, "PERMISSION_DENIED", message);
    };

    if job.is_none() && !is_allowed(&path) {
        let message = "only calls of MLflow's client and of bonfire serve are forwarded";
        return error_response(StatusCode::NOT_FOUND, "ENDPOINT_NOT_FOUND", message);
    }

    let coordinator =
        tokio::time::timeout(COORDINATOR_TIMEOUT, current_coordinator(&mut upstream)).await;
    let Ok(Some(coordinator)) = coordinator else {
        return unavailable();
    };

    let call = clients
        .lock()
        .get_mut(&secret)
        .and_then(|client| client.call_to_move_run(&path));
    if let Some(call) = call {
        let update = Request::post("/").header(forwarded_for::HEADER, attempt.clone());
        if let Ok(update) = update.body(Full::<Bytes>::default()) {
            // If this fails, the client reports that the experiments differ.
            let _ = coordinator.blobs.forward(update, &call).await;
        }
    }

    request.headers_mut().insert(forwarded_for::HEADER, attempt);
    if job.is_some() && request.version() == Version::HTTP_2 {
        return match coordinator.fleet.forward(request).await {
            Some(response) => response.map(|body| body.map_err(io::Error::other).boxed_unsync()),
            None => unavailable(),
        };
    }

    let logs_metrics = request.method() == Method::POST
        && (path.ends_with("/runs/log-metric") || path.ends_with("/runs/log-batch"));
    let bytes = request.body().size_hint().exact().unwrap_or(u64::MAX);
    let is_searched =
        job.is_none() && path.starts_with("/api/") && (1..=BODY_BYTES_MAX as u64).contains(&bytes);
    let response = if logs_metrics || is_searched {
        let (mut parts, body) = request.into_parts();
        let Ok(body) = Limited::new(body, BODY_BYTES_MAX).collect().await else {
            let message =
                format!("the request is incomplete or has more than {BODY_BYTES_MAX} bytes");
            return error_response(StatusCode::BAD_REQUEST, "INVALID_PARAMETER_VALUE", &message);
        };

        let is_artifact = parts.method == Method::PUT;
        let body = redaction::without_secrets(body.to_bytes(), is_artifact, &secrets);
        if is_artifact && SecretSearch::new(&secrets).finds(&body) {
            return secret_refusal();
        }
        parts.headers.remove(header::TRANSFER_ENCODING);
        parts
            .headers
            .insert(header::CONTENT_LENGTH, body.len().into());
        let request = Request::from_parts(parts, Full::new(body.clone()));
        let response = coordinator.blobs.forward(request, &path).await;
        if logs_metrics
            && response
                .as_ref()
                .is_ok_and(|response| response.status().is_success())
        {
            copy_metrics(&body, &run, clients, &secret);
        }
        response
    } else {
        let has_secret = Arc::new(AtomicBool::new(false));
        let request = request.map(|body| SearchedUpload {
            body,
            search: SecretSearch::new(if job.is_some() { &[] } else { &secrets }),
            has_secret: Arc::clone(&has_secret),
        });
        let response = coordinator.blobs.forward(request, &path).await;
        if has_secret.load(Ordering::Relaxed) {
            return secret_refusal();
        }
        response
    };

    match response {
        Ok(response) => response.map(|body| body.map_err(io::Error::other).boxed_unsync()),
        Err(_) => unavailable(),
    }
}

fn secret_refusal() -> Response<Body> {
    let code = "INVALID_PARAMETER_VALUE";
    error_response(StatusCode::BAD_REQUEST, code, redaction::HAS_SECRET)
}

/// Copies the metrics of a call to the trial's metrics file.
fn copy_metrics(body: &[u8], run: &str, clients: &Clients, secret: &str) {
    let Ok(Value::Object(call)) = serde_json::from_slice(body) else {
        return;
    };
    // Programs may also log to other runs.
    if call.get("run_id").and_then(Value::as_str) != Some(run) {
        return;
    }

    let mut clients = clients.lock();
    let Some(client) = clients.get_mut(secret) else {
        return;
    };

    let lines = client.steps.metrics_lines(&call);
    let file = File::options().append(true).open(&client.metrics_file);
    // This may fail after the end of the attempt, when the file is no longer needed.
    let _ = file.and_then(|mut file| file.write_all(lines.as_bytes()));
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_run_is_moved_to_the_experiment_that_the_program_has_set() {
        let mut client = Client {
            run: "a-1".to_owned(),
            attempt: HeaderValue::from_static(""),
            is_job: false,
            secrets: Arc::default(),
            metrics_file: PathBuf::new(),
            steps: StepNumbers::default(),
            created: Instant::now(),
            experiment: Some(String::new()),
        };
        let set = format!("{GET_EXPERIMENT}experiment_name=b+c");
        let start = format!("{GET_RUN}run_uuid=a-1&run_id=a-1");
        let moved = "/api/2.0/mlflow/runs/update?run_id=a-1&experiment_name=b+c";
        for (path, expected) in [
            (&set, None),
            (&start, Some(moved)),
            (&set, None),
            (&start, None),
        ] {
            assert_eq!(client.call_to_move_run(path).as_deref(), expected);
        }
    }
}
