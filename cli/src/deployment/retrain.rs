//! `deployment retrain`: trains a new version on the newest data, and rolls it out gradually.

use std::path::Path;

use bonfire_coordinator::Retrainer;
use bonfire_coordinator::bodies::{DeploymentDocument, Retrain};
use bonfire_domain::spec::{DeploymentSpec, Spec, SplitBy};
use bonfire_domain::validate::complete;
use bonfire_domain::view::SweepRow;
use http::Method;
use serde::Serialize;

use super::{api_path, check_running};
use crate::args::{Deploy, SpecArgs};
use crate::connect::signals::Signals;
use crate::connect::web::Api;
use crate::connect::{Link, documents};
use crate::dataset::feature;
use crate::model;
use crate::output::errors::{Exit, Failure, Outcome};
use crate::output::{note, print_result};
use crate::sweep::origin;
use crate::sweep::spec_file::SpecFile;
use crate::sweep::submit::{self, Submission};

/// `deployment retrain -o json`.
#[derive(Serialize)]
struct Retrained {
    model: String,
    /// The new version, and the sweep that has trained it.
    version: i64,
    sweep: String,
}

/// The spec for retraining after an alert, with its datasets in the fleet, if there is one. The datasets do not contain the features
/// of `data.join`, because each retraining joins the views again.
///
/// # Errors
/// The spec is invalid or has no data.
pub async fn prepare(
    link: &Link,
    path: &Path,
    deployment: &DeploymentSpec,
) -> Result<Option<Retrain>, Failure> {
    let Some((file, dataset)) = sweep_file(path, deployment)? else {
        return Ok(None);
    };
    let mut signals = Signals::watch()?;
    let submission = submit::prepare(link, &file, &mut signals).await?;
    Ok(Some(Retrain {
        spec: Some(submission.spec.canonical()),
        dataset: Some(dataset),
        valid: submission.valid,
    }))
}

/// The spec that the deployment at `path` runs after an alert, if any, and the name of its dataset.
///
/// # Errors
/// The spec is invalid or has no data.
pub fn sweep_file(
    path: &Path,
    deployment: &DeploymentSpec,
) -> Result<Option<(SpecFile, String)>, Failure> {
    let Some(on_drift) = deployment.on_drift() else {
        return Ok(None);
    };
    let file = SpecFile::read(&SpecArgs {
        spec: path.with_file_name(&on_drift.run),
        overrides: Vec::new(),
    })?;
    let dataset = file.dataset_name().ok_or_else(|| {
        Failure::invalid("the spec has no dataset to train on").context(file.path.display())
    })?;
    Ok(Some((file, dataset)))
}

/// Lets a coordinator in this process retrain after an alert.
pub fn retrainer() -> Retrainer {
    Retrainer::new(|data, name| {
        Box::pin(async move {
            let done = retrain(&Link::to_own_fleet(data).await, &name).await;
            done.map(drop).map_err(|failure| failure.text)
        })
    })
}

pub async fn run(link: &Link, name: &str) -> Outcome {
    let document = retrain(link, name).await?;
    print_result(&document, || {
        let Retrained { model, version, .. } = &document;
        format!("version {version} of {model} takes over step by step")
    })
}

