//! `PUT`, `GET` and `HEAD /v1/blobs/DIGEST`. Interrupted uploads can be resumed, and `GET` supports
//! a byte range.

use std::fs::File;
use std::io::SeekFrom;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{self, Poll, ready};
use std::time::{Duration, SystemTime};

use axum::Router;
use axum::body::Body;
use axum::extract::{FromRef, Path, Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::put;
use bonfire_domain::Digest;
use bonfire_store::{BlobWriter, Check, LocalBlobs, StoreError};
use bytes::{Bytes, BytesMut};
use http::{HeaderMap, Method, StatusCode, header};
use http_body_util::BodyExt;
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncSeekExt, Take};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio_stream::Stream;
use tokio_util::io::ReaderStream;

use crate::api::context::Context;
use crate::app::App;
use crate::config::Limits;
use crate::observe::metrics::Metrics;
use crate::replication::replicator::Replicator;

/// Bodies up to this size are read into memory before they are written.
pub(super) const SMALL_BLOB_BYTES_MAX: u64 = 1 << 20;
/// Number of bytes that are read from a file at a time.
pub(super) const READ_BYTES: usize = 256 << 10;
/// An upload without progress is ended after this time. The partial file remains.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a full disk is reported after a failed upload, unless a later upload succeeds.
const FULL_DISK_REPORT_DURATION: Duration = Duration::from_secs(60);
/// Response header with the number of the blob's bytes that this coordinator has. An interrupted
/// upload continues from there.
const OFFSET_HEADER: &str = "upload-offset";

/// State of these routes. Cheap to clone.
#[derive(Clone)]
pub(crate) struct BlobState {
    pub(crate) blobs: LocalBlobs,
    /// Artifacts of runs, which can be downloaded like blobs. `None` on the port that serves other
    /// coordinators.
    pub(crate) files: Option<LocalBlobs>,
    /// Knows which blobs are being deleted. `None` on the port that serves other coordinators.
    pub(crate) app: Option<App>,
    pub(crate) limits: Arc<Limits>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) is_full: Arc<AtomicBool>,
    /// Copies a blob to the other coordinators before its upload is acknowledged.
    pub(crate) replicator: Option<Replicator>,
}

impl FromRef<Context> for BlobState {
    fn from_ref(context: &Context) -> BlobState {
        BlobState {
            blobs: context.blobs.local.clone(),
            files: Some(context.runs.files().clone()),
            app: Some(context.app.clone()),
            limits: context.limits.clone(),
            metrics: context.metrics.clone(),
            is_full: context.health.is_full.clone(),
            replicator: context.replicator.clone(),
        }
    }
}

impl BlobState {
    fn is_marked_for_deletion(&self, digest: Digest) -> bool {
        let app = self.app.as_ref();
        app.is_some_and(|app| app.is_marked_for_deletion(digest))
    }

    /// Copies a blob to the other coordinators. Returns whether a majority has it.
    async fn copy_to_majority(&self, digest: Digest) -> bool {
        match &self.replicator {
            Some(replicator) => {
                replicator
                    .copy_upload(digest, self.blobs.path(digest))
                    .await
            }
            None => true,
        }
    }
}

pub(crate) fn routes<S>() -> Router<S>
where
    S: Clone + Send + Sync + 'static,
    BlobState: FromRef<S>,
{
    Router::new().route("/v1/blobs/{digest}", put(upload_blob).get(download_blob))
}

pub(super) fn response(code: StatusCode, offset: u64, text: impl std::fmt::Display) -> Response {
    (
        code,
        [(OFFSET_HEADER, offset.to_string())],
        format!("{text}\n"),
    )
        .into_response()
}

fn error_response(error: &StoreError) -> Response {
    match error {
        StoreError::Full { .. } => {
            let text = format!(
                "the coordinator's disk is full ({error}): free some space there and try again"
            );
            response(StatusCode::INSUFFICIENT_STORAGE, 0, text)
        }
        StoreError::DigestMismatch { .. } => response(StatusCode::UNPROCESSABLE_ENTITY, 0, error),
        StoreError::Busy { .. } => response(StatusCode::CONFLICT, 0, error),
        StoreError::Offset { have, .. } => response(StatusCode::CONFLICT, *have, error),
        StoreError::Missing { .. } => response(StatusCode::NOT_FOUND, 0, error),
        _ => response(StatusCode::INTERNAL_SERVER_ERROR, 0, error),
    }
}

pub(super) fn invalid_digest() -> Response {
    response(
        StatusCode::BAD_REQUEST,
        0,
        "the digest of a blob has 64 hexadecimal digits",
    )
}

#[derive(Deserialize)]
pub(super) struct UploadQuery {
    #[serde(default)]
    pub(super) offset: u64,
}

