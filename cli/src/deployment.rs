//! `deployment`: models that are served on the fleet.

mod alerts;
mod job;
mod needs;
mod retrain;

use std::path::Path;
use std::time::{Duration, Instant};

use bonfire_client::api::{Api, escape};
use bonfire_client::{Error, ErrorKind, text};
use bonfire_domain::spec::{DeploymentSpec, OnDrift};
use bonfire_proto::bodies::{Deployment, DeploymentDocument, Retrain};
use bonfire_serving::model::registered;
use http::Method;
use serde_json::json;

use crate::args::{DeploymentCommand, Global};
use crate::connect::local::Owner;
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::table::{self, Left, Right};
use crate::output::{note, print_list, print_result, warn_always};

pub use self::needs::prepare_for;
pub use self::retrain::sweep_file;

/// `apply` gives up if no server has become ready or ended for this long, or if a new one has
/// failed this often.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(300);
const FAILURES_MAX: u32 = 3;
const POLL_PAUSE: Duration = Duration::from_millis(250);

fn api_path(name: &str) -> String {
    format!("/v1/deployments/{}", escape(name))
}

/// Creates or updates the deployment that the file at `path` describes.
pub async fn deploy(global: &Global, path: &Path, new: &DeploymentSpec) -> Outcome {
    let link = Link::open(global, IfMissing::Create).await?;
    if new.replicas > 0 {
        check_running(&link, "run the servers")?;
    }
    let retrain = retrain::prepare(&link, path, new).await?;
    // A model that cannot be served is refused before anything changes.
    let trained = registered(&link.api(), &new.model).await?;
    let new = &needs::complete(&link.api(), new, &trained, retrain.as_ref()).await?;
    let stored = store(&link.api(), new, retrain).await?;
    let document = watch(&link, new, stored).await?;
    alerts::warn(&link.api(), new, &trained).await;
    if new.on_drift().is_some_and(|one| one.shadow != Some(true))
        && let Some(why) = job::held_out::never_comparable(&link, &trained).await
    {
        let model = trained.label();
        warn_always(&format!(
            "a retrained model will not take over by itself, since it cannot be compared with {model}: {why}"
        ));
    }
    let name = &new.name;
    let flags = link.flags();
    print_result(&document, || {
        let servers = text::count(new.replicas.into(), "server");
        format!("{name} serves {} on {servers}", new.model)
    })?;
    note(&format!(
        "send requests to http://COORDINATOR/serve/{name}/v1/predict; see bonfire deployment show {name}{flags}"
    ));
    Ok(Exit::Done)
}

/// Checks that a fleet is running, since a coordinator that was opened for a command has no workers
/// to spare.
///
/// - `what`: what the workers should do.
///
/// # Errors
/// No fleet is running.
fn check_running(link: &Link, what: &str) -> Result<(), Error> {
    if link.local().is_none() && link.owner() == Owner::Fleet {
        return Ok(());
    }
    let text = format!("no fleet is running that could {what}");
    let hint = format!(
        "start one with bonfire up{}, or name one with --coordinator ADDR",
        link.flags()
    );
    Err(Error::unreachable(text).hint(hint))
}

/// Tells the fleet what is wanted. Returns the document of the deployment.
async fn store(
    api: &Api,
    new: &DeploymentSpec,
    retrain: Option<Retrain>,
) -> Result<DeploymentDocument, Error> {
    let path = api_path(&new.name);
    let model = new.model.split('@').next().unwrap_or_default();
    let mut body = Deployment::new(new.name.clone(), model.to_owned(), new.clone().into());
    body.retrain = retrain.map(|retrain| json!(retrain));
    // These are not settings, and stay when the settings change.
    if let Ok(current) = api.get::<DeploymentDocument>(&path).await {
        body.last_alerts_ms = current.deployment.last_alerts_ms;
        body.retraining = current.deployment.retraining;
    }
    if let Some(interval) = new.on_drift().map(OnDrift::interval_ms) {
        body.alert_interval_ms = interval;
    }
    api.call_with(Method::PUT, &path, &body).await
}

fn describe(document: &DeploymentDocument) -> String {
    let status = &document.status;
    let replicas = u64::from(document.deployment.spec.replicas);
    let ready = replicas.min(status.ready as u64);
    let text = match (status.old + status.ready) as u64 - ready {
        0 => format!("{ready} of {replicas} servers answer"),
        others => {
            format!("{ready} of {replicas} wanted servers answer, and {others} more will end")
        }
    };
    match &status.problem {
        Some(problem) => format!("{text}; the next one is not ready: {problem}"),
        None => text,
    }
}

