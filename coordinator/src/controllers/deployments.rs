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
const ROUND_PAUSE: Duration = Duration::from_millis(250);

/// Runs until the coordinator stops or no longer leads. The servers keep running, and the next
/// leader finds them.
pub(crate) async fn run(app: App, runs: Runs, replicas: Replicas, stop: CancellationToken) {
    let rounds = async {
        loop {
            match round(&app, &runs, &replicas).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "cannot look after the deployments now"),
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    };
    stop.run_until_cancelled(rounds).await;
}

/// One reconcile pass: takes the next step of each deployment. Returns whether any step was taken.
async fn round(
    app: &App,
    runs: &Runs,
    replicas: &Replicas,
) -> Result<bool, Box<dyn Error + Send + Sync>> {
    let stored = runs.read(bonfire_records::deployments).await?;
    let names = |view: &View<'_>| {
        let names = view
            .leader
            .into_iter()
            .flat_map(|leader| leader.deployments());
        let all: BTreeMap<String, Option<DesiredReplicas>> =
            names.map(|name| (name.clone(), None)).collect();
        (all, view.is_for_command)
    };
    let (mut all, is_for_command) = app.read_local(names).await?;

    for one in stored {
        match DesiredReplicas::read(&one.name, &one.spec) {
            // The workers of a command such as `run` are only for that command's sweep.
            Ok(wanted) if wanted.replicas == 0 || !is_for_command => {
                all.insert(one.name, Some(wanted))
            }
            _ => all.remove(&one.name),
        };
    }

    let mut has_acted = false;
    for (name, wanted) in all {
        if let Some(command) = review(app, replicas, name, wanted).await?.command {
            match app.propose(command).await {
                Ok(_) => has_acted = true,
                Err(AppError::Refused(refusal)) => tracing::debug!(%refusal, "a step is outdated"),
                Err(error) => return Err(error.into()),
            }
        }
    }

    Ok(has_acted)
}

/// Compares the servers of a deployment with its desired replicas.
pub(crate) async fn review(
    app: &App,
    replicas: &Replicas,
    name: String,
    wanted: Option<DesiredReplicas>,
) -> Result<Review, AppError> {
    let replicas = replicas.clone();
    let found = app.read_local(move |view| {
        let announced = replicas.announced(&name, view.time.now.0);
        let time = view.time;
        let cluster = view.cluster;
        Some(
            view.leader?
                .review(time, cluster, &name, wanted.as_ref(), &announced),
        )
    });
    found.await?.ok_or(AppError::NotLeader)
}
