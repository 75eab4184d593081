//! An attempt *claims* a blob that it uploads, or that it finds already stored. The log does not
//! refer to the blob yet, so only the claim keeps garbage collection from deleting it
//! (`crates/domain/src/leader/garbage_collection.rs`). This module passes claims on to the leader.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use bonfire_domain::{Digest, leader};
use bonfire_proto::blobs::claim::claimant;
use http::Method;

use super::blobs::being_deleted;
use crate::api::context::Context;
use crate::app::Input;

/// Middleware that claims the blob of a request before the handler reports the blob as stored.
pub(crate) async fn claim_blob(
    State(context): State<Context>,
    request: Request,
    next: Next,
) -> Response {
    if let Some(id) = claimant(request.headers())
        && request.method() != Method::GET
        && let Some(rest) = request.uri().path().strip_prefix("/v1/blobs/")
        && let Some(digest) = rest.split('/').next().and_then(Digest::parse)
    {
        let id = context.restore_mark.attempt(id);
        // Sending fails only while the coordinator shuts down.
        let _ = context
            .app
            .send(Input::Leader(leader::Input::BlobClaimed { id, digest }))
            .await;
        if is_deleting(&context, digest).await {
            return being_deleted();
        }
    }

    next.run(request).await
}

/// See [`leader::Leader::is_deleting`].
pub(super) async fn is_deleting(context: &Context, digest: Digest) -> bool {
    let read = context
        .app
        .read_local(move |view| Some(view.leader?.is_deleting(view.cluster, &digest)));
    read.await
        .ok()
        .flatten()
        .unwrap_or_else(|| context.app.is_marked_for_deletion(digest))
}
