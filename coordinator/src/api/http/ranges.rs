//! `/v1/ranges`: what workers need to read byte ranges of datasets straight from a bucket. See
//! `bonfire_proto::blobs::ranges`.

use std::time::Duration;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use bonfire_proto::blobs::ranges::{FileRange, OBJECTS_MAX, Object};
use bonfire_proto::blobs::signed::STORE_CHUNK_BYTES;
use bonfire_web::bucket::{self, CLOCK_DIFFERENCE_MAX};
use http::{Method, StatusCode, header};
use object_store::{GetOptions, ObjectStoreExt};
use tokio::task::JoinSet;
use tokio_stream::StreamExt;

use crate::api::context::Context;
use crate::blobs::store::Area;

/// How long a signed URL is valid: ten minutes, even if the bucket's clock is ahead by the maximum
/// skew.
const SIGNED_URL_LIFETIME: Duration =
    CLOCK_DIFFERENCE_MAX.saturating_add(Duration::from_secs(10 * 60));

type Refusal = (StatusCode, String);

pub(super) fn routes() -> Router<Context> {
    Router::new()
        .route("/v1/ranges/places", post(places))
        .route("/v1/ranges/addresses", post(addresses))
        .route("/v1/ranges/read", post(read))
}

/// Checks that a dataset may be read in place from `source`, a folder or a bucket's URL. Returns
/// the places that the operator allows for that; `None` allows all.
async fn places(
    State(context): State<Context>,
    Json(source): Json<String>,
) -> Result<Json<Option<Vec<String>>>, Refusal> {
    context.places.check(&source).map_err(invalid)?;
    if !source.starts_with('/') {
        // Checks that the coordinator can read the source. The user's own credentials say nothing
        // about the coordinator's credentials.
        let (bucket, key) = context.places.open(&source).await.map_err(invalid)?;
        if let Some(Err(error)) = bucket.store.list(Some(&key)).next().await
            && bucket.store.head(&key).await.is_err()
        {
            return Err(failed(&source, &error));
        }
    }
    Ok(Json(context.places.listed.clone()))
}

/// Returns a signed URL for each object, in the order of the request.
async fn addresses(
    State(context): State<Context>,
    Json(objects): Json<Vec<Object>>,
) -> Result<Json<Vec<Option<String>>>, Refusal> {
    if objects.len() > OBJECTS_MAX {
        return Err(invalid(format!("the limit is {OBJECTS_MAX} objects")));
    }
    let tasks = objects.into_iter().enumerate().map(|(index, object)| {
        let context = context.clone();
        async move { (index, sign(&context, object).await.map(String::from)) }
    });
    let mut signed = tasks.collect::<JoinSet<_>>().join_all().await;
    signed.sort();
    Ok(Json(signed.into_iter().map(|(_, url)| url).collect()))
}

/// Signs a URL for an object. If this returns `None`, the worker reads the bytes through the
/// coordinator instead, so errors can be dropped here: that read reports them.
async fn sign(context: &Context, object: Object) -> Option<bonfire_web::Url> {
    match object {
        Object::Piece(digest, index) => {
            let store = context.blobs.store.as_ref()?;
            let copy = store.find(Area::Blobs, digest).await.ok()??;
            store.sign_download(Area::Blobs, copy, index).await.ok()?
        }
        Object::File(address) => {
            let (bucket, key) = context.places.open(&address).await.ok()?;
            bucket
                .signer
                .ok()?
                .signed_url(Method::GET, &key, SIGNED_URL_LIFETIME)
                .await
                .ok()
        }
    }
}

async fn read(
    State(context): State<Context>,
    Json(FileRange { address, range }): Json<FileRange>,
) -> Result<Response, Refusal> {
    if range.is_empty() || range.end - range.start > STORE_CHUNK_BYTES {
        return Err(invalid(format!(
            "a range has 1 to {STORE_CHUNK_BYTES} bytes"
        )));
    }

    let (bucket, key) = context.places.open(&address).await.map_err(invalid)?;
    let options = GetOptions {
        range: Some(range.clone().into()),
        ..GetOptions::default()
    };
    let (object, bytes) = match bucket.store.get_opts(&key, options).await {
        Ok(result) => {
            let object = result.meta.clone();
            let bytes = result.bytes().await.map_err(|error| {
                let (_, text) = failed(&address, &error);
                (StatusCode::SERVICE_UNAVAILABLE, text)
            })?;
            (object, bytes)
        }
        // The file may have shrunk, so that it ends before the range. Respond without bytes then,
        // but with the file's new version.
        Err(error) => match bucket.store.head(&key).await {
            Ok(object) if object.size < range.end => (object, bytes::Bytes::new()),
            _ => return Err(failed(&address, &error)),
        },
    };

    context.metrics.blob_sent.inc_by(bytes.len() as u64);
    Ok(([(header::ETAG, bucket::version_of(&object))], bytes).into_response())
}

fn invalid(text: String) -> Refusal {
    (StatusCode::BAD_REQUEST, text)
}

fn failed(address: &str, error: &object_store::Error) -> Refusal {
    let error = bucket::explain(error);
    // Only a 4xx response of the bucket is final. If the bucket does not answer, the client should
    // retry: the hint in the error blames the bucket's address, but that address has worked before.
    let is_refusal = error.problem.contains("answered 4") && !error.needs_only_retry;
    let code = if is_refusal {
        StatusCode::BAD_REQUEST
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    (
        code,
        format!("the coordinator cannot read {address}: {error}"),
    )
}