pub(super) async fn upload_blob(
    State(state): State<BlobState>,
    Path(digest): Path<String>,
    Query(query): Query<UploadQuery>,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let Some(digest) = Digest::parse(&digest) else {
        return invalid_digest();
    };
    let stored = receive(&state, digest, &query, &headers, body).await;
    if !stored.status().is_success() || state.copy_to_majority(digest).await {
        stored
    } else {
        no_majority()
    }
}

/// The response if too few coordinators respond. The client tries again.
fn no_majority() -> Response {
    let text = "too few of the coordinators respond: try again in a moment";
    response(StatusCode::SERVICE_UNAVAILABLE, 0, text)
}

/// Receives and stores a blob.
async fn receive(
    state: &BlobState,
    digest: Digest,
    query: &UploadQuery,
    headers: &HeaderMap,
    body: Body,
) -> Response {
    if state.is_marked_for_deletion(digest) {
        return being_deleted();
    }

    let bytes_max = state.limits.blob_bytes_max;
    let content_length = headers
        .get(header::CONTENT_LENGTH)
        .and_then(|v| v.to_str().ok()?.parse::<u64>().ok());
    if query.offset.saturating_add(content_length.unwrap_or(0)) > bytes_max {
        return too_large(bytes_max);
    }

    let blobs = state.blobs.clone();
    let offset = query.offset;
    let stored = if content_length.is_some_and(|bytes| bytes <= SMALL_BLOB_BYTES_MAX) {
        // Small bodies are received completely before a blocking thread is used.
        let (bytes, end) = read_small_body(body).await;
        if state.is_marked_for_deletion(digest) {
            return being_deleted();
        }
        let fill = move |writer: &mut BlobWriter| writer.write(&bytes).map(|()| end);
        spawn_blocking(move || write_blob(&blobs, digest, offset, fill)).await
    } else {
        let fill = move |writer: &mut BlobWriter| write_body(body, writer, bytes_max);
        spawn_blocking(move || write_blob(&blobs, digest, offset, fill)).await
    };

    match stored {
        Ok(Ok((UploadOutcome::AlreadyStored, bytes))) => {
            response(StatusCode::OK, bytes, "already stored")
        }
        Ok(Ok((UploadOutcome::Complete, bytes))) => {
            if state.is_full.swap(false, Ordering::Relaxed) {
                tracing::info!("blobs are stored again");
            }
            state.metrics.blob_received.inc_by(bytes - offset);
            response(StatusCode::CREATED, bytes, "stored")
        }
        Ok(Ok((UploadOutcome::Interrupted, bytes))) => response(
            StatusCode::BAD_REQUEST,
            bytes,
            "the request body is incomplete",
        ),
        Ok(Ok((UploadOutcome::TooLarge, _))) => too_large(bytes_max),
        Ok(Err(error)) => {
            report_store_error(state, &error);
            error_response(&error)
        }
        Err(error) => response(StatusCode::INTERNAL_SERVER_ERROR, 0, error),
    }
}

/// Logs why a blob cannot be stored, and records a full disk.
fn report_store_error(state: &BlobState, error: &StoreError) {
    if matches!(error, StoreError::Busy { .. }) {
        // Not logged: another client is uploading the same blob, and this client will find the
        // blob when it retries.
    } else if !error.is_full() {
        tracing::warn!(%error, "cannot store a blob");
    } else if !state.is_full.swap(true, Ordering::Relaxed) {
        // Not logged each time, because clients repeat their uploads.
        tracing::warn!(%error, "the disk is full: blobs wait for space");
        let is_full = state.is_full.clone();
        tokio::spawn(async move {
            tokio::time::sleep(FULL_DISK_REPORT_DURATION).await;
            is_full.store(false, Ordering::Relaxed);
        });
    }
}

pub(super) fn being_deleted() -> Response {
    let text = "the blob is being deleted: try again in a moment";
    response(StatusCode::CONFLICT, 0, text)
}

pub(super) fn too_large(bytes_max: u64) -> Response {
    let text = format!("a blob may have at most {bytes_max} bytes (limits.blob_bytes_max)");
    response(StatusCode::PAYLOAD_TOO_LARGE, 0, text)
}

/// How an upload has ended.
pub(super) enum UploadOutcome {
    /// The blob was already stored.
    AlreadyStored,
    Complete,
    /// The connection was lost. The received part stays stored.
    Interrupted,
    TooLarge,
}

