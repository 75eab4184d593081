//! The JSON documents. They are the same over gRPC (`Get`, `Read`, `Watch`) and HTTP (`GET`).
//!
//! docs/reference/interfaces.md lists the paths, and `request.rs` parses them.
//!
//! A sweep is given by a selector: a name, a unique prefix, or `last`. With `?own`, `last` never
//! means the sweep of a colleague.
//!
//! The *revision* of a document is the log index of the state that the document shows.

mod chunks;
mod curves;
mod points;
mod queue;
mod request;
pub(crate) mod run_curves;
pub(crate) mod selectors;
mod system;
mod thinning;
mod trial;
mod why;

use std::collections::BTreeSet;

use bonfire_domain::cluster::{Cluster, Sweep};
use bonfire_domain::spec::{hidden_address, with_notify_address};
use bonfire_domain::view::selector::{self, SelectError};
use bonfire_domain::view::{self, FleetDocument, MlflowDocument, NodeDocument};
use bonfire_domain::{SweepId, WallMs};
use bonfire_proto::wire::{DOCUMENT_BYTES_MAX, Document};
use bytes::Bytes;
use serde::Serialize;
use serde_json::json;
use tokio::task::spawn_blocking;

use crate::access::caller::{self, Caller};
use crate::api::context::Context;
use crate::api::owners::usable_name;
use crate::app::AppError;
use crate::tracking::tracker::{LogEntry, LogRange};
use request::{Request, parse, sweep_of_trial};
use selectors::dataset;
use why::{Conditions, WaitingReasons, waiting_reasons};

pub(crate) use chunks::StreamedDocument;
pub(crate) use curves::history;

/// A command line of 0.6 looks for these names before it submits. Without them, it would ask its
/// user to upgrade the coordinator, before the coordinator can say that it is the other way round.
const SETTINGS_OF_0_6: [&str; 21] = [
    "after and inputs",
    "checkpoint.keep.every",
    "checkpoint.keep.trials",
    "checkpoint.resume: false",
    "data.dates_version",
    "data.files",
    "data.offsets",
    "data.split.stratify",
    "metrics: tensorboard",
    "model.from, an imported checkpoint or the stages of a trial",
    "notify.on: attention",
    "parameter_file",
    "resources.gpu between quarters",
    "resources.gpu_memory",
    "resources.gpu_numbers",
    "resources.slots of a built-in model",
    "retry.lost: 100 with workdir: here",
    "the folder of the project",
    "train.rows_version",
    "train.small_categories",
    "workdir",
];

/// Why a document is not available.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DocumentError {
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    InvalidRequest(String),
    #[error("{0}")]
    Failed(String),
    #[error(transparent)]
    App(#[from] AppError),
}

pub(crate) fn failed(error: impl std::fmt::Display) -> DocumentError {
    DocumentError::Failed(error.to_string())
}

impl From<SelectError> for DocumentError {
    fn from(error: SelectError) -> DocumentError {
        if error.is_wrong_request() {
            DocumentError::InvalidRequest(error.to_string())
        } else {
            DocumentError::NotFound(error.to_string())
        }
    }
}

/// The document at a path.
///
/// # Errors
/// [`DocumentError`] if the path is invalid or names nothing that exists.
pub(crate) async fn get(context: &Context, path: &str) -> Result<Document, DocumentError> {
    let mut chunks = StreamedDocument::open(context, path).await?;
    let revision = chunks.revision;
    match chunks.join(DOCUMENT_BYTES_MAX).await? {
        (json, true) => Ok(Document { json, revision }),
        (_, false) => Err(DocumentError::Failed(format!(
            "{path} has more than {} MB: read it over HTTP, or with a newer version of bonfire",
            DOCUMENT_BYTES_MAX >> 20
        ))),
    }
}

