//! MLflow's REST API, so that MLflow's clients can use the coordinator as their server.
//!
//! The response to an invalid request must not have status 500 or 429, because clients would repeat
//! the request for minutes.

mod arguments;
mod artifacts;
mod calls;
mod models;
pub(super) mod redaction;
mod stored_files;

use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use bonfire_proto::bodies::{ErrorBody, ErrorCode};
use bonfire_records::{Code, RunsError, Write};
use http::{Method, StatusCode, Uri};
use serde_json::{Value, json};

use crate::api::context::Context;
use arguments::{Arguments, MetricsBatch};
use calls::Call;

const API: &str = "/api/2.0/mlflow/";
/// Maximum size of a body. MLflow allows 16 MB for the description of a dataset alone.
const BODY_BYTES_MAX: usize = 32 << 20;

pub(super) fn routes() -> Router<Context> {
    Router::new()
        .route("/api/2.0/mlflow/{*call}", any(handle))
        .route("/api/3.0/mlflow/server-info", get(server_info))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .merge(artifacts::routes())
}

/// An error response with one of MLflow's error codes.
#[derive(Debug)]
pub(super) struct Failure {
    status: StatusCode,
    code: ErrorCode,
    message: String,
}

impl Failure {
    fn invalid(message: impl Into<String>) -> Failure {
        Failure {
            status: StatusCode::BAD_REQUEST,
            code: ErrorCode::InvalidParameterValue,
            message: message.into(),
        }
    }
}

impl From<RunsError> for Failure {
    fn from(error: RunsError) -> Failure {
        let (status, code) = match &error {
            RunsError::Refused(refusal) => match refusal.code {
                Code::NotFound => (StatusCode::NOT_FOUND, ErrorCode::ResourceDoesNotExist),
                Code::Exists => (StatusCode::BAD_REQUEST, ErrorCode::ResourceAlreadyExists),
                Code::Forbidden => (StatusCode::FORBIDDEN, ErrorCode::PermissionDenied),
                Code::Invalid => (StatusCode::BAD_REQUEST, ErrorCode::InvalidParameterValue),
            },
            // Clients repeat the request. The usual reason is a full disk.
            RunsError::Database(_) => (
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::TemporarilyUnavailable,
            ),
        };
        let message = error.to_string();
        Failure {
            status,
            code,
            message,
        }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let body = ErrorBody::mlflow(self.code, self.message);
        (self.status, axum::Json(body)).into_response()
    }
}

async fn server_info() -> axum::Json<Value> {
    axum::Json(json!({ "multipart_uploads_enabled": false, "multipart_downloads_enabled": false }))
}

async fn handle(
    State(context): State<Context>,
    method: Method,
    uri: Uri,
    body: Bytes,
) -> Result<axum::Json<Value>, Failure> {
    let result = answer(&context, &method, &uri, &body).await;
    if !matches!(&result, Err(failure) if failure.status == StatusCode::NOT_FOUND) {
        return result;
    }
    // Each trial is mirrored as a run, and the missing run may be a trial that is not mirrored yet.
    // So update the mirror and try again. If the update fails, the response is 404 again.
    let _ = context.trial_runs.update(Duration::ZERO).await;
    answer(&context, &method, &uri, &body).await
}

async fn answer(
    context: &Context,
    method: &Method,
    uri: &Uri,
    body: &Bytes,
) -> Result<axum::Json<Value>, Failure> {
    let name = uri.path().strip_prefix(API).unwrap_or_default().to_owned();
    if name == "runs/log-batch"
        && let Ok(MetricsBatch { run_id, metrics }) = serde_json::from_slice(body)
    {
        let parameters = Vec::new();
        let tags = Vec::new();
        let write = Write::Log {
            run: run_id,
            metrics,
            parameters,
            tags,
        };
        context.runs.write(write).await?;
        return Ok(axum::Json(json!({})));
    }

    let arguments = Arguments::read(method, uri, body)?;
    let now = context.milliseconds();
    let request = Call {
        runs: &context.runs,
        arguments,
        now,
    };
    let parts: Vec<&str> = name.split('/').collect();
    let reads_runs = matches!(
        parts.as_slice(),
        ["experiments" | "runs", "get" | "get-by-name" | "search"]
    );
    if reads_runs {
        context.trial_runs.update_for_reading().await?;
    }

    let response = match (method.as_str(), parts.as_slice()) {
        (method, ["experiments", call]) => request.experiments(method, call).await?,
        ("GET", ["metrics", "get-history"]) => request.history(context).await?,
        ("GET", ["artifacts", "list"]) => request.files().await?,
        (method, ["runs", call]) => request.runs(method, call).await?,
        (method, ["logged-models", rest @ ..]) => request.logged_models(method, rest).await?,
        (method, ["registered-models", call]) => request.models(method, call).await?,
        (method, ["model-versions", call]) => request.versions(method, call).await?,
        _ => None,
    };

    response.map(axum::Json).ok_or_else(|| Failure {
        status: StatusCode::NOT_FOUND,
        code: ErrorCode::EndpointNotFound,
        message: format!("bonfire does not support MLflow's call {method} {name}"),
    })
}
