//! `deployment retrain`, and what `apply` and `deployment show` do for retraining. The leader takes
//! the steps.

use std::path::Path;

use bonfire_client::sweep::old_rows;
use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::{Error, ErrorKind, RECONNECTING, documents, text};
use bonfire_domain::leader::retraining::{Retraining, State};
use bonfire_domain::spec::DeploymentSpec;
use bonfire_proto::bodies::{DeploymentDocument, Retrain};
use http::Method;
use serde::Serialize;

use super::{POLL_PAUSE, api_path, check_running, show_if_new};
use crate::args::SpecArgs;
use crate::connect::Link;
use crate::connect::signals::Signals;
use crate::model;
use crate::output::errors::Outcome;
use crate::output::{note, print_result, table};
use crate::sweep::spec;

/// `deployment retrain -o json`.
#[derive(Serialize)]
struct Retrained {
    model: String,
    /// The new version, and the sweep that has trained it.
    version: i64,
    sweep: String,
}

/// The spec for retraining after an alert, with its datasets in the fleet, if there is one. The
/// datasets do not contain the features of `data.join`, because each retraining joins the views
/// again.
///
/// # Errors
/// The spec is invalid or has no data.
pub async fn prepare(
    link: &Link,
    path: &Path,
    deployment: &DeploymentSpec,
) -> Result<Option<Retrain>, Error> {
    let Some((mut file, dataset)) = sweep_file(path, deployment)? else {
        return Ok(None);
    };
    if file.spec.runs_in_place() {
        return Err(Error::invalid("a retraining cannot run in your folder")
            .hint("remove workdir: here from its spec"));
    }
    let _signals = Signals::watch()?;
    old_rows::for_apply(link, &mut file, true).await?;
    let submission = spec::prepare(link, &file).await?;
    crate::sweep::validate::show_submission(&submission);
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
) -> Result<Option<(SpecFile, String)>, Error> {
    let Some(on_drift) = deployment.on_drift() else {
        return Ok(None);
    };
    let file = spec::read(&SpecArgs::of(path.with_file_name(&on_drift.run)))?;
    let dataset = file.dataset_name().ok_or_else(|| {
        Error::invalid("the spec has no dataset to train on").context(file.path.display())
    })?;
    Ok(Some((file, dataset)))
}

pub async fn run(link: &mut Link, name: &str) -> Outcome {
    let deployment = read(link, name).await?.deployment;
    check_running(link, "train the model")?;
    let mut is_joined = Retraining::read_all(&deployment.retrainings)
        .last()
        .is_some_and(|last| !last.has_ended());

    let retraining = loop {
        let path = format!("{}/retrainings", api_path(name));
        let started: Retraining = link.api().call(Method::POST, &path).await?;
        let retraining = follow(link, name, started.number).await?;
        if !is_joined || has_newest_data(link, &retraining).await? {
            break retraining;
        }
        note(
            "this retraining had started before the newest data was added, so another one follows",
        );
        is_joined = false;
    };
    let is_released = retraining.replaced || retraining.state == State::RollingOut;
    let Some(version) = retraining.version.filter(|_| is_released) else {
        let reason = retraining.reason.unwrap_or_default();
        let hint = format!("bonfire deployment show {name}{}", link.flags());
        return Err(Error::failed(format!("nothing is rolled out: {reason}")).hint(hint));
    };

    let document = Retrained {
        model: deployment.model,
        version,
        sweep: retraining.last_sweep().unwrap_or_default().to_owned(),
    };
    let how = match deployment.spec.selector() {
        Some(_) => " step by step",
        None => "",
    };
    print_result(&document, || {
        format!("version {version} of {} takes over{how}", document.model)
    })
}

async fn read(link: &Link, name: &str) -> Result<DeploymentDocument, Error> {
    link.api().get(&api_path(name)).await
}

async fn has_newest_data(link: &Link, retraining: &Retraining) -> Result<bool, Error> {
    let data = retraining.data.as_ref();
    let Some((name, version)) = data.and_then(|data| data.dataset.split_once('@')) else {
        return Ok(false);
    };
    let newest = documents::version_manifest(&link.fleet, name, None).await?;
    Ok(newest.version.hex() == version)
}

