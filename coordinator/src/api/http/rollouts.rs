//! `GET` and `POST /v1/rollouts/MODEL`: the gradual rollout of a new version of a model.

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use bonfire_proto::bodies::{RolloutChange, RolloutDocument};
use bonfire_records::{self as runs, RolloutWrite, Write};

use super::HttpError;
use crate::access::caller::caller;
use crate::access::permissions::Group;
use crate::api::auth::require;
use crate::api::context::Context;

pub(super) fn routes() -> Router<Context> {
    Router::new().route("/v1/rollouts/{model}", get(show).post(change))
}

async fn show(
    State(context): State<Context>,
    Path(model): Path<String>,
) -> Result<Json<RolloutDocument>, HttpError> {
    let rollout = context
        .runs
        .read(move |db| runs::rollout(db, &model))
        .await?;
    let time = context.milliseconds();
    Ok(Json(RolloutDocument {
        share: rollout.share(),
        checks: rollout.checks().into(),
        extended: rollout.is_extended(time),
        report_due: rollout.is_report_due(time),
        rollout,
    }))
}

async fn change(
    State(context): State<Context>,
    Path(model): Path<String>,
    Json(change): Json<RolloutChange>,
) -> Response {
    // Servers report counts and failures. All other changes need the permission of `Control`.
    let is_report = matches!(
        change,
        RolloutChange::Count { .. } | RolloutChange::Fail { .. }
    );
    if !is_report && let Err(error) = require(Group::Control, "changing a rollout") {
        return error.response(false);
    }
    apply(context, model, change).await.into_response()
}

async fn apply(
    context: Context,
    model: String,
    change: RolloutChange,
) -> Result<Json<RolloutDocument>, HttpError> {
    let time = context.milliseconds();
    let user = caller().unwrap_or_default();
    let model_name = model.clone();
    let write = match change {
        RolloutChange::Start {
            alias,
            version,
            steps,
            shadow,
            differ,
            step_time,
        } => RolloutWrite::Start {
            model,
            alias,
            version,
            steps,
            shadow,
            differ,
            step_time_ms: step_time,
            time,
            user,
        },
        RolloutChange::Count { version, counts } => RolloutWrite::Count {
            model,
            version,
            counts,
            time,
        },
        RolloutChange::Fail { version, error } => RolloutWrite::Fail {
            model,
            version,
            error,
            time,
        },
        RolloutChange::Act(action) => RolloutWrite::Act {
            model,
            action,
            time,
            user,
        },
    };
    context.runs.write(Write::Rollout(write)).await?;
    show(State(context), Path(model_name)).await
}
