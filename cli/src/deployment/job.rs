//! `deployment job`: the parts of a retraining that need rows or weights. The leader starts it as a
//! trial.

mod choose;
pub(super) mod held_out;
mod judge;

use std::time::Duration;

use bonfire_client::{Client, Error, ErrorKind};
use bonfire_domain::leader::retraining::{JobResult, Retraining, RetrainingTask};
use bonfire_proto::bodies::{Deployment, DeploymentDocument};
use bonfire_serving::model::{TrainedModel, registered};
use http::Method;
use tokio_util::sync::CancellationToken;

use super::api_path;
use crate::model;
use crate::output::errors::{Exit, Outcome, with_hint};
use crate::output::{REPORTER, note};

/// A job that fails this often while the coordinator and its store answer ends the retraining.
const FAILURES_MAX: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Works until the retraining has the result, or no longer waits for one. Waits for the coordinator
/// as long as the trial runs.
pub async fn run(name: &str, number: u32) -> Outcome {
    // Signals are not watched: SIGTERM ends the job at once, and the leader starts it again.
    let client = Client::of_job(REPORTER, CancellationToken::new()).ok_or_else(|| {
        let hint = format!("to start a retraining: bonfire deployment retrain {name}");
        Error::invalid("only workers run this command").hint(hint)
    })?;
    let api = client.api();
    let path = api_path(name);
    let mut failures = 0;

    loop {
        let deployment = match api.get::<DeploymentDocument>(&path).await {
            Ok(document) => document.deployment,
            Err(failure) if failure.kind == ErrorKind::NotFound => return Ok(Exit::Done),
            Err(_) => {
                // The last failure may have had the same cause.
                failures = 0;
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
        };

        let last = Retraining::read_all(&deployment.retrainings)
            .pop()
            .filter(|last| last.number == number);
        let Some((job, retraining)) = last.and_then(|last| Some((last.job()?, last))) else {
            return Ok(Exit::Done);
        };

        let result = match work(&client, job, &deployment, &retraining).await {
            Ok(result) => Some(result),
            Err(failure) => {
                note(&failure.to_string());
                failures += 1;
                (failures >= FAILURES_MAX).then(|| JobResult::Failed(with_hint(failure)))
            }
        };

        if let Some(result) = result {
            let path = format!("{path}/retrainings/{number}");
            match api.change(Method::POST, &path, &result).await {
                Ok(()) => return Ok(Exit::Done),
                Err(failure) if failure.kind == ErrorKind::Invalid => return Err(failure),
                // The coordinator or the store is away, which may also be why the work has failed.
                Err(failure) => {
                    note(&failure.to_string());
                    failures = 0;
                }
            }
        }

        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn work(
    client: &Client,
    job: RetrainingTask,
    deployment: &Deployment,
    retraining: &Retraining,
) -> Result<JobResult, Error> {
    let name = &deployment.model;
    let version = retraining.served;
    let version = version.ok_or_else(|| Error::not_found(format!("{name} has no such version")))?;
    let served = registered(&client.api(), &format!("{name}@{version}")).await?;
    let best = async || {
        let sweep = retraining.last_sweep().unwrap_or_default();
        let mut best = TrainedModel::best_of(client, sweep).await?;
        best.set_threshold_as(client, &served).await?;
        Ok::<_, Error>(best)
    };
    match job {
        RetrainingTask::Choose => choose::choose(client, deployment, &served).await,
        RetrainingTask::Judge => judge::judge(client, retraining, &served, &best().await?).await,
        RetrainingTask::Package => {
            let mut best = best().await?;
            let mut package = model::store_files(client, &mut best, name).await?;
            package.other_classes = best.classes_unlike(&served);
            Ok(JobResult::Packaged(package))
        }
    }
}