/// Shows the progress until a rollout has started or the retraining has ended. The leader goes on
/// if this command ends.
async fn follow(link: &mut Link, name: &str, number: u32) -> Result<Retraining, Error> {
    let mut shown = String::new();
    let mut compared = String::new();
    loop {
        match read(link, name).await {
            Ok(document) => {
                let all = Retraining::read_all(&document.deployment.retrainings);
                let found = all
                    .into_iter()
                    .find(|one| one.number == number)
                    .ok_or_else(|| Error::not_found(format!("{name} is deleted")))?;
                if let Some(comparison) = describe_comparison(&found) {
                    show_if_new(comparison, &mut compared);
                }
                if matches!(found.state, State::RollingOut | State::Ended) {
                    return Ok(found);
                }
                show_if_new(describe_state(&found), &mut shown);
            }
            Err(failure) if matches!(failure.kind, ErrorKind::Unreachable | ErrorKind::Failed) => {
                show_if_new(RECONNECTING.to_owned(), &mut shown);
                let hint = "the retraining continues when the coordinator is back";
                let waited = link.wait_for_coordinator("", false).await;
                waited.map_err(|failure| failure.hint(hint))?;
            }
            Err(failure) => return Err(failure),
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

fn describe_state(retraining: &Retraining) -> String {
    let sweep = retraining.last_sweep().unwrap_or_default();
    let version = retraining.version.unwrap_or_default();
    match retraining.state {
        State::Wanted | State::Chosen => {
            "choosing the rows, which waits while no slot is free or the store is away".to_owned()
        }
        State::Searching => format!("{sweep} trains on the newest data"),
        State::Judging | State::Judged if retraining.not_compared.is_some() => {
            "preparing to train the new model again on all rows".to_owned()
        }
        State::Judging | State::Judged => "comparing the new model with the served one".to_owned(),
        State::Refitting => format!("{sweep} trains the new model again on all rows"),
        State::Packaging | State::Packaged => "registering the new version".to_owned(),
        State::Registered => format!("version {version} is registered, and is rolled out next"),
        State::RollingOut => format!("version {version} is being rolled out"),
        State::Ended => retraining.reason.clone().unwrap_or_default(),
    }
}

fn describe_comparison(retraining: &Retraining) -> Option<String> {
    let Some((comparison, data)) = retraining.comparison.as_ref().zip(retraining.data.as_ref())
    else {
        let why = retraining.not_compared.as_ref()?;
        return Some(format!("the models are not compared on labels: {why}"));
    };
    let margin = if comparison.is_better() || comparison.is_worse() || comparison.margin == 0.0 {
        String::new()
    } else {
        format!(
            "; chance can explain a difference of {}",
            text::number(comparison.margin)
        )
    };
    Some(format!(
        "{} on the newest {}: {} for the new model, {} for version {}{margin}",
        comparison.metric,
        text::count(data.held_out_rows, "row"),
        text::number(comparison.new),
        text::number(comparison.served),
        retraining.served.unwrap_or_default(),
    ))
}

/// The retrainings of a deployment, the newest first.
pub fn describe_all(document: &DeploymentDocument) -> String {
    let all = Retraining::read_all(&document.deployment.retrainings);
    let describe = |one: &Retraining| {
        let data = one.data.as_ref().map(|data| {
            let (name, version) = data.dataset.split_once('@').unwrap_or_default();
            format!("{name}@{version:.12}, {}", text::count(data.rows, "row"))
        });
        let sweeps: Vec<&str> = one.sweep.iter().chain(&one.refit).map(|s| &**s).collect();
        let started = format!("{} ({})", model::time(one.started), one.cause);
        let state = if one.has_ended() { "ended" } else { "now" };
        let facts = [
            ("started", Some(started)),
            ("data", data),
            ("sweeps", (!sweeps.is_empty()).then(|| sweeps.join(", "))),
            ("result", describe_comparison(one)),
            ("version", one.version.map(|version| version.to_string())),
            (state, Some(describe_state(one))),
        ];
        let known = facts.map(|(key, value)| Some((key, value?)));
        let facts = table::facts(&known.into_iter().flatten().collect::<Vec<_>>());
        format!("\nretraining {}\n{facts}", one.number)
    };
    all.iter().rev().map(describe).collect()
}
