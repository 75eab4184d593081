//! `deployment`: models that are served on the fleet.

mod retrain;
mod spec;

use std::path::Path;
use std::time::{Duration, Instant};

use bonfire_domain::command::SweepAction;
use bonfire_domain::select::DEPLOYMENT;
use bonfire_domain::spec::check as check_sweep;
use http::Method;
use serde_json::{Value, json};

use crate::args::{DeploymentCommand, Global};
use crate::connect::signals::Signals;
use crate::connect::web::{Api, escape};
use crate::connect::{IfMissing, Link, documents};
use crate::model;
use crate::output::errors::{Exit, Failure, Outcome};
use crate::output::table::{self, Left, Right};
use crate::output::{note, print_result, text};
use crate::sweep::origin;
use crate::sweep::submit::{self, Submission};

use self::spec::{Deployment, OnDrift, check, sweep_spec};

/// Timeout for new servers to start. The old ones continue until all new ones answer.
const START_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_PAUSE: Duration = Duration::from_millis(500);
/// Servers that have no slot after this time probably wait for one.
const WAIT_EXPLAINED_AFTER: Duration = Duration::from_secs(3);

fn api_path(name: &str) -> String {
    format!("/v1/deployments/{}", escape(name))
}

/// An error in the file at `path`.
pub fn invalid(path: &Path, problem: impl std::fmt::Display) -> Failure {
    Failure::invalid(format!("{}: {problem}", path.display()))
}