/// Creates a document that is not streamed in chunks.
async fn create_document(context: &Context, request: Request) -> Result<Document, DocumentError> {
    match request {
        Request::Fleet => fleet(context).await,
        Request::Queue => queue::queue(context).await,
        Request::Machines => queue::machines(context).await,
        Request::Hours { period } => queue::hours(context, &period).await,
        Request::UsableName(name) => {
            let json = encode(&usable_name(context, name).await?)?;
            Ok(Document { json, revision: 0 })
        }
        Request::Trial(text) => trial::trial(context, text).await,
        Request::TrialWhy(text) => why::trial(context, text).await,
        Request::TrialStacks(text) => {
            let (document, revision) = crate::api::stacks::collect(context, text).await?;
            encode(&document).map(|json| Document { json, revision })
        }
        Request::TrialSystem(text) => system::of_trial(context, text).await,
        Request::SweepSystem(name) => system::of_sweep(context, name).await,
        Request::TrialLogs { trial, range } => logs(context, &trial, range).await,
        Request::SweepCurves {
            name,
            key,
            is_sample,
        } => curves::curves(context, name, key, is_sample).await,
        Request::SweepImportance(name) => curves::importances(context, name).await,
        request => {
            let waiting_reasons = match &request {
                Request::Sweeps
                | Request::Sweep(_)
                | Request::SweepSample(_)
                | Request::SweepSummary(_) => {
                    waiting_reasons(context, request.sweep().map(str::to_owned)).await?
                }
                _ => WaitingReasons::default(),
            };
            let cluster = match request.sweep() {
                Some(name) => context.app.snapshot_of(name).await?,
                None => context.app.snapshot().await?,
            };
            let mlflow = match &request {
                Request::Sweep(name) | Request::SweepSample(name) | Request::SweepMlflow(name) => {
                    let id = selector::sweep(&cluster, name)?;
                    context.mlflow.document(&cluster, id).await
                }
                _ => None,
            };

            let wall = context.clock.wall();
            // The caller is known only in the task of the request, not on the blocking thread.
            let caller = caller::current();
            on_blocking_thread(move || {
                let revision = cluster.applied().0;
                let caller = caller.as_ref();
                create_from_state(&cluster, request, wall, &waiting_reasons, mlflow, caller)
                    .map(|json| Document { json, revision })
            })
            .await
        }
    }
}

/// Runs long work on a blocking thread.
async fn on_blocking_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, DocumentError> + Send + 'static,
) -> Result<T, DocumentError> {
    spawn_blocking(work)
        .await
        .unwrap_or_else(|e| Err(failed(e)))
}

fn encode(document: &impl Serialize) -> Result<Bytes, DocumentError> {
    Ok(serde_json::to_vec(document).map_err(failed)?.into())
}

