//! Routes about how a trial was produced: show the trial's provenance, list its stored files,
//! compare the files with another trial's files, and repeat the trial.

mod archive;

use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bonfire_domain::admission::Notices;
use bonfire_domain::cluster::repeat;
use bonfire_domain::cluster::{Sweep, Trial};
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::origin::Origin;
use bonfire_domain::view::selector;
use bonfire_domain::view::{self, CodeDiff, Provenance, StoredFile};
use bonfire_domain::{Digest, TrialId};
use bonfire_proto::bodies::Submitted;
use bonfire_proto::wire::Submit;
use http::StatusCode;
use serde::Deserialize;
use tokio::task::spawn_blocking;

use super::{document_error, error_response, failed};
use crate::access::caller::{submitter, user};
use crate::api::commands;
use crate::api::context::Context;
use crate::api::documents::{DocumentError, selectors};
use crate::tracking::tracker::Points;

/// Maximum size of an archive whose files are listed or compared, because the archive is read into
/// memory.
const ARCHIVE_BYTES_MAX: u64 = 64 << 20;

type TrialPath = Path<(String, String)>;

pub(super) fn routes() -> Router<Context> {
    Router::new()
        .route("/v1/trials/{sweep}/{number}/provenance", get(provenance))
        .route("/v1/trials/{sweep}/{number}/files", get(files))
        .route("/v1/trials/{sweep}/{number}/diff", get(diff))
        .route("/v1/trials/{sweep}/{number}/repeat", post(repeat))
}

/// A trial as the caller sees it.
struct SelectedTrial {
    id: TrialId,
    sweep: Sweep,
    trial: Trial,
    origin: Option<Origin>,
    /// Whether the caller may not see the trial's program and its files.
    is_program_hidden: bool,
}

impl SelectedTrial {
    /// `only_reads` is false if the caller is about to act on the trial. It affects what `last`
    /// selects.
    async fn from_path(
        context: &Context,
        Path((sweep, number)): TrialPath,
        only_reads: bool,
    ) -> Result<SelectedTrial, Response> {
        SelectedTrial::from_selector(context, format!("{sweep}/{number}"), only_reads)
            .await
            .map_err(document_error)
    }

    async fn from_selector(
        context: &Context,
        text: String,
        only_reads: bool,
    ) -> Result<SelectedTrial, DocumentError> {
        let text = selectors::trial(context, text, only_reads).await?;
        let cluster = context
            .app
            .snapshot_of(text.rsplit_once('/').map_or("last", |(sweep, _)| sweep))
            .await?;
        let id = selector::trial(&cluster, &text)?;

        let (sweep, trial) = cluster
            .sweep(id.sweep)
            .and_then(|sweep| Some((sweep, sweep.trial(id.number)?)))
            .ok_or_else(|| DocumentError::NotFound(format!("{text} was deleted")))?;
        Ok(SelectedTrial {
            id,
            sweep: sweep.clone(),
            trial: Trial::clone(&trial),
            origin: cluster.origin(id.sweep).cloned(),
            is_program_hidden: view::hides_program(
                sweep,
                submitter().map(|who| who.name).as_deref(),
            ),
        })
    }

    fn label(&self) -> String {
        self.sweep.label_of(self.id.number)
    }

    fn refuse(&self, why: String) -> Response {
        let status = if self.is_program_hidden {
            StatusCode::FORBIDDEN
        } else {
            StatusCode::BAD_REQUEST
        };
        error_response(status, why)
    }

    fn archive(&self) -> Result<Option<BlobRef>, String> {
        view::stored_files(&self.sweep, &self.trial, self.is_program_hidden)
            .map_err(|why| format!("the files of {} are {why}", self.label()))
    }

    /// Reads the archive of the trial's files. The result is empty if the trial had no files.
    async fn read_archive(&self, context: &Context) -> Result<Vec<u8>, String> {
        let label = self.label();
        let Some(blob) = self.archive()? else {
            return Ok(Vec::new());
        };
        if blob.bytes > ARCHIVE_BYTES_MAX {
            let max = ARCHIVE_BYTES_MAX >> 20;
            return Err(format!(
                "the files of {label} have more than {max} MiB: fetch them with bonfire trial files {label} FOLDER"
            ));
        }
        let bytes = context.blobs.read_span((blob.digest, 0..blob.bytes)).await;
        match bytes.map_err(|error| format!("cannot read the files of {label}: {error}"))? {
            bytes if Digest::of(&bytes) == blob.digest => Ok(bytes),
            _ => Err(format!("the stored files of {label} are damaged")),
        }
    }
}

