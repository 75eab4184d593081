//! The documents of `bonfire queue` and `bonfire top`.

use bonfire_domain::{Leader, view};
use bonfire_proto::wire::Document;
use serde::Serialize;

use super::why::waiting_reasons;
use super::{DocumentError, encode};
use crate::api::context::Context;
use crate::app::{AppError, View};

pub(super) async fn queue(context: &Context) -> Result<Document, DocumentError> {
    // Use these reasons, not just the leader's, because they also say what the pools are doing, and
    // what is wrong with the coordinator.
    let reasons = waiting_reasons(context, None).await?.reasons;
    leader_document(context, |view, leader| {
        view::queue(view.cluster, leader, reasons, view.time.wall)
    })
    .await
}

pub(super) async fn machines(context: &Context) -> Result<Document, DocumentError> {
    leader_document(context, |view, leader| {
        view::machines(view.cluster, leader, view.time.now)
    })
    .await
}

pub(super) async fn hours(context: &Context, period: &str) -> Result<Document, DocumentError> {
    let days =
        view::parse_period(period, context.clock.wall()).map_err(DocumentError::InvalidRequest)?;
    leader_document(context, |view, leader| {
        view::hours(view.cluster, leader, days, view.time.wall)
    })
    .await
}

async fn leader_document<T: Serialize + Send + 'static>(
    context: &Context,
    create: impl FnOnce(&View<'_>, &Leader) -> T + Send + 'static,
) -> Result<Document, DocumentError> {
    let read = context
        .app
        .read(move |view| Some((create(view, view.leader?), view.cluster.applied().0)));
    let (document, revision) = read.await?.ok_or(AppError::NotLeader)?;
    encode(&document).map(|json| Document { json, revision })
}