/// Creates a document that only needs the replicated state.
fn create_from_state(
    cluster: &Cluster,
    request: Request,
    wall: WallMs,
    waiting_reasons: &WaitingReasons,
    mlflow: Option<MlflowDocument>,
    caller: Option<&Caller>,
) -> Result<Bytes, DocumentError> {
    let user = caller.and_then(Caller::user);
    let submitter = caller.and_then(|caller| caller.submitter.as_ref());
    let row = |sweep: &Sweep| {
        let mut row = view::sweep_row(sweep, wall);
        waiting_reasons.add(sweep.id, &mut row.reason, &mut row.loading, &mut row.step);
        waiting_reasons.add_epochs(sweep.id, &mut row.running);
        if caller.is_some_and(|caller| caller.may_change(sweep.owner())) {
            row.actions = view::sweep_controls(sweep, sweep.owner() == user);
        }
        row
    };

    let deleted = |what: &str| DocumentError::NotFound(format!("{what} was deleted"));
    let is_sample = matches!(request, Request::SweepSample(_));
    match request {
        Request::Sweeps => encode(&cluster.sweeps().map(row).collect::<Vec<_>>()),
        Request::OwnSweeps => {
            let own = cluster.sweeps().filter(|s| s.owner() == user);
            encode(&own.map(row).collect::<Vec<_>>())
        }
        Request::Sweep(name) | Request::SweepSample(name) => {
            let id = selector::sweep(cluster, &name)?;
            let mut document = view::sweep(cluster, id, wall).ok_or_else(|| deleted(&name))?;
            waiting_reasons.add(
                id,
                &mut document.reason,
                &mut document.loading,
                &mut document.step,
            );
            waiting_reasons.add_epochs(id, &mut document.trials);
            document.mlflow = mlflow;
            if is_sample {
                view::keep_sample(&mut document.trials);
            }
            encode(&document)
        }
        Request::SweepMlflow(_) => encode(&mlflow),
        Request::SweepSummary(name) => {
            let id = selector::sweep(cluster, &name)?;
            let sweep = cluster.sweep(id).ok_or_else(|| deleted(&name))?;
            encode(&row(sweep))
        }
        Request::SweepTrials(name) => {
            let id = selector::sweep(cluster, &name)?;
            let document = view::sweep(cluster, id, wall).ok_or_else(|| deleted(&name))?;
            encode(&document.trials)
        }
        Request::SweepCheckpoints(name) => {
            let id = selector::sweep_with_trials(cluster, &name)?;
            let sweep = cluster.sweep(id).ok_or_else(|| deleted(&name))?;
            let trials = sweep.trials();
            let all = trials
                .iter()
                .flat_map(|trial| view::checkpoints(sweep, trial));
            encode(&all.collect::<Vec<_>>())
        }
        Request::SweepSpec(name) => {
            let id = selector::sweep(cluster, &name)?;
            let sweep = cluster.sweep(id).ok_or_else(|| deleted(&name))?;
            let url = hidden_address(&sweep.spec.tracking.notify.url);
            let text = view::without_shell(with_notify_address(&sweep.spec_text, &url));
            Ok(if submitter.is_some_and(|who| !who.is(sweep.owner())) {
                view::without_env(&text).into()
            } else {
                text.into()
            })
        }
        Request::SweepNext { name, count } => {
            let id = selector::sweep(cluster, &name)?;
            encode(&view::suggestions(cluster, id, count).ok_or_else(|| deleted(&name))?)
        }
        Request::TrialCheckpoints(text) => {
            let id = selector::trial(cluster, &text)?;
            let document = view::trial(cluster, id).ok_or_else(|| deleted(&text))?;
            encode(&document.checkpoints)
        }
        Request::Checkpoint { text, best } => {
            if let Some(trial) = text.strip_suffix(view::EARLIER_SUFFIX) {
                let id = selector::trial(cluster, trial)?;
                let sweep = cluster.sweep(id.sweep).ok_or_else(|| deleted(&text))?;
                let checkpoint = view::earlier_checkpoint(sweep, id.number, best);
                let kind = "checkpoint";
                return encode(&checkpoint.ok_or(selector::SelectError::None { kind, text })?);
            }
            let (id, step) = selector::checkpoint(cluster, &text, best)?;
            let document = view::trial(cluster, id).ok_or_else(|| deleted(&text))?;
            let checkpoint = document.checkpoints.into_iter().find(|c| c.step == step);
            encode(&checkpoint.ok_or_else(|| deleted(&text))?)
        }
        Request::Datasets => encode(&view::datasets(cluster)),
        Request::Dataset(text) => {
            let (name, version) = dataset(cluster, &text)?;
            encode(&view::dataset(cluster, &name, Some(version)).ok_or_else(|| deleted(&text))?)
        }
        Request::DatasetManifest(text) => {
            let (_, version) = dataset(cluster, &text)?;
            let manifest = cluster
                .library()
                .version_text(version)
                .ok_or_else(|| deleted(&text))?;
            Ok(Bytes::copy_from_slice(manifest.as_bytes()))
        }
        Request::DatasetSweeps(text) => {
            let (name, _) = dataset(cluster, &text)?;
            encode(&curves::sweeps_of_dataset(cluster, &name))
        }
        Request::DatasetVersions(text) => {
            let (name, _) = dataset(cluster, &text)?;
            encode(&view::versions(cluster, &name))
        }
        Request::SweepMetrics(_)
        | Request::SweepPoints(_)
        | Request::SweepDetails(_)
        | Request::SweepCurves { .. }
        | Request::SweepImportance(_)
        | Request::Trial(_)
        | Request::TrialMetrics { .. }
        | Request::TrialLogs { .. }
        | Request::TrialWhy(_)
        | Request::TrialStacks(_)
        | Request::TrialSystem(_)
        | Request::SweepSystem(_)
        | Request::UsableName(_)
        | Request::Queue
        | Request::Machines
        | Request::Hours { .. }
        | Request::Fleet => Err(DocumentError::Failed(
            "this document needs more than the replicated state".to_owned(),
        )),
    }
}

