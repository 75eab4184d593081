//! Transfers to and from an object store, through URLs that the coordinator has presigned. These
//! URLs are secrets, and never appear in errors.

use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use base64::Engine;
use bonfire_web::bucket::{error_code, s3_trust};
use bonfire_web::{RequestBuilder, Response, Url};
use bytes::Bytes;
use http::{StatusCode, header};
use md5::{Digest as _, Md5};
use parking_lot::Mutex;

use super::STALL_TIMEOUT;

/// The object store keeps a blob as chunks: objects of this size. Only the last chunk is smaller.
pub const STORE_CHUNK_BYTES: u64 = 16 << 20;
/// Header in the responses of a coordinator that has an object store.
pub const STORE_HEADER: &str = "blob-store";
/// In a download request, this header says that the client accepts a presigned URL instead of the
/// content. In a response, the value `false` says that the coordinator has no URL for an upload.
pub const DIRECT_HEADER: &str = "blob-direct";
/// Request header with the reason why the client transfers the bytes through the coordinator.
pub const DETOUR_HEADER: &str = "blob-detour";
/// Header with the size of the whole blob, sent with the presigned URL of a chunk.
pub const BYTES_HEADER: &str = "blob-bytes";
/// Request header with the [`checksum`] of the chunk for which a URL is requested.
pub const CHECKSUM_HEADER: &str = "piece-md5";
/// Header with an error of the store. In a request, the error is from the client's last use of a
/// presigned URL.
pub const PROBLEM_HEADER: &str = "store-problem";
/// Maximum length of the error in [`PROBLEM_HEADER`].
pub const PROBLEM_CHARS_MAX: usize = 500;
/// Header with the checksum that the store verifies before it accepts an object.
pub const CONTENT_MD5: &str = "content-md5";
/// Minimum time between two log lines about waiting for the store.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The MD5 digest in Base64. It is the only checksum that all stores verify.
pub fn checksum(chunk: &[u8]) -> String {
    base64::engine::general_purpose::STANDARD.encode(Md5::digest(chunk))
}

/// The number of chunks of a blob. An empty blob has one chunk.
pub fn store_chunk_count(bytes: u64) -> u64 {
    bytes.div_ceil(STORE_CHUNK_BYTES).max(1)
}

/// The byte range that chunk `index` covers in a blob of `bytes` bytes.
pub fn store_chunk_range(bytes: u64, index: u64) -> Range<u64> {
    let start = index.saturating_mul(STORE_CHUNK_BYTES).min(bytes);
    start..start.saturating_add(STORE_CHUNK_BYTES).min(bytes)
}

/// Why a request to a presigned URL has failed.
#[derive(Debug)]
pub struct SignedError {
    /// The message for users.
    pub text: String,
    /// The store was reached, but is throttling or slow. Waiting helps then, whereas relaying
    /// through the coordinator does not.
    pub is_busy: bool,
}

impl From<String> for SignedError {
    fn from(text: String) -> SignedError {
        SignedError {
            text,
            is_busy: false,
        }
    }
}

/// Sends requests to presigned URLs.
#[derive(Default)]
pub struct SignedClient {
    /// Created on first use, because creating the client reads the system's certificates.
    http: OnceLock<Result<bonfire_web::Client, String>>,
    /// The coordinator has said that it has an object store.
    pub(super) is_offered: AtomicBool,
    last_logged: Mutex<Option<Instant>>,
}

impl SignedClient {
    /// Writes an object.
    ///
    /// - `failures`: how often this write has failed before. The timeout grows with each failure,
    ///   so that the write eventually succeeds on a slow network.
    pub async fn put(
        &self,
        url: &Url,
        chunk: Bytes,
        checksum: &str,
        failures: u32,
    ) -> Result<(), SignedError> {
        let timeout = STALL_TIMEOUT + Duration::from_secs(chunk.len() as u64 >> 18);
        let request = self
            .http(url)?
            .put(url.clone())
            .header(header::CONTENT_LENGTH, chunk.len())
            .header(CONTENT_MD5, checksum)
            .header("x-ms-blob-type", "BlockBlob") // Azure needs it, others ignore it
            .body(chunk);
        let response = send(url, request, timeout * (failures.min(9) + 1)).await?;
        if response.status().is_success() {
            Ok(())
        } else {
            Err(response_error(url, response).await)
        }
    }