/// Stores a blob, whose content `fill` writes. Returns how the upload ended, and the number of
/// bytes that are now stored.
fn write_blob(
    blobs: &LocalBlobs,
    digest: Digest,
    offset: u64,
    fill: impl FnOnce(&mut BlobWriter) -> Result<UploadOutcome, StoreError>,
) -> Result<(UploadOutcome, u64), StoreError> {
    if let Some(bytes) = intact_size_blocking(blobs, digest) {
        return Ok((UploadOutcome::AlreadyStored, bytes));
    }
    let mut writer = blobs.begin(digest, offset)?;
    let end = fill(&mut writer)?;
    let bytes = writer.bytes();
    if let UploadOutcome::Complete = end {
        writer.finish()?;
    }
    Ok((end, bytes))
}

/// The size of a blob that a client is about to use, if the blob is stored and intact. A damaged
/// blob is set aside and counts as missing.
async fn intact_size(state: &BlobState, digest: Digest) -> Option<u64> {
    let blobs = state.blobs.clone();
    let size = spawn_blocking(move || intact_size_blocking(&blobs, digest)).await;
    size.unwrap_or_default()
}

fn intact_size_blocking(blobs: &LocalBlobs, digest: Digest) -> Option<u64> {
    let verified = blobs.verify(digest).unwrap_or_else(|error| {
        tracing::error!(%error, "a damaged blob was set aside");
        None
    });
    let bytes = verified?;
    // Resets the blob's modification time, so that the blob is not deleted as unused.
    let file = File::options().append(true).open(blobs.path(digest));
    let _ = file.and_then(|file| file.set_modified(SystemTime::now()));
    Some(bytes)
}

/// The next bytes of a body, or how the upload has ended.
pub(super) async fn next_chunk(body: &mut Body) -> Result<Bytes, UploadOutcome> {
    match tokio::time::timeout(STALL_TIMEOUT, body.frame()).await {
        Ok(Some(Ok(frame))) => Ok(frame.into_data().unwrap_or_default()),
        Ok(None) => Err(UploadOutcome::Complete),
        Ok(Some(Err(_))) | Err(_) => Err(UploadOutcome::Interrupted),
    }
}

/// Reads a small body into memory. A body cannot be longer than its `content-length`.
async fn read_small_body(mut body: Body) -> (BytesMut, UploadOutcome) {
    let mut bytes = BytesMut::new();
    loop {
        match next_chunk(&mut body).await {
            Ok(chunk) => bytes.extend_from_slice(&chunk),
            Err(end) => return (bytes, end),
        }
    }
}

/// Writes a body while it is received. Runs on a blocking thread.
pub(super) fn write_body(
    mut body: Body,
    writer: &mut BlobWriter,
    bytes_max: u64,
) -> Result<UploadOutcome, StoreError> {
    let runtime = Handle::current();
    loop {
        match runtime.block_on(next_chunk(&mut body)) {
            Ok(chunk) if writer.bytes() + chunk.len() as u64 > bytes_max => {
                return Ok(UploadOutcome::TooLarge);
            }
            Ok(chunk) => writer.write(&chunk)?,
            Err(end) => return Ok(end),
        }
    }
}

pub(super) async fn download_blob(
    State(state): State<BlobState>,
    Path(digest): Path<String>,
    method: Method,
    headers: HeaderMap,
) -> Response {
    let Some(digest) = Digest::parse(&digest) else {
        return invalid_digest();
    };
    if state.is_marked_for_deletion(digest) {
        return response(StatusCode::NOT_FOUND, 0, "the blob is being deleted");
    }

    // A client sends `HEAD` before it uses a blob, and then skips the upload. So a majority of the
    // coordinators must have the blob before the answer.
    if method == Method::HEAD
        && intact_size(&state, digest).await.is_some()
        && !state.copy_to_majority(digest).await
    {
        return no_majority();
    }

    // `HEAD` must not find artifacts of runs: a client skips the upload of a blob that `HEAD`
    // finds, and an artifact may be deleted at any time.
    let blobs = match &state.files {
        Some(files) if method == Method::GET && state.blobs.size(digest).is_none() => files,
        _ => &state.blobs,
    };

    let file = match blobs.file(digest) {
        Ok(file) => file,
        Err(StoreError::Missing { .. }) => {
            let offset = state.blobs.partial_size(digest); // where an upload must continue
            return response(
                StatusCode::NOT_FOUND,
                offset,
                format!("there is no blob {}", digest.short()),
            );
        }
        Err(error) => return error_response(&error),
    };

    let length = match file.metadata() {
        Ok(meta) => meta.len(),
        Err(error) => return response(StatusCode::INTERNAL_SERVER_ERROR, 0, error),
    };
    let range_header = headers.get(header::RANGE).and_then(|v| v.to_str().ok());
    let Ok(byte_range) = parse_range(range_header, length) else {
        return range_not_satisfiable(length);
    };

    let (from, bytes) = byte_range.unwrap_or((0, length));
    let mut file = tokio::fs::File::from_std(file);
    if let Err(error) = file.seek(SeekFrom::Start(from)).await {
        return response(StatusCode::INTERNAL_SERVER_ERROR, 0, error);
    }

    let body = if method == Method::HEAD {
        Body::empty()
    } else {
        state.metrics.blob_sent.inc_by(bytes);
        let stream = ReaderStream::with_capacity(file.take(bytes), READ_BYTES);
        match byte_range {
            Some(_) => Body::from_stream(stream),
            None => Body::from_stream(VerifyingStream {
                stream,
                check: Some(blobs.check(digest)),
                remaining: bytes,
            }),
        }
    };
    content_response(digest, length, byte_range, body)
}

