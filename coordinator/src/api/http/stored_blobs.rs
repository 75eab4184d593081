//! `/v1/blobs/DIGEST` if the fleet has an object store (`Store`).
//!
//! A client that asks for direct access gets signed URLs, if the coordinator can sign them.
//! Otherwise, the bytes pass through the coordinator. The object store keeps a blob in chunks,
//! which the protocol calls pieces.

use axum::Router;
use axum::body::Body;
use axum::extract::{Extension, Path, Query, State};
use axum::middleware::map_response;
use axum::response::{IntoResponse, Response};
use axum::routing::{post, put};
use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_proto::blobs::header_text;
use bonfire_proto::blobs::signed::{
    BYTES_HEADER, CHECKSUM_HEADER, DETOUR_HEADER, DIRECT_HEADER, PROBLEM_HEADER, STORE_CHUNK_BYTES,
    STORE_HEADER, store_chunk_count,
};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::blobs::{
    SMALL_BLOB_BYTES_MAX, UploadOutcome, UploadQuery, being_deleted, content_response,
    invalid_digest, next_chunk, parse_range, range_not_satisfiable, response, too_large,
};
use super::claims::is_deleting;
use crate::api::context::Context;
use crate::blobs::store::{Area, BlobCopy, ChunkUpload, Reader, Store};
use crate::config::store::{FaultKind, StoreFault};

/// Length of an MD5 digest in Base64.
const CHECKSUM_CHARS: usize = 24;

type HandlerResult = Result<Response, Response>;

pub(super) fn routes(store: &Store) -> Router<Context> {
    let add_store_header = |mut response: Response| async move {
        let value = HeaderValue::from_static("true");
        response.headers_mut().insert(STORE_HEADER, value);
        response
    };
    Router::new()
        .route("/v1/blobs/{digest}", put(upload).get(download))
        .route("/v1/blobs/{digest}/pieces", post(sign_piece))
        .layer(map_response(add_store_header))
        .layer(Extension(store.clone()))
}

