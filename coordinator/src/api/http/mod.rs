//! The HTTP interface: health, metrics, JSON documents, blobs, MLflow's API and the web interface.

mod asks;
pub(crate) mod blobs;
mod bundles;
pub(crate) mod claims;
mod comparison;
mod coordinators;
mod datasets;
mod deleted_sweeps;
mod downloads;
mod features;
mod inputs;
mod mlflow;
mod monitoring;
mod outputs;
pub(crate) mod pages;
mod provenance;
mod ranges;
mod retrainings;
mod rollouts;
mod runs;
pub(crate) mod serving;
mod sources;
mod steps;
mod stored_blobs;
pub(super) mod submit;
mod tell_body;

use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bonfire_proto::bodies::ErrorBody;
use bonfire_proto::client::{Cause, NO_LEADER};
use bonfire_records::{Code, Refusal, RunsError};
use bytes::Bytes;
use http::{HeaderMap, StatusCode, Uri, header};
use tokio_stream::StreamExt;
use tonic::Status;

use crate::api::auth::is_grpc;
use crate::api::context::Context;
use crate::api::documents::{DocumentError, StreamedDocument};
use crate::app::AppError;
use crate::blobs::store::Store;

/// All routes except those of gRPC. Each route needs a row in `permissions.rs`.
pub(crate) fn routes(store: Option<&Store>) -> Router<Context> {
    let blob_routes = match store {
        Some(store) => stored_blobs::routes(store),
        None => outputs::blob_routes(),
    };
    let post_routes = post(asks::post).layer(DefaultBodyLimit::max(asks::BODY_BYTES_MAX));
    Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .route("/metrics", get(scrape))
        .merge(blob_routes)
        .merge(bundles::routes())
        .merge(comparison::routes())
        .merge(coordinators::routes())
        .merge(downloads::routes())
        .merge(mlflow::routes())
        .merge(outputs::routes())
        .merge(pages::routes())
        .merge(provenance::routes())
        .merge(ranges::routes())
        .merge(retrainings::routes())
        .merge(rollouts::routes())
        .merge(runs::routes())
        .merge(monitoring::routes())
        .merge(serving::routes())
        .merge(sources::routes())
        .merge(steps::routes())
        .merge(inputs::routes())
        .merge(features::routes())
        .merge(datasets::routes())
        .route("/v1/sweeps", get(document).post(submit::post))
        .route("/v1/{*path}", get(document).merge(post_routes))
}

/// Responds with 404 to unknown paths. Must be added after all routers are merged, because tonic's
/// own fallback responds with 200.
pub(crate) async fn not_found(headers: HeaderMap) -> Response {
    if is_grpc(&headers) {
        return Status::unimplemented("no such service").into_http();
    }
    (StatusCode::NOT_FOUND, "no such page\n").into_response()
}

/// The response of a coordinator that knows no leader. `None` if the coordinator should close the
/// connection, so that the client tries another coordinator.
pub(crate) fn without_leader(request: &Request) -> Option<Response> {
    let is_health_check = matches!(request.uri().path(), "/healthz" | "/readyz");
    if is_health_check || is_grpc(request.headers()) {
        Some(unavailable(request, Cause::NoLeader, NO_LEADER))
    } else {
        None
    }
}

/// The response of a coordinator that runs, but cannot serve a request at present.
pub(crate) fn unavailable(request: &Request, cause: Cause, reason: &str) -> Response {
    if is_grpc(request.headers()) {
        return cause.status(reason).into_http();
    }
    match request.uri().path() {
        "/healthz" => "ok\n".into_response(),
        _ => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response(),
    }
}

/// An error as JSON.
fn error_response(code: StatusCode, text: impl ToString) -> Response {
    (code, Json(ErrorBody::new(text.to_string()))).into_response()
}

fn failed(error: impl ToString) -> Response {
    error_response(StatusCode::INTERNAL_SERVER_ERROR, error)
}

/// An error from the runs database, as an HTTP response.
#[derive(derive_more::From)]
struct HttpError(RunsError);

fn invalid(message: String) -> HttpError {
    let code = Code::Invalid;
    HttpError(Refusal { code, message }.into())
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let code = match &self.0 {
            RunsError::Refused(refusal) if refusal.code == Code::NotFound => StatusCode::NOT_FOUND,
            RunsError::Refused(refusal) if refusal.code == Code::Forbidden => StatusCode::FORBIDDEN,
            RunsError::Refused(_) => StatusCode::BAD_REQUEST,
            RunsError::Database(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        error_response(code, self.0)
    }
}

async fn ready(State(context): State<Context>) -> Response {
    match context.health.problems() {
        None => "ready\n".into_response(),
        Some(text) => (StatusCode::SERVICE_UNAVAILABLE, format!("{text}\n")).into_response(),
    }
}

async fn scrape(State(context): State<Context>) -> Response {
    const TEXT: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    match context.scrape().await {
        Ok(text) => ([(header::CONTENT_TYPE, TEXT)], text).into_response(),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")).into_response(),
    }
}

/// Documents up to this size are sent at once, with their length. Longer documents are streamed.
const BUFFERED_BYTES_MAX: usize = 1 << 20;

async fn document(State(context): State<Context>, uri: Uri) -> Response {
    let path = uri.path_and_query().map_or(uri.path(), |p| p.as_str());
    match body(&context, path).await {
        Ok((revision, body)) => {
            let content_type = (header::CONTENT_TYPE, "application/json".to_owned());
            let revision = (header::ETAG, format!("\"{revision}\""));
            ([content_type, revision], body).into_response()
        }
        Err(error) => document_error(error),
    }
}

fn document_error(error: DocumentError) -> Response {
    let code = match &error {
        DocumentError::NotFound(_) => StatusCode::NOT_FOUND,
        DocumentError::InvalidRequest(_) => StatusCode::BAD_REQUEST,
        DocumentError::Failed(_) => StatusCode::INTERNAL_SERVER_ERROR,
        DocumentError::App(AppError::Busy) => StatusCode::TOO_MANY_REQUESTS,
        DocumentError::App(_) => StatusCode::SERVICE_UNAVAILABLE,
    };
    error_response(code, error)
}

/// The body of a document, and the log index of the state that the document shows. Long lists are
/// generated while they are sent.
async fn body(context: &Context, path: &str) -> Result<(u64, Body), DocumentError> {
    let mut chunks = StreamedDocument::open(context, path).await?;
    let revision = chunks.revision;
    let (head, is_complete) = chunks.join(BUFFERED_BYTES_MAX).await?;
    if is_complete {
        return Ok((revision, head.into()));
    }

    // `head` is a JSON list without its closing bracket. Each further chunk is a whole list, so its
    // brackets are removed.
    let tail = chunks.stream().map(|chunk| {
        let chunk = chunk?;
        Ok::<Bytes, DocumentError>([b",", &chunk[1..chunk.len() - 1]].concat().into())
    });
    let end = Ok(Bytes::from_static(b"]"));
    let json = tokio_stream::once(Ok(head))
        .chain(tail)
        .chain(tokio_stream::once(end));
    Ok((revision, Body::from_stream(json)))
}
