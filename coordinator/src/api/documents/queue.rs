//! The document of `bonfire queue`.

use bonfire_domain::view;
use bonfire_proto::wire::Document;

use super::why::waiting_reasons;
use super::{DocumentError, encode};
use crate::api::context::Context;
use crate::app::AppError;

pub(super) async fn queue(context: &Context) -> Result<Document, DocumentError> {
    // These also say what the pools do, and what is wrong with the coordinator.
    let reasons = waiting_reasons(context, None).await?.reasons;
    let read = context.app.read(move |view| {
        let document = view::queue(view.cluster, view.leader?, reasons, view.time.wall);
        Some((document, view.cluster.applied().0))
    });
    let (document, revision) = read.await?.ok_or(AppError::NotLeader)?;
    encode(&document).map(|json| Document { json, revision })
}
