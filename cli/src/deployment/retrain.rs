//! `deployment retrain`: trains a new version on the newest data, and rolls it out gradually.

use std::path::Path;

use bonfire_coordinator::Retrainer;
use bonfire_domain::spec::{DeploymentSpec, Spec};
use bonfire_domain::validate::complete;
use bonfire_domain::view::SweepRow;
use http::Method;
use serde_json::{Value, json};

use super::{api_path, check_running};
use crate::args::{Deploy, SpecArgs};
use crate::connect::signals::Signals;
use crate::connect::{Link, documents};
use crate::dataset::feature;
use crate::model;
use crate::output::errors::{Exit, Failure, Outcome};
use crate::output::{note, print_result};
use crate::sweep::origin;
use crate::sweep::spec_file::SpecFile;
use crate::sweep::submit::{self, Submission};

/// The spec for retraining after an alert, with its datasets in the fleet; null if there is none. The datasets do not contain the features
/// of `data.join`, because each retraining joins the views again.
///
/// # Errors
/// The spec is invalid or has no data.
pub async fn prepare(
    link: &Link,
    path: &Path,
    deployment: &DeploymentSpec,
) -> Result<Value, Failure> {
    let Some((file, dataset)) = sweep_file(path, deployment)? else {
        return Ok(Value::Null);
    };
    let mut signals = Signals::watch()?;
    let submission = submit::prepare(link, &file, &mut signals).await?;
    let spec = submission.spec.canonical();
    Ok(json!({ "spec": spec, "dataset": dataset, "valid": submission.valid }))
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
        let model = document["model"].as_str().unwrap_or_default();
        format!(
            "version {} of {model} takes over step by step",
            document["version"]
        )
    })
}

/// Returns the `model`, its new `version`, and the `sweep` that has trained it.
async fn retrain(link: &Link, name: &str) -> Result<Value, Failure> {
    let (api, api_path) = (link.api(), api_path(name));
    let mut document = api.get(&api_path).await?;
    check_running(link, "train the model")?;
    let retraining = document["retraining"].as_str();
    let sweep = match retraining.filter(|sweep| !sweep.is_empty()) {
        Some(sweep) => sweep.to_owned(),
        None => {
            let (model, alias) = served_model(&document);
            if !alias.is_empty() {
                model::check_no_rollout(&api, model).await?;
            }
            let sweep = submit_again(link, name, &document["retrain"]).await?;
            // Joining feature views may take long. Meanwhile, the document may have changed, for example because of an alert.
            document = api.get(&api_path).await?;
            document["retraining"] = json!(sweep);
            api.json(Method::PUT, &api_path, document).await?;
            sweep
        }
    };
    note(&format!("{sweep} trains on the newest data"));
    let state = match wait_for_end(link, &sweep).await {
        // Otherwise this deployment could never be trained again.
        Err(failure) if failure.exit == Exit::NotFound => "deleted".to_owned(),
        result => result?,
    };
    // The next alert may start another sweep, whatever the result of this one is.
    document = api.get(&api_path).await?;
    document["retraining"] = json!("");
    let document = api.json(Method::PUT, &api_path, document).await?;
    if state != "completed" {
        let text = format!("{sweep} is {state}: nothing is rolled out");
        return Err(Failure::failed(text));
    }
    let (model, alias) = served_model(&document);
    let version = model::register_version(link, &sweep, model).await?;
    // Without an alias, servers switch to the newest version by themselves.
    if !alias.is_empty() {
        let args = Deploy {
            model: format!("{model}@{version}"),
            canary: vec![5, 25, 100],
            alias: alias.to_owned(),
            shadow: false,
            differ: 10,
            step_time: None,
        };
        let started = model::start_rollout(&api, model, version, &args).await;
        started.map_err(|failure| {
            failure.hint(format!(
                "roll out version {version} later: bonfire deploy {model}@{version} --alias {alias}"
            ))
        })?;
    }
    Ok(json!({ "model": model, "version": version, "sweep": sweep }))
}

/// The name of the model that a deployment serves, and the part after `@`, which may be empty.
fn served_model(deployment: &Value) -> (&str, &str) {
    let model = deployment["spec"]["model"].as_str().unwrap_or_default();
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
async fn submit_again(link: &Link, name: &str, retrain: &Value) -> Result<String, Failure> {
    let (spec, dataset) = (retrain["spec"].as_str(), retrain["dataset"].as_str());
    let (Some(spec), Some(dataset)) = (spec, dataset) else {
        let failure = Failure::invalid(format!("{name} has no spec for retraining"));
        let hint = "add monitor: { on_drift: { run: SPEC } } to its file, and apply it";
        return Err(failure.hint(hint));
    };
    let mut spec = Spec::from_canonical(spec)
        .map_err(|_| Failure::failed(format!("the spec of {name} is from a later version")))?;
    let mut manifest = documents::version_manifest(&link.fleet, dataset, None).await?;
    if let Some(data) = &mut spec.data {
        let mut dataset = dataset.to_owned();
        if !data.join.is_empty() {
            data.valid = retrain["valid"].as_str().map(str::to_owned);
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
