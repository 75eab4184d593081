//! `GET` and `POST /v1/rollouts/MODEL`: the gradual rollout of a new version of a model.

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use bonfire_records::{self as runs, Counts, RolloutWrite, Write};
use serde::Deserialize;
use serde_json::{Value, json};

use super::HttpError;
use crate::access::caller::caller;
use crate::access::permissions::Group;
use crate::api::auth::require;
use crate::api::context::Context;

pub(super) fn routes() -> Router<Context> {
    Router::new().route("/v1/rollouts/{model}", get(show).post(change))
}

/// The body of a `POST` request.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
enum Change {
    Start {
        alias: String,
        version: i64,
        steps: Vec<u8>,
        #[serde(default)]
        shadow: bool,
        differ: f64,
        /// In milliseconds.
        step_time: Option<i64>,
    },
    /// The counts that a server reports.
    Count { version: i64, counts: Counts },
    /// A server cannot start the new version.
    Fail { version: i64, error: String },
    /// An action of a user.
    Act(String),
}

async fn show(
    State(context): State<Context>,
    Path(model): Path<String>,
) -> Result<Json<Value>, HttpError> {
    let read = context.runs.read(move |db| runs::rollout(db, &model));
    let rollout = read.await?;
    let mut document = json!(rollout);
    document["share"] = json!(rollout.share());
    document["checks"] = json!(rollout.checks());
    let time = context.milliseconds();
    document["extended"] = json!(rollout.is_extended(time));
    document["report_due"] = json!(rollout.is_report_due(time));
    Ok(Json(document))
}

async fn change(
    State(context): State<Context>,
    Path(model): Path<String>,
    Json(change): Json<Change>,
) -> Response {
    if !matches!(change, Change::Count { .. } | Change::Fail { .. })
        && let Err(error) = require(Group::Control, "changing a rollout")
    {
        return error.response(false);
    }
    apply(context, model, change).await.into_response()
}

async fn apply(context: Context, model: String, change: Change) -> Result<Json<Value>, HttpError> {
    let time = context.milliseconds();
    let (user, model_name) = (caller().unwrap_or_default(), model.clone());
    let write = match change {
        Change::Start {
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
        Change::Count { version, counts } => RolloutWrite::Count {
            model,
            version,
            counts,
            time,
        },
        Change::Fail { version, error } => RolloutWrite::Fail {
            model,
            version,
            error,
            time,
        },
        Change::Act(action) => RolloutWrite::Act {
            model,
            action,
            time,
            user,
        },
    };
    context.runs.write(Write::Rollout(write)).await?;
    show(State(context), Path(model_name)).await
}