async fn fleet(context: &Context) -> Result<Document, DocumentError> {
    let (document, revision) = fleet_document(context).await?;
    Ok(Document {
        json: encode(&document)?,
        revision,
    })
}

/// The document of the fleet, and its revision.
pub(crate) async fn fleet_document(context: &Context) -> Result<(FleetDocument, u64), AppError> {
    let own_id = context.node();
    let nodes = match &context.nodes {
        Some(nodes) => nodes.addresses.clone(),
        None => [(own_id, context.address.to_string())].into(),
    };
    let unreachable = match &context.replicator {
        Some(replicator) => replicator.unreachable_peers().await,
        None => BTreeSet::new(),
    };
    let conditions = Conditions::of(context);
    let alerts = context.alerts.clone();
    let mlflow = context.mlflow.address().map(str::to_owned);

    let read = context.app.read(move |view| {
        let is_leading = view.leader.is_some();
        let node = |(node, address): (u64, String)| {
            let role = match node {
                node if is_leading && node == own_id => "leader",
                node if unreachable.contains(&node) => "away",
                _ => "follower",
            };
            NodeDocument {
                node,
                address,
                role: role.to_owned(),
            }
        };
        let lost = view
            .leader
            .map(|leader| view::lost_workers(view.cluster, leader));
        let absent_workers = view
            .leader
            .map(|leader| view::absent_workers(view.cluster, leader));
        let document = FleetDocument {
            leader: is_leading.then_some(own_id),
            term: view.term,
            mlflow,
            nodes: nodes.into_iter().map(node).collect(),
            workers: view::workers(view.cluster, view.leader),
            lost: lost.unwrap_or_default(),
            away: absent_workers.unwrap_or_default(),
            closed: view::cordoned_workers(view.cluster, view.leader),
            notices: conditions.notices(view),
            pools: conditions.pools,
            settings: SETTINGS_OF_0_6.map(str::to_owned).into(),
            attention: alerts.attention(view, &unreachable),
        };
        (document, view.cluster.applied().0)
    });
    read.await
}

async fn logs(context: &Context, text: &str, range: LogRange) -> Result<Document, DocumentError> {
    let text = text.to_owned();
    let read = context.app.read(move |view| {
        selector::trial(view.cluster, &text).map(|id| (id, view.cluster.applied().0))
    });
    let (trial, revision) = read.await??;
    let series = chunks::find_series(context, vec![trial]).await?;
    let json = on_blocking_thread(move || {
        let series = series.into_iter().next().unwrap_or_default();
        let entries = series.logs(&range).map_err(failed)?;
        let lines: Vec<serde_json::Value> = entries.into_iter().map(log_line).collect();
        encode(&lines)
    });
    Ok(Document {
        json: json.await?,
        revision,
    })
}

fn log_line(entry: LogEntry) -> serde_json::Value {
    json!({
        "attempt": entry.attempt.0,
        "time": view::time_text(entry.line.time),
        "text": entry.line.text,
        "line": entry.number,
    })
}

/// The full name of a sweep.
pub(crate) fn sweep_name(cluster: &Cluster, id: SweepId) -> String {
    cluster
        .sweep(id)
        .map(|s| s.name.clone())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests;
