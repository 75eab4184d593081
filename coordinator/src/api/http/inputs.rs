//! The routes for the inputs of steps: for the workers that need the inputs, and for clients that
//! compare them.

use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use bonfire_domain::TrialId;
use bonfire_domain::cluster::input_folder::{InputContent, InputFolder, InputQuery};
use bonfire_domain::search::Assignment;

use crate::api::commands::CommandError;
use crate::api::context::Context;
use crate::api::inputs::{self, NO_SUCH_SWEEP};

pub(super) fn routes() -> Router<Context> {
    Router::new()
        .route("/v1/inputs", post(folder))
        .route("/v1/inputs/values", post(values))
        .route("/v1/steps/content", post(content))
}

/// Returns the input folder of a trial. The inner error says which files an input lacks.
async fn folder(
    State(context): State<Context>,
    Json(trial): Json<TrialId>,
) -> Result<Json<Result<InputFolder, String>>, CommandError> {
    let id = context.restore_mark.trial(trial).sweep;
    inputs::folder(&context, id).await.map(Json)
}

/// Returns the values for a trial's placeholders, such as `inputs.winner.lr`.
async fn values(
    State(context): State<Context>,
    Json(trial): Json<TrialId>,
) -> Result<Json<Assignment>, CommandError> {
    let id = context.restore_mark.trial(trial).sweep;
    let values = context
        .app
        .read(move |view| Some(view.cluster.sweep(id)?.input_values()));
    Ok(Json(values.await?.ok_or(NO_SUCH_SWEEP)?))
}

async fn content(
    State(context): State<Context>,
    Json(query): Json<InputQuery>,
) -> Result<Json<InputContent>, CommandError> {
    inputs::content(&context, query).await.map(Json)
}