/// Creates or updates the deployment that the file at `path` describes.
pub async fn deploy(global: &Global, path: &Path, new: &Deployment) -> Outcome {
    check(new).map_err(|problem| invalid(path, problem))?;
    let link = Link::open(global, IfMissing::Create).await?;
    if new.replicas > 0 {
        check_running(&link, "run the servers")?;
    }
    let retrain = retrain::prepare(&link, path, new).await?;
    let document = replace(&link, path, new, retrain).await?;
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

/// Checks that a fleet is running, since a coordinator that was opened for this command has no workers.
///
/// - `what`: what the workers should do.
///
/// # Errors
/// No fleet is running.
fn check_running(link: &Link, what: &str) -> Result<(), Failure> {
    if link.local().is_none() {
        return Ok(());
    }
    let text = format!("no fleet is running that could {what}");
    let hint = format!(
        "start one with bonfire up{}, or name one with --coordinator ADDR",
        link.flags()
    );
    Err(Failure::unreachable(text).hint(hint))
}

/// Starts new servers, waits until they answer, and stops the old ones. Only stores the settings if the servers need no change.
async fn replace(
    link: &Link,
    path: &Path,
    new: &Deployment,
    retrain: Value,
) -> Result<Value, Failure> {
    let (api, api_path) = (link.api(), api_path(&new.name));
    let model = new.model.split('@').next().unwrap_or_default();
    // A model that cannot be served is refused before anything is started.
    model::registered(&api, &new.model)
        .await?
        .check_servable()?;
    let old = match api.get(&api_path).await {
        Err(failure) if failure.exit == Exit::NotFound => None,
        found => Some(found?),
    };
    let old_sweep = old.as_ref().and_then(|old| old["sweep"].as_str());
    let old_sweep = old_sweep.unwrap_or_default().to_owned();
    let store = async |sweep: &str| {
        let on_drift = new.monitor.as_ref().and_then(|m| m.on_drift.as_ref());
        let mut body = json!({
            "name": new.name,
            "model": model,
            "spec": new,
            "sweep": sweep,
            "retrain": retrain,
        });
        // These are not settings, and stay when the settings change.
        if let Ok(current) = api.get(&api_path).await {
            for field in ["alerts", "retraining"] {
                body[field] = current[field].clone();
            }
        }
        if let Some(interval) = on_drift.and_then(OnDrift::interval_ms) {
            body["every"] = json!(interval);
        }
        api.json(Method::PUT, &api_path, body).await
    };
    // Changes of the monitoring do not affect the servers.
    let without_monitor = |spec: &Value| {
        let mut spec = spec.clone();
        spec["monitor"] = Value::Null;
        spec
    };
    let is_same = old
        .as_ref()
        .is_some_and(|old| without_monitor(&old["spec"]) == without_monitor(&json!(new)));
    if is_same && is_running(link, &old_sweep).await? {
        let document = store(&old_sweep).await?;
        stop_servers(link, &new.name, |other| other != old_sweep).await?;
        return Ok(document);
    }
    // If the command ended while it waits, nobody would stop the new servers.
    let mut signals = Signals::watch()?;
    let sweep = match new.replicas {
        0 => String::new(),
        _ => {
            let spec = sweep_spec(new);
            let spec = check_sweep(spec.to_string().as_bytes(), &[]).map_err(|problems| {
                let problem = problems.first();
                let problem =
                    problem.map_or_else(String::new, |p| format!("{}: {}", p.path, p.message));
                invalid(path, problem)
            })?;
            let submission = Submission {
                spec,
                dataset: None,
                valid: None,
                origin: origin::of(path),
            };
            submit::submit(&link.fleet, &submission).await?
        }
    };
    if old.is_none() {
        store(&sweep).await?;
    }
    let started = tokio::select! {
        started = wait_for_servers(link, new, &sweep) => started,
        () = signals.next() => Err(Failure::failed("interrupted: the new servers are stopped")),
    };
    if let Err(failure) = started {
        stop_servers(link, &new.name, |other| other == sweep).await?;
        // Another `apply` may have replaced it in the meantime.
        let current = api.get(&api_path).await;
        if old.is_none() && current.is_ok_and(|current| current["sweep"] == sweep.as_str()) {
            api.send(Method::DELETE, &api_path, "").await?;
        }
        return Err(failure);
    }
    let document = store(&sweep).await?;
    stop_servers(link, &new.name, |other| other != sweep).await?;
    Ok(document)
}

async fn is_running(link: &Link, sweep: &str) -> Result<bool, Failure> {
    let rows = documents::sweeps(&link.fleet).await?;
    let mut rows = rows.iter();
    Ok(rows.any(|row| row.sweep == sweep && row.state == "running"))
}

/// Stops the servers of a deployment whose sweeps `is_unwanted` selects. There may be several sweeps if an `apply` was killed.
async fn stop_servers(
    link: &Link,
    deployment: &str,
    is_unwanted: impl Fn(&str) -> bool,
) -> Result<(), Failure> {
    for row in documents::sweeps(&link.fleet).await? {
        let tag = row.tags.get(DEPLOYMENT).map(String::as_str);
        if tag == Some(deployment) && row.state == "running" && is_unwanted(&row.sweep) {
            let cancel = SweepAction::Cancel { save: false };
            documents::control(&link.fleet, &row.sweep, cancel).await?;
        }
    }
    Ok(())
}

/// What a server waits for, as `trial why` says; empty if it has a slot.
async fn why_waiting(link: &Link, trial: &str) -> String {
    let why = match documents::why(&link.fleet, trial).await {
        Ok(mut why) if why.state == "pending" => why.reasons.pop().unwrap_or_default(),
        // Its trial is created when a slot is free.
        Err(failure) if failure.exit == Exit::NotFound => "there is no free slot for it".to_owned(),
        _ => return String::new(),
    };
    format!("; the next one waits: {why}")
}

/// Waits until all servers of a sweep answer.
async fn wait_for_servers(link: &Link, new: &Deployment, sweep: &str) -> Result<(), Failure> {
    let (api, start) = (link.api(), Instant::now());
    let trial_prefix = format!("{sweep}/");
    let mut reported = String::new();
    if new.replicas == 0 {
        return Ok(());
    }
    loop {
        let document = api.get(&api_path(&new.name)).await?;
        let replicas = document["replicas"].as_array().into_iter().flatten();
        let is_new = |replica: &&Value| {
            let trial = replica["trial"].as_str();
            trial.is_some_and(|trial| trial.starts_with(&trial_prefix))
        };
        let trials = replicas
            .filter(is_new)
            .map(|replica| string(&replica["trial"]));
        let trials: Vec<String> = trials.collect();
        let ready = trials.len();
        if ready >= usize::from(new.replicas) {
            return Ok(());
        }
        let mut text = format!("{ready} of {} servers answer", new.replicas);
        if start.elapsed() > WAIT_EXPLAINED_AFTER {
            let mut all = (0..new.replicas).map(|number| format!("{trial_prefix}{number}"));
            let next = all.find(|trial| !trials.contains(trial));
            text += &why_waiting(link, &next.unwrap_or_default()).await;
        }
        if text != reported {
            note(&text);
            reported = text;
        }
        if start.elapsed() > START_TIMEOUT {
            let text = format!(
                "only {ready} of {} servers have started within {} s; the old ones continue, if there are any",
                new.replicas,
                START_TIMEOUT.as_secs()
            );
            let hint =
                format!("bonfire trial logs {sweep}/0 and bonfire sweep show {sweep} say why");
            return Err(Failure::failed(text).hint(hint));
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

pub async fn run(global: &Global, command: &DeploymentCommand) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    match command {
        DeploymentCommand::List => list(&link.api()).await,
        DeploymentCommand::Show { name } => show(&link.api(), name).await,
        DeploymentCommand::Retrain { name } => retrain::run(&link, name).await,
        DeploymentCommand::Delete { name } => delete(&link, name).await,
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
            "{name} serves {}\n{servers}",
            string(&deployment["spec"]["model"])
        )
    })
}

async fn delete(link: &Link, name: &str) -> Outcome {
    let (api, api_path) = (link.api(), api_path(name));
    api.get(&api_path).await?; // fails if there is none
    api.send(Method::DELETE, &api_path, "").await?;
    stop_servers(link, name, |_| true).await?;
    let document = json!({ "deployment": name, "deleted": true });
    print_result(&document, || format!("{name} is deleted; its servers end"))
}
