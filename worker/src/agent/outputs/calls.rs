//! The two calls to the coordinator about outputs. Both are retried while the coordinator is
//! unreachable.

use bonfire_domain::model::outputs::{Delivery, Inquiry, OutputPolicy, Writer};

use crate::agent::blobs::fetcher::{BlobFetcher, FetchError};

/// Proves that a delivery is recorded in the coordinator's log.
pub(super) struct DeliveryReceipt(());

/// Asks the coordinator for the output policy of `writer`. For `bytes`, see [`Inquiry::bytes`].
pub(in crate::agent) async fn request_policy(
    fetcher: &BlobFetcher,
    writer: &Writer,
    bytes: u64,
) -> Result<OutputPolicy, FetchError> {
    let inquiry = &Inquiry {
        writer: writer.clone(),
        bytes,
    };
    fetcher
        .call(
            |coordinator| async move { coordinator.blobs.post("/v1/outputs/terms", inquiry).await },
        )
        .await
}

/// Tells the coordinator which outputs were uploaded, deleted, or left on the worker.
pub(super) async fn deliver(
    fetcher: &BlobFetcher,
    delivery: &Delivery,
) -> Result<DeliveryReceipt, FetchError> {
    fetcher
        .call(|coordinator| async move { coordinator.blobs.post("/v1/outputs", delivery).await })
        .await
        .map(DeliveryReceipt)
}