    /// Starts to read an object, or a byte range of the object. `None` if the object does not
    /// exist, or is too short.
    pub async fn get(
        &self,
        url: &Url,
        range: Option<Range<u64>>,
    ) -> Result<Option<Response>, SignedError> {
        let mut request = self.http(url)?.get(url.clone());
        if let Some(Range { start, end }) = range {
            request = request.header(header::RANGE, format!("bytes={start}-{}", end - 1));
        }
        let response = send(url, request, STALL_TIMEOUT).await?;
        match response.status() {
            StatusCode::OK | StatusCode::PARTIAL_CONTENT => Ok(Some(response)),
            StatusCode::NOT_FOUND | StatusCode::RANGE_NOT_SATISFIABLE => Ok(None),
            _ => Err(response_error(url, response).await),
        }
    }

    /// The HTTP client. It trusts the same certificates as the client that reads datasets from this
    /// kind of object store. One client suffices, because a fleet has only one object store.
    fn http(&self, url: &Url) -> Result<&bonfire_web::Client, String> {
        self.http
            .get_or_init(|| create_client(url))
            .as_ref()
            .map_err(Clone::clone)
    }

    /// Whether it is time for another log line. Many transfers may wait at once.
    pub(super) fn is_log_due(&self) -> bool {
        let mut last_logged = self.last_logged.lock();
        let is_due = last_logged.is_none_or(|time| time.elapsed() >= LOG_INTERVAL);
        if is_due {
            *last_logged = Some(Instant::now());
        }
        is_due
    }
}

fn create_client(url: &Url) -> Result<bonfire_web::Client, String> {
    let is_s3 = url.query_pairs().any(|(name, _)| name == "X-Amz-Signature");
    let builder = if is_s3 {
        bonfire_web::builder_with(s3_trust().map_err(|e| e.to_string())?)
    } else {
        bonfire_web::builder()
    };
    builder
        .and_then(bonfire_web::build)
        .map_err(|e| e.to_string())
}

/// The next bytes of an object; `None` at its end.
pub(super) async fn next_chunk(response: &mut Response) -> Result<Option<Bytes>, SignedError> {
    let reason = match tokio::time::timeout(STALL_TIMEOUT, response.chunk()).await {
        Ok(Ok(chunk)) => return Ok(chunk),
        Ok(Err(error)) => bonfire_web::reason(&error),
        Err(_) => format!("no data arrived for {} s", STALL_TIMEOUT.as_secs()),
    };
    Err(unreachable_message(response.url(), &reason).into())
}

async fn send(
    url: &Url,
    request: RequestBuilder,
    timeout: Duration,
) -> Result<Response, SignedError> {
    match tokio::time::timeout(timeout, request.send()).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(error)) => Err(unreachable_message(url, &bonfire_web::reason(&error)).into()),
        // Connecting has a shorter timeout, so the object store was reached and is only slow.
        Err(_) => {
            let reason = format!("the request took longer than {} s", timeout.as_secs());
            Err(SignedError {
                text: unreachable_message(url, &reason),
                is_busy: true,
            })
        }
    }
}

fn unreachable_message(url: &Url, reason: &str) -> String {
    let host = url.origin().ascii_serialization();
    format!("cannot reach the store at {host}: {reason}")
}

/// Describes an error response. Only the response's code is used, because its text may repeat the
/// signature.
async fn response_error(url: &Url, mut response: Response) -> SignedError {
    let host = url.origin().ascii_serialization();
    let status = response.status();
    let body = next_chunk(&mut response).await.ok().flatten();
    let body = String::from_utf8_lossy(body.as_deref().unwrap_or_default());
    let code = error_code(&body).map_or_else(String::new, |code| format!(" ({code})"));
    // Without a code, the response may be that of a proxy which cannot reach the store.
    let is_store_fault = status.is_server_error() && !code.is_empty();
    SignedError {
        text: format!("the store at {host} responded with {status}{code}"),
        is_busy: is_store_fault || status == StatusCode::TOO_MANY_REQUESTS,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_cover_a_blob_of_any_size() {
        for bytes in [
            0,
            1,
            STORE_CHUNK_BYTES,
            STORE_CHUNK_BYTES + 1,
            6 << 30,
            (64 << 30) - 1,
        ] {
            let mut end = 0;
            for index in 0..store_chunk_count(bytes) {
                let range = store_chunk_range(bytes, index);
                assert_eq!(range.start, end);
                assert!(bytes == 0 || !range.is_empty());
                end = range.end;
            }
            assert_eq!(end, bytes);
        }
    }

    #[test]
    fn checksum_is_that_of_rfc_1864() {
        assert_eq!(checksum(b""), "1B2M2Y8AsgTpgAmY7PhCfg==");
    }
}
