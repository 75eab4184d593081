//! `GET` and `PUT /v1/sources/DATASET`: where a dataset comes from.
//! `GET /v1/sources/DATASET/consent`: what a client needs to check that its user has agreed to read
//! from that source (`crates/sources/src/consent.rs`).

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use bonfire_proto::bodies::SourceConsent;
use bonfire_records::{self as runs, DataWrite, Write};
use http::StatusCode;
use serde_json::Value;

use super::{HttpError, error_response};
use crate::access::permissions::Group;
use crate::api::auth::require;
use crate::api::commands::CommandError;
use crate::api::context::Context;
use crate::api::owners::{NameOwnership, check_dataset};

pub(super) fn routes() -> Router<Context> {
    Router::new()
        .route("/v1/sources/{dataset}", get(show).put(put))
        .route("/v1/sources/{dataset}/consent", get(consent))
}

async fn show(State(context): State<Context>, Path(dataset): Path<String>) -> Response {
    let name = dataset.clone();
    let source = match context.runs.read(move |db| runs::source(db, &name)).await {
        Ok(source) if runs::is_view(&source) => return Json(source).into_response(),
        Ok(source) => source,
        Err(error) => return HttpError::from(error).into_response(),
    };

    if let Err(error) = require(Group::Change, "reading a source") {
        return error.response(false);
    }
    match NameOwnership::of(&context, &dataset).await {
        Ok(NameOwnership::Allowed) => Json(source).into_response(),
        // A source without a dataset is left over from an interrupted import. It may be any user's,
        // so a submitter must not see it.
        Ok(NameOwnership::Unused) => error_response(
            StatusCode::NOT_FOUND,
            format!("no dataset is named {dataset}"),
        ),
        Ok(NameOwnership::Taken(refusal)) => error_response(StatusCode::FORBIDDEN, refusal),
        Err(error) => CommandError::from(error).into_response(),
    }
}

async fn put(
    State(context): State<Context>,
    Path(dataset): Path<String>,
    Json(source): Json<Value>,
) -> Result<Response, HttpError> {
    if let Err(error) = check_dataset(&context, &dataset).await {
        let name = dataset.clone();
        let old = context.runs.read(move |db| runs::source(db, &name)).await;
        if !old.is_ok_and(|old| only_adds_join(&source, &old)) {
            return Ok(error.into_response());
        }
    }

    if let Err(error) = require(Group::Change, "changing a source") {
        let name = dataset.clone();
        let old = context.runs.read(move |db| runs::source(db, &name)).await?;
        if !is_same_view(&source, &old) {
            return Ok(error.response(false));
        }
    }

    let write = Write::Data(DataWrite::Source(dataset, source.clone()));
    context.runs.write(write).await?;
    Ok(Json(source).into_response())
}

/// Whether `new` and `old` are the same feature view, which a retraining may have recomputed.
fn is_same_view(new: &Value, old: &Value) -> bool {
    runs::is_view(old) && runs::is_view(new) && new["view"] == old["view"]
}

/// Whether the only change to a feature view is one more entry in its list of joins. Everybody who
/// trains with the view adds an entry.
fn only_adds_join(new: &Value, old: &Value) -> bool {
    let split = |view: &Value| {
        let mut rest = view.as_object().cloned().unwrap_or_default();
        match rest.remove("joins") {
            Some(Value::Array(joins)) => (rest, joins),
            _ => (rest, Vec::new()),
        }
    };
    let (new_rest, new_joins) = split(new);
    let (old_rest, old_joins) = split(old);

    // A full list loses its oldest entry.
    let keeps_joins = new_joins.split_last().is_some_and(|(_, earlier)| {
        new_joins.len() >= old_joins.len() && old_joins.ends_with(earlier)
    });
    runs::is_view(old) && new_rest == old_rest && keeps_joins
}

/// This data is not a field of the source, because users write those.
async fn consent(
    State(context): State<Context>,
    Path(dataset): Path<String>,
) -> Result<Json<SourceConsent>, HttpError> {
    let fleet = fleet_id(&context).await?;
    let may_read = matches!(
        NameOwnership::of(&context, &dataset).await,
        Ok(NameOwnership::Allowed)
    );
    let unchanged = context
        .runs
        .read(move |db| runs::unchanged_source(db, &dataset))
        .await?;
    let unchanged = if may_read { unchanged } else { None };
    Ok(Json(SourceConsent { fleet, unchanged }))
}

/// The id of the fleet. The first call generates the id.
async fn fleet_id(context: &Context) -> Result<String, HttpError> {
    loop {
        if let Some(id) = context.runs.read(runs::fleet_id).await? {
            return Ok(id);
        }
        // The id is generated before the write, so that all coordinators store the same id.
        let sql = "SELECT lower(hex(randomblob(16)))";
        let id = context
            .runs
            .read(move |db| Ok(db.query_row(sql, [], |row| row.get(0))?));
        let write = Write::Data(DataWrite::FleetId(id.await?));
        context.runs.write(write).await?;
    }
}
