//! `GET` and `PUT /v1/sources/DATASET`: where a dataset comes from.
//! `GET /v1/sources/DATASET/consent`: what users need to accept that source.

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use bonfire_proto::bodies::SourceConsent;
use bonfire_records::{self as runs, DataWrite, Write};
use http::StatusCode;
use serde_json::Value;

use super::asks::command_error;
use super::{HttpError, error_response};
use crate::access::permissions::Group;
use crate::api::auth::require;
use crate::api::context::Context;
use crate::api::owners::{Claim, check_dataset};

pub(super) fn routes() -> Router<Context> {
    Router::new()
        .route("/v1/sources/{dataset}", get(show).put(put))
        .route("/v1/sources/{dataset}/consent", get(consent))
}

async fn show(State(context): State<Context>, Path(dataset): Path<String>) -> Response {
    let name = dataset.clone();
    let found = match context.runs.read(move |db| runs::source(db, &name)).await {
        Ok(found) if runs::is_view(&found) => return Json(found).into_response(),
        Ok(found) => found,
        Err(error) => return HttpError::from(error).into_response(),
    };

    if let Err(error) = require(Group::Change, "reading a source") {
        return error.response(false);
    }
    match Claim::of(&context, &dataset).await {
        Ok(Claim::Allowed) => Json(found).into_response(),
        // The source has no dataset. Any user's interrupted import may have left the source behind.
        Ok(Claim::Free) => error_response(
            StatusCode::NOT_FOUND,
            format!("no dataset is named {dataset}"),
        ),
        Ok(Claim::Taken(refusal)) => error_response(StatusCode::FORBIDDEN, refusal),
        Err(error) => command_error(&error.into()),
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
        if !old.is_ok_and(|old| only_records_join(&source, &old)) {
            return Ok(command_error(&error));
        }
    }

    if let Err(error) = require(Group::Change, "changing a source") {
        let name = dataset.clone();
        let old = context.runs.read(move |db| runs::source(db, &name)).await?;
        if !is_result_of(&source, &old) {
            return Ok(error.response(false));
        }
    }

    let write = Write::Data(DataWrite::Source(dataset, source.clone()));
    context.runs.write(write).await?;
    Ok(Json(source).into_response())
}

/// Whether `new` and `old` are the same feature view, which a retraining may have recomputed.
fn is_result_of(new: &Value, old: &Value) -> bool {
    runs::is_view(old) && runs::is_view(new) && new["view"] == old["view"]
}

/// Whether the only change to a feature view is one more entry in its list of joins. Everybody who
/// trains with the view adds an entry.
fn only_records_join(new: &Value, old: &Value) -> bool {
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

/// The data for consent has its own route. It cannot be a field of the source, because an older
/// coordinator returns any field that a user has stored.
async fn consent(
    State(context): State<Context>,
    Path(dataset): Path<String>,
) -> Result<Json<SourceConsent>, HttpError> {
    let fleet = fleet_id(&context).await?;
    let may_read = matches!(Claim::of(&context, &dataset).await, Ok(Claim::Allowed));
    let unchanged = context
        .runs
        .read(move |db| runs::unchanged_source(db, &dataset))
        .await?
        .filter(|_| may_read);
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
