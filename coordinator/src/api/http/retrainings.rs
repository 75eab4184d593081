//! `/v1/deployments/NAME/retrainings`: users start a retraining, and its jobs send their results.

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use bonfire_domain::leader::retraining::{JobResult, Retraining};
use bonfire_records::{self as runs, Code, Refusal, RunsError};
use http::StatusCode;
use serde_json::json;

use super::{HttpError, error_response};
use crate::api::context::Context;
use crate::controllers::retraining::Stored;

pub(super) fn routes() -> Router<Context> {
    Router::new()
        .route("/v1/deployments/{name}/retrainings", post(start))
        .route("/v1/deployments/{name}/retrainings/{number}", post(report))
}

async fn read(context: &Context, name: String) -> Result<Stored, RunsError> {
    let read = move |db: &_| Stored::read(db, runs::deployment(db, &name)?);
    context.runs.read(read).await
}

fn invalid(message: String) -> HttpError {
    let code = Code::Invalid;
    RunsError::from(Refusal { code, message }).into()
}

/// Starts a retraining and returns it. If a retraining is already producing a new version, returns
/// that retraining instead.
async fn start(
    State(context): State<Context>,
    Path(name): Path<String>,
) -> Result<Json<Retraining>, HttpError> {
    loop {
        let stored = read(&context, name.clone()).await?;
        let deployment = &stored.deployment;
        let rollout = stored.rollout.as_ref();
        let model = &deployment.model;
        if deployment.retrain.is_none() {
            return Err(invalid(format!(
                "{name} has no spec for retraining: add monitor: {{ on_drift: {{ run: SPEC }} }} to its file, and apply it"
            )));
        }

        let is_open =
            |rollout: &&bonfire_domain::leader::retraining::Rollout| rollout.end.is_none();
        if let Some(rollout) = rollout
            .filter(is_open)
            .filter(|_| deployment.spec.selector().is_some())
        {
            let version = rollout.version;
            return Err(invalid(format!(
                "version {version} of {model} is being rolled out: wait until the rollout has ended, or end it with bonfire rollout abort {model}"
            )));
        }

        let Some(wanted) = stored.wanted("command", context.milliseconds()) else {
            return Ok(Json(stored.retrainings.last().cloned().unwrap_or_default()));
        };
        if stored.write(&context.runs, wanted.clone(), None).await? {
            return Ok(Json(wanted));
        }
    }
}

/// Stores the result of a job, unless the retraining already has that result or has ended.
async fn report(
    State(context): State<Context>,
    Path((name, number)): Path<(String, u32)>,
    Json(result): Json<JobResult>,
) -> Result<Response, HttpError> {
    // If the store is unreachable, that may be why the job failed, whatever the error says. The
    // result is then refused, and the job does its work again. A notice about the store is not
    // enough evidence, because a notice also stays while deletions are refused, or while a single
    // client has a problem.
    if matches!(result, JobResult::Failed(_))
        && let Some(store) = &context.blobs.store
        && !store.is_reachable().await
    {
        let text = "the retraining waits for the store";
        return Ok(error_response(StatusCode::SERVICE_UNAVAILABLE, text));
    }

    loop {
        let stored = read(&context, name.clone()).await?;
        let last = stored
            .retrainings
            .last()
            .filter(|last| last.number == number);
        let next = last.and_then(|last| last.accept(result.clone(), context.milliseconds()));
        let Some(next) = next else {
            return Ok(Json(json!({})).into_response());
        };
        if stored.write(&context.runs, next, None).await? {
            return Ok(Json(json!({})).into_response());
        }
    }
}