async fn retrain(link: &Link, name: &str) -> Result<Retrained, Failure> {
    let api = link.api();
    let document: DeploymentDocument = api.get(&api_path(name)).await?;
    check_running(link, "train the model")?;
    let mut sweep = document.deployment.retraining.clone();
    if sweep.is_empty() {
        let (model, alias) = served_model(&document);
        if !alias.is_empty() {
            model::check_no_rollout(&api, model).await?;
        }
        let retrain = Retrain::read(document.deployment.retrain.as_ref());
        sweep = submit_again(link, name, &retrain).await?;
        set_retraining(&api, name, &sweep).await?;
    }
    note(&format!("{sweep} trains on the newest data"));
    let state = match wait_for_end(link, &sweep).await {
        // Otherwise this deployment could never be trained again.
        Err(failure) if failure.exit == Exit::NotFound => "deleted".to_owned(),
        result => result?,
    };
    // The next alert may start another sweep, whatever the result of this one is.
    let document = set_retraining(&api, name, "").await?;
    if state != "completed" {
        let text = format!("{sweep} is {state}: nothing is rolled out");
        return Err(Failure::failed(text));
    }
    let (model, alias) = served_model(&document);
    let version = model::register_version(link, &sweep, model).await?;
    // Without an alias, servers switch to the newest version by themselves.
    if !alias.is_empty() {
        let on_drift = document.deployment.spec.on_drift();
        let step_time = on_drift.and_then(|on| on.step_time);
        let args = Deploy {
            model: format!("{model}@{version}"),
            canary: on_drift.map_or_else(|| vec![5, 25, 100], |on| on.canary()),
            alias: alias.to_owned(),
            shadow: on_drift.and_then(|on| on.shadow).unwrap_or(false),
            differ: on_drift.and_then(|on| on.differ).unwrap_or(10),
            step_time: step_time.map(|time| std::time::Duration::from_millis(time.0)),
        };
        let started = model::start_rollout(&api, model, version, &args).await;
        started.map_err(|failure| {
            failure.hint(format!(
                "roll out version {version} later: bonfire deploy {model}@{version} --alias {alias}"
            ))
        })?;
    }
    Ok(Retrained {
        model: model.to_owned(),
        version,
        sweep,
    })
}

/// Records the sweep of the current retraining. The deployment is read again first, because an alert may have changed it meanwhile.
async fn set_retraining(api: &Api, name: &str, sweep: &str) -> Result<DeploymentDocument, Failure> {
    let path = api_path(name);
    let mut document: DeploymentDocument = api.get(&path).await?;
    sweep.clone_into(&mut document.deployment.retraining);
    // The whole document, because earlier coordinators also store its `sweep`.
    api.call_with(Method::PUT, &path, &document).await
}

/// The name of the model that a deployment serves, and the part after `@`, which may be empty.
fn served_model(document: &DeploymentDocument) -> (&str, &str) {
    let model = &document.deployment.spec.model;
    model.split_once('@').unwrap_or((model, ""))
}

/// Waits for the end of a sweep, and returns its state.
async fn wait_for_end(link: &Link, sweep: &str) -> Result<String, Failure> {
    let mut watch = link.fleet.watch(&documents::summary_path(sweep)).await?;
    while let Some(document) = watch.next().await? {
        let row: SweepRow = documents::read(&document.json)?;
        if row.state != "running" && row.state != "paused" {
            return Ok(row.state);
        }
    }
    Err(Failure::unreachable(
        "the connection to the coordinator was lost",
    ))
}

/// Submits the spec of a deployment with the newest version of its dataset. Returns the name of the sweep.
async fn submit_again(link: &Link, name: &str, retrain: &Retrain) -> Result<String, Failure> {
    let (Some(spec), Some(dataset)) = (retrain.spec.as_deref(), retrain.dataset.as_deref()) else {
        let failure = Failure::invalid(format!("{name} has no spec for retraining"));
        let hint = "add monitor: { on_drift: { run: SPEC } } to its file, and apply it";
        return Err(failure.hint(hint));
    };
    let mut spec = Spec::from_canonical(spec)
        .map_err(|_| Failure::failed(format!("the spec of {name} is from a later version")))?;
    let mut manifest = documents::version_manifest(&link.fleet, dataset, None).await?;
    if let Some(data) = &mut spec.data {
        if data.split.by == SplitBy::Time {
            // The requests for a model of an earlier version need not have the time.
            data.dates.get_or_insert_default();
        }
        let mut dataset = dataset.to_owned();
        if !data.join.is_empty() {
            data.valid.clone_from(&retrain.valid);
            let mut signals = Signals::watch()?;
            (dataset, manifest) =
                feature::join(link, &dataset, &manifest, data, &mut signals).await?;
        }
        data.dataset = format!("{dataset}@{}", manifest.version.short());
    }
    let submission = Submission {
        spec: complete(&spec, &manifest.columns, manifest.rows),
        dataset: Some(manifest.version),
        valid: None,
        origin: origin::of(Path::new("")),
    };
    submit::submit(&link.fleet, &submission).await
}
