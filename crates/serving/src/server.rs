//! Serves a model over HTTP, with the Open Inference Protocol and with plain JSON rows.

mod access;
mod answers;
mod batches;
mod body;
mod counts;
mod features;
mod follow;
mod grpc;
mod limits;
mod listen;
mod monitor;
mod program;
mod recent;
mod rows;
mod start;
mod stop;
mod tensors;
mod tls;
mod traces;
mod versions;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use axum::extract::{DefaultBodyLimit, FromRequestParts, Path, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router, middleware};
use bonfire_client::api::Api;
use bonfire_client::{Error, text};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, Version, header};
use parking_lot::RwLock;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, watch};

use self::access::Access;
use self::batches::PredictError;
use self::body::Unpacked;
use self::counts::Counts;
use self::recent::Recent;
use self::traces::Traces;
use self::versions::Versions;

pub use self::batches::BatchLimits;
pub use self::monitor::compares_requests;
pub use self::start::{Listening, Registry, ServerSettings};
pub use self::stop::{DRAIN_TIME, Ending, FINISH_TIMEOUT, HEALTH_TIMEOUT, check_health};

/// Maximum size of a request.
const BODY_BYTES_MAX: usize = 64 << 20;
/// Maximum length of an error. That of a program may quote a whole request.
const PROBLEM_CHARS_MAX: usize = 2_000;
/// Header with the length of the JSON part before binary tensors.
const JSON_LENGTH: &str = "inference-header-content-length";

#[derive(Clone)]
struct Server {
    versions: Arc<RwLock<Versions>>,
    counts: Arc<Counts>,
    recent: Arc<Recent>,
    traces: Traces,
    /// Prefix of the ids of requests, which is different after each start.
    id_prefix: Arc<str>,
    /// Number of ids that this server has created.
    requests: Arc<AtomicU64>,
    /// Name of the model for clients.
    name: Arc<str>,
    access: Access,
    /// The fleet of the model, for features that requests lack. `None`: the model is not
    /// registered.
    fleet: Option<watch::Receiver<Api>>,
    /// Whether the server was told to end. It is then no longer ready, but still answers.
    is_stopping: Arc<AtomicBool>,
    /// Limits how many compressed bodies are unpacked at the same time.
    unpacking: Arc<Semaphore>,
}

impl Server {
    fn versions(&self) -> Versions {
        self.versions.read().clone()
    }

    fn is_ready(&self) -> bool {
        !self.is_stopping.load(Ordering::Relaxed)
    }
}

/// Random bytes as hexadecimal digits.
fn random_hex(length: usize) -> Result<String, Error> {
    let mut bytes = vec![0; length];
    getrandom::fill(&mut bytes).map_err(|e| {
        Error::failed(format!(
            "cannot get random bytes from the operating system: {e}"
        ))
    })?;
    Ok(bonfire_domain::hex(&bytes))
}

fn router(server: Server) -> Router {
    let model = get(metadata);
    Router::new()
        .route("/v2", get(about_server))
        .route(
            "/v2/health/live",
            get(|| async { Json(json!({ "live": true })) }),
        )
        .route("/v2/health/ready", get(server_ready))
        .route("/v2/models/{name}", model.clone())
        .route("/v2/models/{name}/versions/{version}", model)
        .route("/v2/models/{name}/ready", get(ready))
        .route("/v2/models/{name}/versions/{version}/ready", get(ready))
        .route("/v2/models/{name}/infer", post(infer))
        .route("/v2/models/{name}/versions/{version}/infer", post(infer))
        .route("/v1/predict", post(rows::predict))
        .route("/v1/labels", post(rows::label))
        .route_service(grpc::PATH, grpc::service(server.clone()))
        .fallback(unknown_path)
        .method_not_allowed_fallback(wrong_method)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(middleware::from_fn_with_state(
            server.clone(),
            check_and_count,
        ))
        .route("/metrics", get(metrics).fallback(wrong_method))
        .with_state(server)
}

/// Checks whether a request is allowed, and counts it.
async fn check_and_count(State(server): State<Server>, request: Request, next: Next) -> Response {
    let start = Instant::now();
    let checked = server.access.check(request.uri().path(), request.headers());
    let (headers, name) = if server.traces.is_off() {
        (HeaderMap::new(), String::new())
    } else {
        let name = format!("{} {}", request.method(), request.uri().path());
        (request.headers().clone(), name)
    };
    let is_http1 = request.version() < Version::HTTP_2;
    let mut response = match checked {
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    };
    if is_http1 && !server.is_ready() {
        // A client that keeps its connection would not be sent to another server.
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
    }
    let status = response.status();
    let time = start.elapsed();
    server.counts.count(status, time);
    server.traces.record(&headers, &name, status, time);
    response
}

