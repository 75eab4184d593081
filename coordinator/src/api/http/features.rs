//! `/v1/features`: the feature views, and the newest feature values of entities.

use axum::extract::{DefaultBodyLimit, Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, put};
use axum::{Json, Router};
use bonfire_proto::bodies::{FeatureQuery, FeatureRows};
use bonfire_records::{self as runs, DataWrite, FeaturesWrite, Write};
use bytes::Bytes;
use serde_json::{Value, json};

use super::{HttpError, invalid};
use crate::api::context::Context;
use crate::api::owners::check_dataset;

const BODY_BYTES_MAX: usize = 16 << 20;
/// Maximum of the number of entities times the number of views, in one request.
const FEATURES_MAX: usize = 100_000;

pub(super) fn routes() -> Router<Context> {
    Router::new()
        .route("/v1/features", get(list).post(find))
        .route("/v1/features/{view}", put(publish))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
}

async fn list(State(context): State<Context>) -> Result<Json<Value>, HttpError> {
    Ok(Json(context.runs.read(runs::feature_views).await?))
}

/// The body is read as JSON, whatever the content type of the request is.
async fn find(State(context): State<Context>, body: Bytes) -> Result<Json<FeatureRows>, HttpError> {
    let query: FeatureQuery = serde_json::from_slice(&body).map_err(|e| {
        invalid(format!(
            "the body must have \"views\" and \"entities\": {e}"
        ))
    })?;
    if query.views.len().saturating_mul(query.entities.len()) > FEATURES_MAX {
        return Err(invalid(format!(
            "too many features: entities times views must be at most {FEATURES_MAX}"
        )));
    }
    let now = context.milliseconds() as f64 / 1e3;
    let rows = context
        .runs
        .read(move |db| runs::features(db, &query.views, &query.entities, now));
    Ok(Json(FeatureRows { rows: rows.await? }))
}

async fn publish(
    State(context): State<Context>,
    Path(view): Path<String>,
    Json(write): Json<FeaturesWrite>,
) -> Result<Response, HttpError> {
    if let Err(error) = check_dataset(&context, &view).await {
        return Ok(error.into_response());
    }
    let write = Write::Data(DataWrite::Features(FeaturesWrite { view, ..write }));
    context.runs.write(write).await?;
    Ok(Json(json!({})).into_response())
}
