//! `DELETE /v1/coordinators/HOST:PORT`: removes a coordinator.

use axum::Router;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::delete;
use http::StatusCode;

use super::error_response;
use crate::api::context::Context;
use crate::controllers::membership;

pub(super) fn routes() -> Router<Context> {
    Router::new().route("/v1/coordinators/{address}", delete(remove))
}

async fn remove(State(context): State<Context>, Path(address): Path<String>) -> Response {
    let (Some(nodes), Some(replicator)) = (&context.nodes, &context.replicator) else {
        let reason = "the fleet has only one coordinator: stop it instead";
        return error_response(StatusCode::CONFLICT, reason.to_owned());
    };
    let stores = context.blobs.local_stores();
    match membership::remove(&context.app, nodes, replicator, &stores, &address).await {
        Ok(()) => StatusCode::ACCEPTED.into_response(),
        Err(reason) => error_response(StatusCode::CONFLICT, reason),
    }
}
