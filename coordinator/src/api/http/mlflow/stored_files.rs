//! Artifacts of runs in the object store. MLflow's client does not use signed URLs here, so the
//! files pass through the coordinator.

use axum::body::Body;
use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use tokio::io::{AsyncSeekExt, AsyncWriteExt};

use crate::api::context::Context;
use crate::api::http::blobs::{UploadOutcome, next_chunk};
use crate::api::http::stored_blobs;
use crate::blobs::store::{Area, Store};
use crate::config::store::StoreFault;

/// Stores a body as a file. The inner error says why the body is not complete.
pub(super) async fn upload(
    context: &Context,
    store: &Store,
    mut body: Body,
) -> Result<Result<BlobRef, UploadOutcome>, StoreFault> {
    // The object names contain the digest, so the file is buffered on disk until the digest is
    // known.
    let file = tempfile::tempfile_in(&context.data).map_err(StoreFault::unavailable)?;
    let mut file = tokio::fs::File::from_std(file);
    let mut hasher = blake3::Hasher::new();

    loop {
        let chunk = match next_chunk(&mut body).await {
            Ok(chunk) => chunk,
            Err(UploadOutcome::Complete) => break,
            Err(outcome) => return Ok(Err(outcome)),
        };
        if hasher.update(&chunk).count() > context.limits.blob_bytes_max {
            return Ok(Err(UploadOutcome::TooLarge));
        }
        file.write_all(&chunk)
            .await
            .map_err(StoreFault::unavailable)?;
    }

    file.flush().await.map_err(StoreFault::unavailable)?;
    file.rewind().await.map_err(StoreFault::unavailable)?;
    let blob = BlobRef::hashed(&hasher);
    store.put_file(Area::Files, blob, file).await?;
    Ok(Ok(blob))
}

pub(super) async fn download(store: &Store, digest: Digest) -> Result<Body, StoreFault> {
    stored_blobs::body(store.read_file(digest).await?).await
}