async fn unknown_path(uri: Uri) -> Problem {
    let text = format!(
        "there is no path {}; send rows to /v1/predict, or tensors to /v2/models/NAME/infer",
        text::cut(uri.path(), 200)
    );
    Problem::new(StatusCode::NOT_FOUND, text)
}

async fn wrong_method(method: Method) -> Problem {
    let text = format!("this path does not accept {method}; the header Allow lists its methods");
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, text)
}

async fn metrics(State(server): State<Server>) -> String {
    server
        .counts
        .text(&server.name, &server.versions().current.model.version)
}

/// The response to a request that fails.
#[derive(Debug)]
struct Problem {
    status: StatusCode,
    text: String,
}

impl Problem {
    fn new(status: StatusCode, text: impl Into<String>) -> Problem {
        let text = text::cut(&text.into(), PROBLEM_CHARS_MAX);
        Problem { status, text }
    }

    fn bad_request(text: impl Into<String>) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, text)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        (self.status, Json(json!({ "error": self.text }))).into_response()
    }
}

impl From<PredictError> for Problem {
    fn from(error: PredictError) -> Problem {
        match error {
            PredictError::QueueFull => Problem::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "too many requests are waiting; try again soon",
            ),
            PredictError::Timeout => Problem::new(
                StatusCode::GATEWAY_TIMEOUT,
                "the prediction took too long: send fewer rows",
            ),
            PredictError::Failed(text) => Problem::new(StatusCode::INTERNAL_SERVER_ERROR, text),
        }
    }
}

/// The model that is named in the path of a request.
#[derive(Deserialize)]
struct ModelPath {
    name: String,
    /// If it is not empty, the request is only for this version.
    #[serde(default)]
    version: String,
}

impl FromRequestParts<Server> for ModelPath {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, server: &Server) -> Result<ModelPath, Problem> {
        match Path::<ModelPath>::from_request_parts(parts, server).await {
            Ok(Path(path)) => Ok(path),
            Err(refused) => Err(Problem::new(refused.status(), refused.body_text())),
        }
    }
}

/// The versions that may answer a request.
fn requested_versions(server: &Server, path: &ModelPath) -> Result<Versions, Problem> {
    let versions = server.versions();
    let version = &versions.current.model.version;
    let is_served = *path.name == *server.name;
    if is_served && path.version.is_empty() {
        Ok(versions)
    } else if is_served && path.version == *version {
        Ok(Versions::only(versions.current))
    } else {
        Err(Problem::new(
            StatusCode::NOT_FOUND,
            format!(
                "there is no such model; {} is served, version {version}",
                server.name
            ),
        ))
    }
}

async fn about_server() -> Json<Value> {
    Json(json!({
        "name": "bonfire",
        "version": env!("CARGO_PKG_VERSION"),
        "extensions": ["binary_tensor_data"],
    }))
}

async fn metadata(State(server): State<Server>, path: ModelPath) -> Result<Json<Value>, Problem> {
    let versions = requested_versions(&server, &path)?;
    Ok(Json(tensors::metadata(
        &server.name,
        &versions.current.model,
    )))
}

async fn server_ready(State(server): State<Server>) -> Response {
    readiness(&server, json!({}))
}

async fn ready(State(server): State<Server>, path: ModelPath) -> Result<Response, Problem> {
    requested_versions(&server, &path)?;
    Ok(readiness(&server, json!({ "name": &*server.name })))
}

/// Responds with `document`, and whether the server is ready.
fn readiness(server: &Server, mut document: Value) -> Response {
    let is_ready = server.is_ready();
    document["ready"] = json!(is_ready);
    if is_ready {
        return Json(document).into_response();
    }
    document["error"] = json!("the server is stopping");
    (StatusCode::SERVICE_UNAVAILABLE, Json(document)).into_response()
}

async fn infer(
    State(server): State<Server>,
    path: ModelPath,
    headers: HeaderMap,
    Unpacked(body): Unpacked,
) -> Result<Response, Problem> {
    let versions = requested_versions(&server, &path)?;
    let length = headers
        .get(JSON_LENGTH)
        .and_then(|v| v.to_str().ok()?.parse().ok());
    let current = &versions.current.model;
    let request =
        tensors::read::read(&body, length, &current.columns).map_err(Problem::bad_request)?;
    let rows = request.rows(current).map_err(Problem::bad_request)?;
    let prediction = versions.predict(rows).await?;
    if let Some(id) = request.id.as_ref().filter(|id| !id.is_empty()) {
        server.recent.put(id, &prediction);
    }
    let (body, length) = request
        .write(&server.name, &prediction)
        .map_err(Problem::bad_request)?;
    let mut response = body.into_response();
    let kind = match length {
        Some(length) => {
            response.headers_mut().insert(JSON_LENGTH, length.into());
            "application/octet-stream"
        }
        None => "application/json",
    };
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    Ok(response)
}
