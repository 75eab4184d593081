//! Resolves the names in the path of a document.

use bonfire_domain::view::selector::{self, Requester, depends_on_user};
use bonfire_domain::{Cluster, Digest};

use super::{DocumentError, Request};
use crate::access::caller::user;
use crate::api::context::Context;

/// Replaces `last` and `best` by the sweep or trial that these words select for the caller.
///
/// - `only_reads`: false if the caller is about to change the selected sweep or trial.
pub(super) async fn resolve(
    context: &Context,
    request: &mut Request,
    only_reads: bool,
) -> Result<(), DocumentError> {
    match request {
        Request::Sweep(name)
        | Request::SweepSummary(name)
        | Request::SweepTrials(name)
        | Request::SweepSpec(name)
        | Request::SweepMlflow(name)
        | Request::SweepNext { name, .. }
        | Request::SweepMetrics(name)
        | Request::SweepPoints(name)
        | Request::SweepDetails(name)
        | Request::SweepCheckpoints(name)
        | Request::SweepSample(name)
        | Request::SweepCurves { name, .. }
        | Request::SweepImportance(name)
        | Request::SweepSystem(name) => {
            if name == "last" {
                let requester = requester(only_reads);
                let read = context
                    .app
                    .read(move |v| requester.sweep(v.cluster, "last"));
                *name = read.await??;
            }
        }
        Request::Trial(text)
        | Request::TrialMetrics { trial: text, .. }
        | Request::TrialLogs { trial: text, .. }
        | Request::TrialWhy(text)
        | Request::TrialStacks(text)
        | Request::TrialSystem(text)
        | Request::TrialCheckpoints(text)
        | Request::Checkpoint { text, .. } => {
            *text = trial(context, std::mem::take(text), only_reads).await?;
        }
        Request::Sweeps
        | Request::OwnSweeps
        | Request::Datasets
        | Request::Dataset(_)
        | Request::DatasetManifest(_)
        | Request::DatasetSweeps(_)
        | Request::DatasetVersions(_)
        | Request::UsableName(_)
        | Request::Fleet
        | Request::Queue
        | Request::Machines
        | Request::Hours { .. } => {}
    }

    Ok(())
}

/// Like [`resolve`], for the selector of a trial or checkpoint.
pub(crate) async fn trial(
    context: &Context,
    text: String,
    only_reads: bool,
) -> Result<String, DocumentError> {
    if !depends_on_user(&text) {
        return Ok(text);
    }
    let requester = requester(only_reads);
    let read = context.app.read(move |v| requester.trial(v.cluster, &text));
    Ok(read.await??)
}

fn requester(only_reads: bool) -> Requester {
    let user = user();
    Requester { user, only_reads }
}

/// Finds a dataset by its name, a unique prefix of the name, or `last`. Returns the newest version,
/// unless the text ends in `@` and the first digits of another version's digest.
pub(super) fn dataset(cluster: &Cluster, text: &str) -> Result<(String, Digest), DocumentError> {
    let (name, version) = text
        .split_once('@')
        .map_or((text, None), |(n, v)| (n, Some(v)));
    let name = selector::dataset(cluster, name)?;
    let versions = cluster
        .library()
        .datasets()
        .get(name)
        .map(Vec::as_slice)
        .unwrap_or_default();

    let digest = match version {
        None => versions.last().copied(),
        Some(prefix) => {
            let hexes: Vec<String> = versions.iter().map(Digest::hex).collect();
            let hex =
                selector::choose("dataset version", prefix, hexes.iter().map(String::as_str))?;
            Digest::parse(hex)
        }
    };

    let digest =
        digest.ok_or_else(|| DocumentError::NotFound(format!("no dataset is named {text}")))?;
    Ok((name.to_owned(), digest))
}