async fn provenance(
    State(context): State<Context>,
    path: TrialPath,
) -> Result<Json<Provenance>, Response> {
    let selected = SelectedTrial::from_path(&context, path, true).await?;
    let overruled = selected.sweep.overruled_attempts(selected.id.number);
    // An error is ignored, because the provenance is still useful without the metrics.
    let series = context
        .tracker
        .find(vec![selected.id], overruled)
        .await
        .unwrap_or_default();

    let reader = user();
    let document = spawn_blocking(move || {
        let mut document = view::provenance(
            &selected.sweep,
            &selected.trial,
            selected.origin.as_ref(),
            reader.as_deref(),
            selected.is_program_hidden,
        );
        let points = Points::open(series.into_iter().map(|series| (series, None)));
        for (key, value) in points.iter().flat_map(Points::last_values) {
            document
                .results
                .entry(format!("last {key}"))
                .or_insert_with(|| format!("{value:?}"));
        }
        Json(document)
    });
    document.await.map_err(failed)
}

async fn files(
    State(context): State<Context>,
    path: TrialPath,
) -> Result<Json<Vec<StoredFile>>, Response> {
    let selected = SelectedTrial::from_path(&context, path, true).await?;
    let bytes = selected
        .read_archive(&context)
        .await
        .map_err(|why| selected.refuse(why))?;
    spawn_blocking(move || archive::list(&bytes))
        .await
        .map_err(failed)?
        .map(Json)
        .map_err(failed)
}

#[derive(Deserialize)]
struct DiffQuery {
    to: String,
}

async fn diff(
    State(context): State<Context>,
    path: TrialPath,
    Query(query): Query<DiffQuery>,
) -> Result<Json<CodeDiff>, Response> {
    let old = SelectedTrial::from_path(&context, path, true).await?;
    let new = SelectedTrial::from_selector(&context, query.to, true)
        .await
        .map_err(document_error)?;

    let mut diff = CodeDiff::default();
    if old.archive().is_err() || old.archive() != new.archive() {
        match (
            old.read_archive(&context).await,
            new.read_archive(&context).await,
        ) {
            (Ok(old), Ok(new)) => {
                diff.files = spawn_blocking(move || archive::diff(&old, &new))
                    .await
                    .map_err(failed)?
                    .map_err(failed)?
            }
            (Err(why), _) | (_, Err(why)) => diff.not_compared = Some(why),
        }
    }
    Ok(Json(diff))
}

/// Repeats a trial as a new sweep. This is an ordinary submission, so the caller owns the sweep,
/// and the caller's account and limits apply.
async fn repeat(
    State(context): State<Context>,
    path: TrialPath,
) -> Result<(StatusCode, Json<Submitted>), Response> {
    let selected = SelectedTrial::from_path(&context, path, false).await?;
    let sweep = &selected.sweep;
    let trial = &selected.trial;
    let user = user();
    if let Some(why) = repeat::obstacle(sweep, trial, user.as_deref(), selected.is_program_hidden) {
        return Err(selected.refuse(why));
    }

    let Some(mut spec) = repeat::spec(sweep, trial) else {
        let text =
            "its search no longer allows its parameters: add them to search.start of a new sweep";
        return Err(selected.refuse(format!("{}: {text}", selected.label())));
    };

    if sweep.owner() != user.as_deref() {
        spec.resources.priority = spec.resources.priority.min(0);
        spec.resources.preempt = false;
    }

    let mut origin = selected.origin.clone().unwrap_or_default();
    env!("CARGO_PKG_VERSION").clone_into(&mut origin.version);
    if let Some(git) = &mut origin.git {
        git.dirty |= sweep.has_replaced_program();
    }

    let request = Submit {
        request_id: getrandom::u64().map_err(failed)?,
        name: spec.name.clone(),
        spec: spec.canonical(),
        dataset: sweep.dataset,
        fixed_name: false,
        origin,
    };

    let notices = Notices {
        warnings: repeat::warning(sweep, trial).into_iter().collect(),
        notes: Vec::new(),
    };
    let sweep = commands::submit(&context, request)
        .await
        .map_err(IntoResponse::into_response)?;
    Ok((StatusCode::CREATED, Json(Submitted { sweep, notices })))
}