pub(super) fn range_not_satisfiable(length: u64) -> Response {
    let content_range = [(header::CONTENT_RANGE, format!("bytes */{length}"))];
    (StatusCode::RANGE_NOT_SATISFIABLE, content_range).into_response()
}

/// The response with a blob of `length` bytes, or with a part of it. `byte_range` comes from
/// [`parse_range`].
pub(super) fn content_response(
    digest: Digest,
    length: u64,
    byte_range: Option<(u64, u64)>,
    body: Body,
) -> Response {
    let (from, bytes) = byte_range.unwrap_or((0, length));
    let headers = [
        (header::CONTENT_LENGTH, bytes.to_string()),
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::ACCEPT_RANGES, "bytes".to_owned()),
        (header::ETAG, format!("\"{}\"", digest.hex())),
    ];
    if byte_range.is_none() {
        return (headers, body).into_response();
    }
    let range = format!("bytes {from}-{}/{length}", from + bytes - 1);
    let range = [(header::CONTENT_RANGE, range)];
    (StatusCode::PARTIAL_CONTENT, range, headers, body).into_response()
}

/// Verifies the digest of a blob while the blob is sent. The client verifies the digest too, but
/// this check sets a damaged blob aside, so that it is not sent again.
struct VerifyingStream {
    stream: ReaderStream<Take<tokio::fs::File>>,
    check: Option<Check>,
    /// Number of bytes that are still to be sent.
    remaining: u64,
}

impl Stream for VerifyingStream {
    type Item = std::io::Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Option<Self::Item>> {
        let chunk = ready!(Pin::new(&mut self.stream).poll_next(cx));
        if let (Some(Ok(bytes)), Some(check)) = (&chunk, &mut self.check) {
            check.update(bytes);
            self.remaining = self.remaining.saturating_sub(bytes.len() as u64);
        }
        if self.remaining == 0
            && let Some(Err(error)) = self.check.take().map(Check::finish)
        {
            tracing::error!(%error, "a damaged blob was set aside");
        }
        Poll::Ready(chunk)
    }
}

/// Parses `bytes=a-b`, `bytes=a-` or `bytes=-n`. Returns the offset of the first byte and the
/// number of bytes. Any other header gives `None`, which means the whole blob.
///
/// # Errors
/// The range is outside the blob.
pub(super) fn parse_range(
    range_header: Option<&str>,
    length: u64,
) -> Result<Option<(u64, u64)>, ()> {
    let Some((a, b)) = range_header.and_then(|v| v.strip_prefix("bytes=")?.split_once('-')) else {
        return Ok(None);
    };

    let end = length.saturating_sub(1);
    let (first, last) = match (a.parse::<u64>(), b.parse::<u64>()) {
        (Ok(a), Ok(b)) => (a, b.min(end)),
        (Ok(a), Err(_)) if b.is_empty() => (a, end),
        (Err(_), Ok(n)) if a.is_empty() => (length.saturating_sub(n), end),
        _ => return Ok(None),
    };
    if first <= last && first < length {
        Ok(Some((first, last - first + 1)))
    } else {
        Err(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(range_header: &str, length: u64, expected: Result<Option<(u64, u64)>, ()>) {
        assert_eq!(
            parse_range(Some(range_header), length),
            expected,
            "{range_header} of {length}"
        );
    }

    #[test]
    fn ranges_are_parsed() {
        check("bytes=0-9", 100, Ok(Some((0, 10))));
        check("bytes=90-", 100, Ok(Some((90, 10))));
        check("bytes=90-900", 100, Ok(Some((90, 10))));
        check("bytes=-5", 100, Ok(Some((95, 5))));
        check("bytes=-500", 100, Ok(Some((0, 100))));
        check("bytes=100-", 100, Err(()));
        check("bytes=5-2", 100, Err(()));
        check("bytes=0-", 0, Err(()));
        check("bytes=0-1,5-6", 100, Ok(None));
        check("rows=0-1", 100, Ok(None));
        assert_eq!(parse_range(None, 100), Ok(None));
    }
}
