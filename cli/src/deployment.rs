//! `deployment`: models that are served on the fleet.

mod retrain;

use std::path::Path;
use std::time::{Duration, Instant};

use bonfire_domain::deployment::Status;
use bonfire_domain::spec::{DeploymentSpec, OnDrift};
use http::Method;
use serde_json::{Value, json};

use crate::args::{DeploymentCommand, Global};
use crate::connect::local::Owner;
use crate::connect::web::{Api, escape};
use crate::connect::{IfMissing, Link};
use crate::model;
use crate::output::errors::{Exit, Failure, Outcome};
use crate::output::table::{self, Left, Right};
use crate::output::{note, print_result, text};

pub use self::retrain::{retrainer, sweep_file};

/// `apply` gives up if no server has become ready or ended for this long, or if a new one has failed this often.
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
    let stored = store(&link.api(), new, retrain).await?;
    let document = watch(&link, new, stored).await?;
    let (name, flags) = (&new.name, link.flags());
    print_result(&document, || {
        let servers = text::count(new.replicas.into(), "server");
        format!("{name} serves {} on {servers}", new.model)
    })?;
    note(&format!(
        "send requests to http://COORDINATOR/serve/{name}/v1/predict; see bonfire deployment show {name}{flags}"
    ));
    Ok(Exit::Done)
}

/// Checks that a fleet is running, since a coordinator that was opened for a command has no workers to spare.
///
/// - `what`: what the workers should do.
///
/// # Errors
/// No fleet is running.
fn check_running(link: &Link, what: &str) -> Result<(), Failure> {
    if link.local().is_none() && link.owner() == Owner::Fleet {
        return Ok(());
    }
    let text = format!("no fleet is running that could {what}");
    let hint = format!(
        "start one with bonfire up{}, or name one with --coordinator ADDR",
        link.flags()
    );
    Err(Failure::unreachable(text).hint(hint))
}

/// Tells the fleet what is wanted. Returns the document of the deployment.
async fn store(api: &Api, new: &DeploymentSpec, retrain: Value) -> Result<Value, Failure> {
    // A model that cannot be served is refused before anything changes.
    model::registered(api, &new.model).await?.check_servable()?;
    let (path, model) = (api_path(&new.name), new.model.split('@').next());
    let mut body = json!({ "name": new.name, "model": model, "spec": new, "retrain": retrain });
    // These are not settings, and stay when the settings change.
    if let Ok(current) = api.get(&path).await {
        for field in ["alerts", "retraining"] {
            body[field] = current[field].clone();
        }
    }
    if let Some(interval) = new.on_drift().map(OnDrift::interval_ms) {
        body["every"] = json!(interval);
    }
    api.json(Method::PUT, &path, body).await
}

fn status(document: &Value) -> Status {
    serde_json::from_value(document["status"].clone()).unwrap_or_default()
}

fn describe(document: &Value) -> String {
    let status = status(document);
    let replicas = document["spec"]["replicas"].as_u64().unwrap_or(0);
    let ready = replicas.min(status.ready as u64);
    let text = match (status.old + status.ready) as u64 - ready {
        0 => format!("{ready} of {replicas} servers answer"),
        others => {
            format!("{ready} of {replicas} wanted servers answer, and {others} more will end")
        }
    };
    match status.problem {
        Some(problem) => format!("{text}; the next one is not ready: {problem}"),
        None => text,
    }
}

/// Shows the progress until the servers are as wanted. The leader does the work, and goes on if this command ends.
async fn watch(link: &Link, new: &DeploymentSpec, mut document: Value) -> Result<Value, Failure> {
    let (name, spec, first) = (&new.name, document["spec"].clone(), status(&document));
    let (api, mut shown) = (link.api(), String::new());
    let (mut most, mut changed) = ((0, 0), Instant::now());
    loop {
        let status = status(&document);
        if document["spec"] != spec {
            return Err(Failure::failed(format!("another apply has changed {name}")));
        }
        if status.done || link.local().is_some() {
            return Ok(document);
        }
        let text = describe(&document);
        let progress = (status.ready, first.old.saturating_sub(status.old));
        if progress > most {
            (most, changed) = (progress, Instant::now());
        }
        if status.failures >= first.failures + FAILURES_MAX || changed.elapsed() > PROGRESS_TIMEOUT
        {
            let failure = Failure::failed(text).context(name);
            let hint = "the fleet keeps trying until you apply a corrected or earlier file, or delete the deployment";
            return Err(match status.next {
                Some(trial) => {
                    failure.hint_command(format!("{hint}; see bonfire trial logs {trial}"))
                }
                None => failure.hint(hint),
            });
        }
        if text != shown {
            note(&text);
            shown = text;
        }
        tokio::time::sleep(POLL_PAUSE).await;
        match api.get(&api_path(name)).await {
            // The next leader goes on.
            Err(failure) if matches!(failure.exit, Exit::Unreachable | Exit::Failed) => {
                document["status"]["problem"] = json!(failure.text);
            }
            found => document = found?,
        }
    }
}

pub async fn run(global: &Global, command: &DeploymentCommand) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    match command {
        DeploymentCommand::List => list(&link.api()).await,
        DeploymentCommand::Show { name } => show(&link.api(), name).await,
        DeploymentCommand::Retrain { name } => retrain::run(&link, name).await,
        DeploymentCommand::Delete { name } => delete(&link.api(), name).await,
    }
}

fn string(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

async fn list(api: &Api) -> Outcome {
    let document = api.get("/v1/deployments").await?;
    let rows = document.as_array().map_or(&[][..], Vec::as_slice);
    let servers = |deployment: &Value| {
        let ready = deployment["replicas"].as_array().map_or(0, Vec::len);
        format!("{ready} of {}", deployment["spec"]["replicas"])
    };
    print_result(&document, || match rows.is_empty() {
        true => "no deployments yet; create one with: bonfire apply FILE".to_owned(),
        false => table::of(
            rows,
            &[
                ("deployment", Left, &|deployment| {
                    string(&deployment["name"])
                }),
                ("model", Left, &|deployment| {
                    string(&deployment["spec"]["model"])
                }),
                ("servers", Left, &servers),
            ],
        ),
    })
}

async fn show(api: &Api, name: &str) -> Outcome {
    let deployment = api.get(&api_path(name)).await?;
    print_result(&deployment, || {
        let servers = table::of(
            deployment["replicas"].as_array().into_iter().flatten(),
            &[
                ("server", Left, &|server| string(&server["trial"])),
                ("address", Left, &|server| string(&server["address"])),
                ("version", Right, &|server| string(&server["version"])),
            ],
        );
        format!(
            "{name} serves {}: {}\n{servers}",
            string(&deployment["spec"]["model"]),
            describe(&deployment)
        )
    })
}

async fn delete(api: &Api, name: &str) -> Outcome {
    api.send(Method::DELETE, &api_path(name), "").await?;
    let document = json!({ "deployment": name, "deleted": true });
    print_result(&document, || format!("{name} is deleted; its servers end"))
}
