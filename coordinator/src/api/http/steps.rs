//! The routes of pipelines: for the client that submits the steps, for their hand-over jobs, and
//! for workers that need their inputs.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use bonfire_domain::TrialId;
use bonfire_domain::admission::Stage;
use bonfire_domain::cluster::input_folder::InputFolder;
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::effect::Refusal;
use bonfire_domain::spec::{STEPS_MAX, Spec};
use bonfire_domain::view::selector;
use bonfire_proto::bodies::{StepBody, StepRows};
use bonfire_proto::wire::Submit;

use super::asks::command_error;
use crate::api::commands::{CommandError, check_completed, find};
use crate::api::context::Context;
use crate::api::steps;
use crate::app::AppError;
use crate::config::store::StoreFault;
use crate::controllers::admission::admit;

/// Maximum size of a body. All steps of a pipeline become one entry of the log.
const BODY_BYTES_MAX: usize = 8 << 20;
const NO_SUCH_SWEEP: AppError = AppError::Refused(Refusal::NoSuchSweep);

pub(super) fn routes() -> Router<Context> {
    Router::new()
        .route("/v1/steps", post(submit))
        .route("/v1/steps/{name}/rows", post(set_rows))
        .route("/v1/inputs", post(inputs))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
}

impl IntoResponse for CommandError {
    fn into_response(self) -> Response {
        command_error(&self)
    }
}

async fn submit(
    State(context): State<Context>,
    Json(bodies): Json<Vec<StepBody>>,
) -> Result<Json<Vec<String>>, CommandError> {
    if bodies.len() > STEPS_MAX {
        return Err(CommandError::InvalidRequest(format!(
            "a pipeline may have at most {STEPS_MAX} steps"
        )));
    }

    let mut requests = Vec::new();
    for body in bodies {
        let request = Submit {
            request_id: body.request,
            name: body.name,
            spec: body.spec,
            dataset: body.dataset,
            fixed_name: false,
            origin: body.origin,
        };
        check_completed(&context, &request)
            .await
            .map_err(|error| steps::with_step_name(&request.name, error))?;
        requests.push(request);
    }

    steps::submit(&context, &requests).await.map(Json)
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
    let sent_spec = Spec::from_canonical(&rows.spec)
        .map_err(|error| CommandError::InvalidRequest(error.to_string()))?;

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

    let admitted = admit(
        &context.app,
        &context.pools,
        spec,
        Stage::Completed,
        Some(rows.dataset),
    )
    .await?;
    let spec = admitted.map_err(CommandError::Problems)?.spec.canonical();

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

/// Returns the input folder of a trial. The inner error says which input has no files.
async fn inputs(
    State(context): State<Context>,
    Json(trial): Json<TrialId>,
) -> Result<Json<Result<InputFolder, String>>, CommandError> {
    let id = context.restore_mark.trial(trial).sweep;
    let inputs = context
        .app
        .read(move |view| Some(view.cluster.sweep(id)?.inputs().clone()))
        .await?
        .ok_or(NO_SUCH_SWEEP)?;

    let packed: Vec<_> = inputs
        .values()
        .flat_map(|input| &input.trials)
        .flat_map(|trial| &trial.outputs)
        .filter_map(|set| Some(set.packed.as_ref()?.manifest))
        .collect();
    let mut manifests = BTreeMap::new();
    for blob in packed {
        manifests.insert(
            blob.digest,
            context
                .blobs
                .manifest(blob)
                .await
                .map_err(StoreFault::unavailable)?,
        );
    }

    let folder = tokio::task::spawn_blocking(move || InputFolder::of(&inputs, &manifests));
    Ok(Json(folder.await.map_err(|_| AppError::Stopping)?))
}