/// Shows the progress until the servers are as wanted. The leader does the work, and goes on if
/// this command ends.
async fn watch(
    link: &Link,
    new: &DeploymentSpec,
    mut document: DeploymentDocument,
) -> Result<DeploymentDocument, Error> {
    let name = &new.name;
    let spec = document.deployment.spec.clone();
    let first = document.status.clone();
    let api = link.api();
    let mut shown = String::new();
    let mut most = (0, 0);
    let mut changed = Instant::now();

    loop {
        let status = &document.status;
        if document.deployment.spec != spec {
            return Err(Error::failed(format!("another apply has changed {name}")));
        }
        if status.done || link.local().is_some() {
            return Ok(document);
        }

        let text = describe(&document);
        let progress = (status.ready, first.old.saturating_sub(status.old));
        if progress > most {
            most = progress;
            changed = Instant::now();
        }

        if status.failures >= first.failures + FAILURES_MAX || changed.elapsed() > PROGRESS_TIMEOUT
        {
            let failure = Error::failed(text).context(name);
            let hint = "the fleet keeps trying until you apply a corrected or earlier file, or delete the deployment";
            return Err(match &status.next {
                Some(trial) => {
                    failure.hint_command(format!("{hint}; see bonfire trial logs {trial}"))
                }
                None => failure.hint(hint),
            });
        }

        show_if_new(text, &mut shown);
        tokio::time::sleep(POLL_PAUSE).await;
        document = loop {
            match api.get(&api_path(name)).await {
                // The next leader goes on.
                Err(failure)
                    if matches!(failure.kind, ErrorKind::Unreachable | ErrorKind::Failed) =>
                {
                    if changed.elapsed() > PROGRESS_TIMEOUT {
                        let hint =
                            "the deployment is stored, and continues when the coordinator is back";
                        return Err(Error::failed(failure.text).context(name).hint(hint));
                    }
                    let text = format!("waiting for the coordinator: {}", failure.text);
                    show_if_new(text, &mut shown);
                    tokio::time::sleep(POLL_PAUSE).await;
                }
                found => break found?,
            }
        };
    }
}

fn show_if_new(text: String, shown: &mut String) {
    if text != *shown {
        note(&text);
        *shown = text;
    }
}

pub async fn run(global: &Global, command: &DeploymentCommand) -> Outcome {
    let link = Link::open(global, IfMissing::Fail);
    match command {
        DeploymentCommand::List => list(&link.await?.api()).await,
        DeploymentCommand::Show { name } => show(&link.await?.api(), name).await,
        DeploymentCommand::Retrain { name } => retrain::run(&mut link.await?, name).await,
        DeploymentCommand::Delete { name } => delete(&link.await?.api(), name).await,
        DeploymentCommand::Job { name, number } => job::run(name, *number).await,
    }
}

async fn list(api: &Api) -> Outcome {
    let rows: Vec<DeploymentDocument> = api.get("/v1/deployments").await?;
    let servers = |row: &DeploymentDocument| {
        format!("{} of {}", row.replicas.len(), row.deployment.spec.replicas)
    };
    let if_empty = "no deployments yet; create one with: bonfire apply FILE";
    print_list(&rows, if_empty, || {
        table::of(
            &rows,
            &[
                ("deployment", Left, &|row| row.deployment.name.clone()),
                ("model", Left, &|row| row.deployment.spec.model.clone()),
                ("servers", Left, &servers),
            ],
        )
    })
}

async fn show(api: &Api, name: &str) -> Outcome {
    let document: DeploymentDocument = api.get(&api_path(name)).await?;
    print_result(&document, || {
        let servers = table::of(
            &document.replicas,
            &[
                ("server", Left, &|server| server.trial.clone()),
                ("address", Left, &|server| server.address.clone()),
                ("version", Right, &|server| server.version.clone()),
            ],
        );
        let model = &document.deployment.spec.model;
        let state = describe(&document);
        let retrainings = retrain::describe_all(&document);
        format!("{name} serves {model}: {state}\n{servers}{retrainings}")
    })
}

async fn delete(api: &Api, name: &str) -> Outcome {
    api.send(Method::DELETE, &api_path(name), "").await?;
    let document = json!({ "deployment": name, "deleted": true });
    print_result(&document, || format!("{name} is deleted; its servers end"))
}
