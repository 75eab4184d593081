//! `/v1/deployments/NAME/retrainings`: users start a retraining, and its jobs send their results.

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use bonfire_domain::leader::retraining::{JobResult, Retraining};
use bonfire_records::{self as runs, RunsError};
use http::StatusCode;
use serde_json::json;

use super::{HttpError, error_response, invalid};
use crate::api::context::Context;
use crate::controllers::retraining::StoredDeployment;

pub(super) fn routes() -> Router<Context> {
    Router::new()
        .route("/v1/deployments/{name}/retrainings", post(start))
        .route("/v1/deployments/{name}/retrainings/{number}", post(report))
}

async fn read(context: &Context, name: String) -> Result<StoredDeployment, RunsError> {
    let read = move |db: &_| StoredDeployment::read(db, runs::deployment(db, &name)?);
    context.runs.read(read).await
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
        let model = &deployment.model;
        if deployment.retrain.is_none() {
            return Err(invalid(format!(
                "{name} has no spec for retraining: add monitor: {{ on_drift: {{ run: SPEC }} }} to its file, and apply it"
            )));
        }

        if let Some(rollout) = &stored.rollout
            && rollout.end.is_none()
            && deployment.spec.selector().is_some()
        {
            let version = rollout.version;
            return Err(invalid(format!(
                "version {version} of {model} is being rolled out: wait until the rollout has ended, or end it with bonfire rollout abort {model}"
            )));
        }

        let Some(retraining) = stored.wanted("command", context.milliseconds()) else {
            return Ok(Json(stored.retrainings.last().cloned().unwrap_or_default()));
        };
        if stored
            .write(&context.runs, retraining.clone(), None)
            .await?
        {
            return Ok(Json(retraining));
        }
    }
}

/// Stores the result of a job, unless the retraining already has that result or has ended.
async fn report(
    State(context): State<Context>,
    Path((name, number)): Path<(String, u32)>,
    Json(result): Json<JobResult>,
) -> Result<Response, HttpError> {
    // If the object store is unreachable, that may be why the job failed, whatever the error says.
    // The result is then refused, and the job does its work again.
    //
    // The object store is probed, because its health notice proves too little: the notice also
    // stays while deletions are refused, or while a single client has a problem.
    if matches!(result, JobResult::Failed(_))
        && let Some(store) = &context.blobs.store
        && !store.is_reachable().await
    {
        let text = "the retraining waits for the store";
        return Ok(error_response(StatusCode::SERVICE_UNAVAILABLE, text));
    }

    loop {
        let stored = read(&context, name.clone()).await?;
        let updated = stored
            .retrainings
            .last()
            .filter(|last| last.number == number)
            .and_then(|last| last.accept(result.clone(), context.milliseconds()));
        let Some(updated) = updated else {
            return Ok(Json(json!({})).into_response());
        };
        if stored.write(&context.runs, updated, None).await? {
            return Ok(Json(json!({})).into_response());
        }
    }
}