/// The response if the object store fails. The problem is also shown as the reason why trials wait.
pub(super) fn fault_response(store: &Store, fault: &StoreFault) -> Response {
    if fault.kind == FaultKind::Damaged {
        return response(StatusCode::NOT_FOUND, 0, fault);
    }
    let text = fault.to_string();
    store.report(&text);
    let code = if store.is_temporary(fault) {
        StatusCode::SERVICE_UNAVAILABLE
    } else {
        StatusCode::INTERNAL_SERVER_ERROR
    };
    // The problem also goes in a header, because the response to `HEAD` has no body.
    let problem = [(PROBLEM_HEADER, header_text(&text))];
    (problem, response(code, 0, text)).into_response()
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Records the problem that a client had with a signed URL.
fn report_client_problem(store: &Store, headers: &HeaderMap) {
    if let Some(problem) = text(headers, PROBLEM_HEADER) {
        store.report(&header_text(problem));
    }
}

/// Warns that a client cannot reach the object store, and transfers its bytes through the
/// coordinator. Call this only after the object store has handled the transfer. Until then, it may
/// be unreachable for everybody, not just for this client.
fn warn_indirect_transfer(store: &Store, headers: &HeaderMap) {
    if let Some(problem) = text(headers, DETOUR_HEADER) {
        store.warn_indirect_transfer(&header_text(problem));
    }
}

#[derive(Deserialize)]
struct PieceQuery {
    /// The size of the whole blob.
    bytes: u64,
    upload: u64,
    index: u64,
}

async fn sign_piece(
    State(context): State<Context>,
    Extension(store): Extension<Store>,
    Path(digest): Path<String>,
    Query(query): Query<PieceQuery>,
    headers: HeaderMap,
) -> HandlerResult {
    let digest = Digest::parse(&digest).ok_or_else(invalid_digest)?;
    report_client_problem(&store, &headers);
    if query.bytes > context.limits.blob_bytes_max {
        return Err(too_large(context.limits.blob_bytes_max));
    }

    let checksum = text(&headers, CHECKSUM_HEADER).unwrap_or_default();
    if query.index >= store_chunk_count(query.bytes) || checksum.len() != CHECKSUM_CHARS {
        let text = format!("expected the index of a piece, and its MD5 in {CHECKSUM_HEADER}");
        return Err(response(StatusCode::BAD_REQUEST, 0, text));
    }

    if is_deleting(&context, digest).await {
        return Err(being_deleted());
    }

    let copy = BlobCopy {
        digest,
        upload: query.upload,
        bytes: query.bytes,
    };
    let signed = store.sign_upload(copy, query.index, checksum).await;
    Ok(match signed.map_err(|f| fault_response(&store, &f))? {
        ChunkUpload::NotNeeded => StatusCode::NO_CONTENT.into_response(),
        ChunkUpload::Unsigned => {
            let text = "the coordinator cannot sign addresses of the store (its log says why): upload through the coordinator";
            let refusal = response(StatusCode::SERVICE_UNAVAILABLE, 0, text);
            ([(DIRECT_HEADER, "false")], refusal).into_response()
        }
        ChunkUpload::SendTo(address) => {
            let location = [(header::LOCATION, address.as_str())];
            (StatusCode::ACCEPTED, location).into_response()
        }
    })
}

pub(super) async fn upload(
    State(context): State<Context>,
    Extension(store): Extension<Store>,
    Path(digest): Path<String>,
    Query(query): Query<UploadQuery>,
    headers: HeaderMap,
    mut body: Body,
) -> HandlerResult {
    let digest = Digest::parse(&digest).ok_or_else(invalid_digest)?;
    let failed = |fault: StoreFault| match fault.kind {
        FaultKind::Damaged => response(StatusCode::UNPROCESSABLE_ENTITY, 0, fault),
        _ => fault_response(&store, &fault),
    };

    // Clients leave out the length of an empty body.
    let length = axum::body::HttpBody::size_hint(&body)
        .exact()
        .or_else(|| text(&headers, "content-length")?.parse().ok());
    let Some(bytes) = length else {
        let text = "an upload to a fleet with a store needs the header content-length";
        return Err(response(StatusCode::LENGTH_REQUIRED, 0, text));
    };

    if bytes > context.limits.blob_bytes_max {
        return Err(too_large(context.limits.blob_bytes_max));
    }

    if query.offset > 0 {
        let text = "this upload cannot be continued: send the whole blob";
        return Err(response(StatusCode::CONFLICT, 0, text));
    }

    if is_deleting(&context, digest).await {
        return Err(being_deleted());
    }

    let stored = store.find_for_use(Area::Blobs, digest).await;
    if !matches!(stored, Ok(None)) && bytes <= SMALL_BLOB_BYTES_MAX {
        // Drains the body, because an unread body would close the connection.
        while next_chunk(&mut body).await.is_ok() {}
    }

    if let Some(copy) = stored.map_err(failed)? {
        return Ok(response(StatusCode::OK, copy.bytes, "already stored"));
    }

    let mut writer = store
        .writer(Area::Blobs, BlobRef { digest, bytes })
        .await
        .map_err(failed)?;
    loop {
        match next_chunk(&mut body).await {
            Ok(chunk) => writer.write(&chunk).await.map_err(failed)?,
            Err(UploadOutcome::Complete) => break,
            Err(_) => {
                let text = "the request body is incomplete";
                return Err(response(StatusCode::BAD_REQUEST, 0, text));
            }
        }
    }

    writer.finish().await.map_err(failed)?;
    warn_indirect_transfer(&store, &headers);
    context.metrics.blob_received.inc_by(bytes);
    Ok(response(StatusCode::CREATED, bytes, "stored"))
}

async fn download(
    State(context): State<Context>,
    Extension(store): Extension<Store>,
    Path(digest): Path<String>,
    method: Method,
    headers: HeaderMap,
) -> HandlerResult {
    let digest = Digest::parse(&digest).ok_or_else(invalid_digest)?;
    let failed = |fault: StoreFault| fault_response(&store, &fault);
    report_client_problem(&store, &headers);

    let stored = if method != Method::HEAD {
        find_in_any_area(&store, digest).await.map_err(failed)?
    } else if is_deleting(&context, digest).await {
        None
    } else {
        // `HEAD` must not find artifacts of runs (`Area::Files`), because a client skips the upload
        // of a blob that `HEAD` finds.
        let stored = store.find_for_use(Area::Blobs, digest).await;
        stored.map_err(failed)?.map(|copy| (Area::Blobs, copy))
    };

    let Some((area, copy)) = stored else {
        if method == Method::GET
            && let Some(packed) = super::outputs::packed_file(&context, digest, &headers).await
        {
            return Ok(packed);
        }
        let text = format!("there is no blob {} in the store", digest.short());
        return Err(response(StatusCode::NOT_FOUND, 0, text));
    };

    let byte_range = parse_range(text(&headers, "range"), copy.bytes)
        .map_err(|()| range_not_satisfiable(copy.bytes))?;
    let (from, bytes) = byte_range.unwrap_or((0, copy.bytes));
    if method == Method::HEAD {
        return Ok(content_response(
            digest,
            copy.bytes,
            byte_range,
            Body::empty(),
        ));
    }

    let address = if headers.contains_key(DIRECT_HEADER) {
        store
            .sign_download(area, copy, from / STORE_CHUNK_BYTES)
            .await
    } else {
        Ok(None)
    };
    if let Some(address) = address.map_err(failed)? {
        let headers = [
            ("location", address.to_string()),
            (BYTES_HEADER, copy.bytes.to_string()),
        ];
        return Ok((StatusCode::TEMPORARY_REDIRECT, headers).into_response());
    }

    let body = body(store.reader(area, copy, from..from + bytes))
        .await
        .map_err(failed)?;
    warn_indirect_transfer(&store, &headers);
    context.metrics.blob_sent.inc_by(bytes);
    Ok(content_response(digest, copy.bytes, byte_range, body))
}

/// The response body for a blob or a run's artifact. `None` if the object store has neither.
pub(super) async fn whole_body(store: &Store, digest: Digest) -> Result<Option<Body>, StoreFault> {
    match find_in_any_area(store, digest).await? {
        Some((area, copy)) => body(store.reader(area, copy, 0..copy.bytes))
            .await
            .map(Some),
        None => Ok(None),
    }
}

async fn find_in_any_area(
    store: &Store,
    digest: Digest,
) -> Result<Option<(Area, BlobCopy)>, StoreFault> {
    for area in [Area::Blobs, Area::Files] {
        if let Some(copy) = store.find(area, digest).await? {
            return Ok(Some((area, copy)));
        }
    }
    Ok(None)
}

/// Streams from the object store into a response body. The body is cut off if the object store
/// fails after the first bytes.
pub(super) async fn body(mut reader: Reader) -> Result<Body, StoreFault> {
    let mut next = reader.next().await?.map(Ok);
    let (sender, chunks) = mpsc::channel(2);
    tokio::spawn(async move {
        while let Some(chunk) = next {
            let is_last = chunk.is_err();
            if sender.send(chunk).await.is_err() || is_last {
                return;
            }
            next = reader.next().await.transpose();
        }
    });
    let chunks: ReceiverStream<Result<_, StoreFault>> = ReceiverStream::new(chunks);
    Ok(Body::from_stream(chunks))
}
