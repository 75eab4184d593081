//! Lists, curves and files of runs for the web interface, and the removal of deleted runs.

use std::time::Duration;

use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bonfire_proto::bodies::Removed;
use bonfire_records::{
    self as runs, ExperimentRow, Keys, LifecycleStage, LoggedFile, OWNER_TAG, RunList, RunRow,
    Search, Write,
};
use http::StatusCode;
use serde::Deserialize;

use super::{HttpError, deleted_sweeps, document_error, error_response};
use crate::access::caller;
use crate::access::permissions::Group;
use crate::api::auth::require;
use crate::api::context::Context;
use crate::api::documents::run_curves::{self, CurveSelection};

/// Number of runs in a page, unless the request sets `limit`.
const PAGE_RUNS: usize = 100;

pub(super) fn routes() -> Router<Context> {
    Router::new()
        .route("/v1/experiments", get(experiments))
        .route("/v1/experiments/{id}/keys", get(keys))
        .route("/v1/runs", get(list))
        .route("/v1/runs/{id}", get(show))
        .route("/v1/runs/{id}/files", get(files_of_run))
        .route("/v1/logged-models/{id}/files", get(files_of_model))
        .route("/v1/curves", get(curves))
        .route("/v1/gc", post(remove_garbage))
}

async fn experiments(
    State(context): State<Context>,
) -> Result<Json<Vec<ExperimentRow>>, HttpError> {
    context.trial_runs.update_for_reading().await?;
    Ok(Json(context.runs.read(runs::experiment_rows).await?))
}

