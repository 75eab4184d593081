//! The controller that reconciles the servers of all deployments with their desired state.
//! [`bonfire_domain::leader::deployment`] decides; this module proposes the resulting commands.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use bonfire_domain::leader::Review;
use bonfire_domain::leader::deployment::DesiredReplicas;
use tokio_util::sync::CancellationToken;

use super::replicas::Replicas;
use crate::app::{App, AppError, View};
use crate::tracking::runs::Runs;

/// Pause after a reconcile pass that found nothing to do.
const RECONCILE_PAUSE: Duration = Duration::from_millis(250);

/// Runs until the coordinator stops or no longer leads. The servers keep running, and the next
/// leader finds them.
pub(crate) async fn run(app: App, runs: Runs, replicas: Replicas, stop: CancellationToken) {
    let reconcile_loop = async {
        loop {
            match reconcile(&app, &runs, &replicas).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "cannot look after the deployments now"),
            }
            tokio::time::sleep(RECONCILE_PAUSE).await;
        }
    };
    stop.run_until_cancelled(reconcile_loop).await;
}

/// One reconcile pass: takes the next step of each deployment. Returns whether any step was taken.
async fn reconcile(
    app: &App,
    runs: &Runs,
    replicas: &Replicas,
) -> Result<bool, Box<dyn Error + Send + Sync>> {
    let stored = runs.read(bonfire_records::deployments).await?;
    // The deployments that may have servers. One whose value stays `None` has been deleted.
    let read_deployments = |view: &View<'_>| {
        let desired: BTreeMap<String, Option<DesiredReplicas>> = view
            .leader
            .into_iter()
            .flat_map(|leader| leader.deployments())
            .map(|name| (name.clone(), None))
            .collect();
        (desired, view.is_for_command)
    };
    let (mut desired_by_name, is_for_command) = app.read_local(read_deployments).await?;

    for deployment in stored {
        match DesiredReplicas::read(&deployment.name, &deployment.spec) {
            // The workers of a CLI command such as `bonfire run` are only for that command's sweep.
            // So such a coordinator skips deployments that want servers.
            Ok(desired) if desired.replicas == 0 || !is_for_command => {
                desired_by_name.insert(deployment.name, Some(desired))
            }
            _ => desired_by_name.remove(&deployment.name),
        };
    }

    let mut has_acted = false;
    for (name, desired) in desired_by_name {
        if let Some(command) = review(app, replicas, name, desired).await?.command {
            match app.propose(command).await {
                Ok(_) => has_acted = true,
                Err(AppError::Refused(refusal)) => tracing::debug!(%refusal, "a step is outdated"),
                Err(error) => return Err(error.into()),
            }
        }
    }

    Ok(has_acted)
}

/// Compares the servers of a deployment with its desired replicas. `desired` is `None` for a
/// deleted deployment.
pub(crate) async fn review(
    app: &App,
    replicas: &Replicas,
    name: String,
    desired: Option<DesiredReplicas>,
) -> Result<Review, AppError> {
    let replicas = replicas.clone();
    app.read_local(move |view| {
        let announced = replicas.announced(&name, view.time.now.0);
        let leader = view.leader?;
        Some(leader.review(view.time, view.cluster, &name, desired.as_ref(), &announced))
    })
    .await?
    .ok_or(AppError::NotLeader)
}
