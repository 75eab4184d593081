//! Refuses to delete what a deployment needs, or results that exist nowhere else.
//! `http/datasets.rs` has the first check for datasets and feature views.

use bonfire_domain::SweepId;
use bonfire_domain::leader::retraining::Retraining;
use bonfire_domain::messages::effect::Refusal;
use bonfire_records::{self as runs, RunsError, Write};

use crate::api::commands::CommandError;
use crate::api::context::Context;
use crate::api::documents::sweep_name;
use crate::tracking::runs::Runs;

/// Checks that a write to the model registry, or to the artifacts of runs, removes nothing that a
/// deployment needs.
pub(crate) async fn check_write(database: &Runs, write: &Write) -> Result<(), RunsError> {
    let write = write.clone();
    database
        .read(move |db| runs::check_not_needed(db, &write))
        .await
}

/// Checks that a sweep, or one of its checkpoints, may be deleted. Deletion is refused while a
/// retraining still has to compare or register the sweep's model.
pub(crate) async fn check_sweep(context: &Context, id: SweepId) -> Result<(), CommandError> {
    let name = context
        .app
        .read_local(move |view| sweep_name(view.cluster, id))
        .await?;

    // If the database is unreadable, allow the deletion: users must still be able to free space.
    let deployments = context.runs.read(runs::deployments).await;
    for deployment in deployments.unwrap_or_default() {
        if let Some(last) = Retraining::read_all(&deployment.retrainings).pop()
            && !last.has_ended()
            && last.version.is_none()
            && last
                .sweep
                .iter()
                .chain(&last.refit)
                .any(|sweep| *sweep == name)
        {
            let deployment = deployment.name;
            return Err(CommandError::InvalidRequest(format!(
                "the deployment {deployment} needs the model of {name} for its retraining: wait until that has ended"
            )));
        }
    }

    Ok(())
}

/// Checks that the fleet has stored all outputs of a sweep that has ended.
pub(crate) async fn check_stored(context: &Context, id: SweepId) -> Result<(), CommandError> {
    let refusal = context.app.read(move |view| {
        let sweep = view.cluster.sweep(id).filter(|it| it.state.is_terminal())?;
        let (number, note) = sweep.first_left_on_worker()?;
        Some(format!(
            "{}/{number} has outputs that only a worker has: {note}. Copy what you need, and add --force to delete them",
            sweep.name
        ))
    });
    refusal
        .await?
        .map(CommandError::InvalidRequest)
        .map_or(Ok(()), Err)
}

/// Checks that the MLflow server has all results of a sweep, if the sweep is meant for a server.
pub(crate) async fn check_sent(context: &Context, id: SweepId) -> Result<(), CommandError> {
    let cluster = context
        .app
        .read(move |view| view.cluster.excerpt(id))
        .await?;
    let document = context.mlflow.document(&cluster, id).await;
    let (Some(sweep), Some(document)) = (cluster.sweep(id), document) else {
        return Ok(());
    };

    // Not left to the command itself, because the sweep may end before that is applied.
    if !sweep.state.is_terminal() {
        let refusal = Refusal::wrong_state(sweep.state.name(), "delete");
        return Err(CommandError::refused(refusal, false));
    }

    let has_trials = sweep.counts().values().any(|count| *count > 0);
    if has_trials && !document.complete {
        return Err(CommandError::InvalidRequest(format!(
            "{} lacks a part of its results: send them with bonfire sweep send {}, or add --force to delete their only copy",
            document.server, sweep.name
        )));
    }
    Ok(())
}
