//! The two calls to the coordinator. Both are repeated while the coordinator cannot be reached.

use bonfire_domain::model::outputs::{Delivery, Inquiry, OutputPolicy, Writer};

use crate::agent::blobs::fetcher::{BlobFetcher, FetchError};

/// Proves that the coordinator's log has a delivery.
pub(super) struct DeliveryReceipt(());

/// `bytes`: see [`Inquiry::bytes`].
pub(super) async fn request_policy(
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

pub(super) async fn deliver(
    fetcher: &BlobFetcher,
    delivery: &Delivery,
) -> Result<DeliveryReceipt, FetchError> {
    fetcher
        .call(|coordinator| async move { coordinator.blobs.post("/v1/outputs", delivery).await })
        .await
        .map(DeliveryReceipt)
}
