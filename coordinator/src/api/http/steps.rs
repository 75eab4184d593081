//! The routes of pipelines: for the client that submits the steps, and for their hand-over jobs.

use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, Path, State};
use axum::routing::post;
use axum::{Json, Router};
use bonfire_domain::admission::Stage;
use bonfire_domain::messages::command::Command;
use bonfire_domain::spec::Spec;
use bonfire_domain::view::{StepRuns, StepRunsQuery, selector, step_runs};
use bonfire_proto::bodies::{ResumeBody, StepBody, StepRows};

use crate::access::caller::user;
use crate::api::commands::{CommandError, admit_spec, find};
use crate::api::context::Context;
use crate::api::inputs::NO_SUCH_SWEEP;
use crate::api::resumed_steps;
use crate::app::AppError;

/// Maximum size of a body. All steps of a pipeline become one entry of the log.
const BODY_BYTES_MAX: usize = 8 << 20;

pub(super) fn routes() -> Router<Context> {
    Router::new()
        .route("/v1/steps", post(submit))
        .route("/v1/steps/runs", post(runs))
        .route("/v1/steps/resume", post(resume))
        .route("/v1/steps/{name}/rows", post(set_rows))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
}

async fn submit(
    State(context): State<Context>,
    Json(bodies): Json<Vec<StepBody>>,
) -> Result<Json<Vec<String>>, CommandError> {
    let body = ResumeBody {
        steps: bodies,
        ..ResumeBody::default()
    };
    resumed_steps::apply(&context, body).await.map(Json)
}

async fn resume(
    State(context): State<Context>,
    Json(body): Json<ResumeBody>,
) -> Result<Json<Vec<String>>, CommandError> {
    resumed_steps::apply(&context, body).await.map(Json)
}

/// Returns the caller's earlier sweeps of the steps in a file.
async fn runs(
    State(context): State<Context>,
    Json(query): Json<StepRunsQuery>,
) -> Result<Json<StepRuns>, CommandError> {
    let owner = user();
    let cluster = context.app.snapshot().await?;
    let runs = tokio::task::spawn_blocking(move || step_runs(&cluster, owner.as_deref(), &query));
    Ok(Json(runs.await.map_err(|_| AppError::Stopping)?))
}

/// Called by a hand-over job when it has imported a step's rows. Stores their dataset version, and
/// the spec that the job has completed for these rows.
async fn set_rows(
    State(context): State<Context>,
    Path(name): Path<String>,
    Json(rows): Json<StepRows>,
) -> Result<Json<()>, CommandError> {
    let lookup = find(&context, move |cluster| {
        Ok(cluster
            .sweep(selector::sweep(cluster, &name)?)
            .map(|sweep| (sweep.id, Arc::clone(&sweep.spec))))
    });
    let (sweep, stored_spec) = lookup.await?.ok_or(NO_SUCH_SWEEP)?;
    let sent_spec = Spec::from_canonical(&rows.spec).map_err(CommandError::invalid)?;

    // The job must not change the resources and limits: only the stored values were checked against
    // the owner's permissions, at submission.
    let spec = Spec {
        program: None,
        trials: stored_spec.trials,
        resources: stored_spec.resources.clone(),
        limits: stored_spec.limits,
        tracking: stored_spec.tracking.clone(),
        step: stored_spec.step.clone(),
        ..sent_spec
    };

    let admitted = admit_spec(&context, spec, Stage::Completed, Some(rows.dataset)).await?;
    let spec = admitted.spec.canonical();

    context
        .app
        .propose(Command::SetStepRows {
            sweep,
            before: rows.before,
            spec,
            dataset: rows.dataset,
        })
        .await?;
    Ok(Json(()))
}