async fn keys(
    State(context): State<Context>,
    Path(id): Path<i64>,
) -> Result<Json<Keys>, HttpError> {
    Ok(Json(context.runs.read(move |db| runs::keys(db, id)).await?))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ListQuery {
    experiment: Option<i64>,
    filter: String,
    order: Option<String>,
    offset: u32,
    limit: Option<usize>,
    /// Leaves out runs whose parent is listed.
    grouped: bool,
    deleted: bool,
}

async fn list(
    State(context): State<Context>,
    Query(query): Query<ListQuery>,
) -> Result<Json<RunList>, HttpError> {
    context.trial_runs.update_for_reading().await?;
    let experiment = query.experiment;
    let is_grouped = query.grouped;
    let search = Search {
        filter: query.filter,
        order: query.order.into_iter().collect(),
        stages: if query.deleted {
            LifecycleStage::Deleted
        } else {
            LifecycleStage::Active
        },
        limit: Some(query.limit.unwrap_or(PAGE_RUNS)),
        page: query.offset.to_string(),
        ..Search::default()
    };

    let now = context.milliseconds();
    let page = context
        .runs
        .read(move |db| runs::run_list(db, experiment, is_grouped, &search, now));
    let mut page = page.await?;
    page.runs.iter_mut().for_each(add_permission);
    Ok(Json(page))
}

async fn show(
    State(context): State<Context>,
    Path(id): Path<String>,
) -> Result<Json<RunRow>, HttpError> {
    context.trial_runs.update_for_reading().await?;
    let now = context.milliseconds();
    let read = context.runs.read(move |db| runs::run_row(db, &id, now));
    let mut row = read.await?;
    add_permission(&mut row);
    Ok(Json(row))
}

fn add_permission(row: &mut RunRow) {
    let owner = row.run.data.tags.iter().find(|tag| tag.key == OWNER_TAG);
    let owner = owner.map(|tag| tag.value.as_str());
    row.may_change = caller::current().is_some_and(|caller| caller.may_change(owner));
}

async fn files_of_run(
    State(context): State<Context>,
    Path(id): Path<String>,
) -> Result<Json<Vec<LoggedFile>>, HttpError> {
    let files = context.runs.read(move |db| runs::files_of_run(db, &id));
    Ok(Json(files.await?))
}

async fn files_of_model(
    State(context): State<Context>,
    Path(id): Path<String>,
) -> Result<Json<Vec<LoggedFile>>, HttpError> {
    let files = context
        .runs
        .read(move |db| runs::files_in(db, runs::logged_model(db, &id)?.location()));
    Ok(Json(files.await?))
}

/// Returns metric curves. The query has `run` or `trial`, any number of `key`, and optionally
/// `points`.
async fn curves(
    State(context): State<Context>,
    Query(query): Query<Vec<(String, String)>>,
) -> Response {
    let values = |name: &str| -> Vec<String> {
        query
            .iter()
            .filter(|(key, _)| key == name)
            .map(|(_, value)| value.clone())
            .collect()
    };
    let invalid = |text: &str| error_response(StatusCode::BAD_REQUEST, text);

    let points = values("points").pop().map(|text| text.parse::<usize>());
    let Ok(points) = points.transpose() else {
        return invalid("points must be a whole number");
    };

    let keys = values("key");
    let selection = CurveSelection { keys, points };
    match (values("run").pop(), values("trial").pop()) {
        (Some(run), None) => {
            let curves = context
                .runs
                .read(move |db| run_curves::of_run(db, &run, &selection));
            curves.await.map(Json).map_err(HttpError).into_response()
        }
        (None, Some(trial)) => {
            let curves = run_curves::of_trial(&context, trial, selection).await;
            curves.map(Json).map_err(document_error).into_response()
        }
        _ => invalid("give either run=ID or trial=NAME/NUMBER"),
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct GarbageQuery {
    older_than_seconds: u64,
    dry_run: bool,
    backups: bool,
}

async fn remove_garbage(
    State(context): State<Context>,
    Query(query): Query<GarbageQuery>,
) -> Result<Json<Removed>, Response> {
    if query.backups {
        require(Group::Administer, "freeing the files of backups")
            .map_err(|error| error.response(true))?;
    }

    let failed = |error| HttpError(error).into_response();
    // Each trial is mirrored as a run. This update marks the runs of deleted sweeps as deleted.
    context
        .trial_runs
        .update(Duration::ZERO)
        .await
        .map_err(failed)?;

    let cluster = context
        .app
        .snapshot()
        .await
        .map_err(|error| document_error(error.into()))?;
    let sweeps: Vec<String> = cluster.sweeps().map(|sweep| sweep.name.clone()).collect();
    let age_ms = query.older_than_seconds.saturating_mul(1_000);
    let before = context.milliseconds().saturating_sub_unsigned(age_ms);

    let names = sweeps.clone();
    let upload_cutoff_ms = context.janitor.upload_cutoff_ms();
    let garbage = context
        .runs
        .read(move |db| {
            let mut garbage = runs::garbage(db, before, &names)?;
            let model_files = runs::unused_model_files(db, upload_cutoff_ms)?;
            garbage.bytes += model_files.iter().map(|(_, bytes)| bytes).sum::<u64>();
            Ok(garbage)
        })
        .await
        .map_err(failed)?;

    if !query.dry_run {
        let uploaded_before = Some(upload_cutoff_ms);
        let write = Write::RemoveGarbage {
            before,
            sweeps,
            uploaded_before,
        };
        context.runs.write(write).await.map_err(failed)?;
        // Delete only files older than this. A newer file may belong to an upload that is not yet
        // recorded. If such a file stays unused, it is deleted later.
        let age = context.limits.orphan_age();
        context.runs.delete_unused_files(age).await;
    }

    let prepared_bytes = deleted_sweeps::free_prepared(&context, query.dry_run).await?;
    let report_bytes = deleted_sweeps::free_reports(&context, query.dry_run)
        .await
        .map_err(document_error)?;

    let mut backups = None;
    if let Some(store) = &context.blobs.store {
        let backups_before = query.backups.then(|| {
            crate::access::tokens::system_time()
                .0
                .saturating_sub(age_ms)
        });
        match store
            .backup_space(&context.janitor.users, backups_before, query.dry_run)
            .await
        {
            Ok(space) => backups = Some(space),
            Err(fault) if query.backups => {
                return Err(super::stored_blobs::fault_response(store, &fault));
            }
            Err(_) => {}
        }
        if backups.is_some() && !query.dry_run {
            context.janitor.collect().await;
        }
    }

    Ok(Json(Removed {
        garbage,
        backups,
        prepared_bytes,
        report_bytes,
    }))
}
