//! `DELETE /v1/coordinators/HOST:PORT`: removes a coordinator.

use axum::Router;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::delete;
use http::StatusCode;

use super::error_response;
use crate::api::context::Context;
use crate::peers;

pub(super) fn routes() -> Router<Context> {
    Router::new().route("/v1/coordinators/{address}", delete(remove))
}

async fn remove(State(context): State<Context>, Path(address): Path<String>) -> Response {
    match peers::remove(&context, &address).await {
        Ok(()) => StatusCode::ACCEPTED.into_response(),
        Err(reason) => error_response(StatusCode::CONFLICT, reason),
    }
}
