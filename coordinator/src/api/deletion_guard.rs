//! Refuses to delete anything that a deployment needs. `http/datasets.rs` has this check for
//! datasets and feature views.

use bonfire_domain::SweepId;
use bonfire_domain::leader::retraining::Retraining;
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
