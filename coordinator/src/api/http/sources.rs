//! `GET` and `PUT /v1/sources/DATASET`: where a dataset comes from.

use axum::extract::{Path, State};
use axum::routing::get;
use axum::{Json, Router};
use bonfire_records::{self as runs, DataWrite, Write};
use serde_json::Value;

use super::HttpError;
use crate::api::context::Context;

pub(super) fn routes() -> Router<Context> {
    Router::new().route("/v1/sources/{dataset}", get(show).put(put))
}

async fn show(
    State(context): State<Context>,
    Path(dataset): Path<String>,
) -> Result<Json<Value>, HttpError> {
    let found = context.runs.read(move |db| runs::source(db, &dataset));
    Ok(Json(found.await?))
}

async fn put(
    State(context): State<Context>,
    Path(dataset): Path<String>,
    Json(source): Json<Value>,
) -> Result<Json<Value>, HttpError> {
    let write = Write::Data(DataWrite::Source(dataset, source.clone()));
    context.runs.write(write).await?;
    Ok(Json(source))
}
