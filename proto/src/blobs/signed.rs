//! Transfers to and from an object store, through URLs that the coordinator has presigned. These
//! URLs are secrets, and never appear in errors.

use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine;
use bonfire_web::bucket::{error_code, s3_trust};
use bonfire_web::{RequestBuilder, Response, Url};
use bytes::Bytes;
use http::{StatusCode, header};
use md5::{Digest as _, Md5};

use super::STALL_TIMEOUT;

/// A store keeps a blob as chunks: objects of this size. Only the last chunk is smaller.
pub const PIECE_BYTES: u64 = 16 << 20;
/// Header in the responses of a coordinator that has a store.
pub const STORE_HEADER: &str = "blob-store";
/// In a download request, this header accepts a presigned URL instead of the content. In a
/// response, the value `false` says that the coordinator has no URL for an upload.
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
const LOG_PAUSE: Duration = Duration::from_secs(60);

/// The MD5 digest in Base64. It is the only checksum that all stores verify.
pub fn checksum(piece: &[u8]) -> String {
    base64::engine::general_purpose::STANDARD.encode(Md5::digest(piece))
}

/// The number of chunks of a blob. An empty blob has one chunk.
pub fn piece_count(bytes: u64) -> u64 {
    bytes.div_ceil(PIECE_BYTES).max(1)
}

/// The byte range that chunk `index` covers in a blob of `bytes` bytes.
pub fn piece_range(bytes: u64, index: u64) -> Range<u64> {
    let start = index.saturating_mul(PIECE_BYTES).min(bytes);
    start..start.saturating_add(PIECE_BYTES).min(bytes)
}

/// Why a request to a presigned URL has failed.
#[derive(Debug)]
pub struct SignedError {
    /// The message for users.
    pub text: String,
    /// The store was reached, but is throttling or slow. Waiting helps then, whereas a detour
    /// through the coordinator does not.
    pub is_busy: bool,
}

impl From<String> for SignedError {
    fn from(text: String) -> SignedError {
        let is_busy = false;
        SignedError { text, is_busy }
    }
}

/// Sends requests to presigned URLs.
#[derive(Default)]
pub struct SignedClient {
    /// Created on first use, because creating the client reads the system's certificates.
    http: OnceLock<Result<bonfire_web::Client, String>>,
    /// The coordinator has said that it has a store.
    pub(super) is_offered: AtomicBool,
    logged: Mutex<Option<Instant>>,
}

impl SignedClient {
    /// Writes an object.
    ///
    /// - `failures`: how often this write has failed before. The timeout grows with each failure,
    ///   so that the write eventually succeeds on a slow network.
    pub async fn put(
        &self,
        address: &Url,
        piece: Bytes,
        checksum: &str,
        failures: u32,
    ) -> Result<(), SignedError> {
        let timeout = STALL_TIMEOUT + Duration::from_secs(piece.len() as u64 >> 18);
        let request = self
            .http(address)?
            .put(address.clone())
            .header(header::CONTENT_LENGTH, piece.len())
            .header(CONTENT_MD5, checksum)
            .header("x-ms-blob-type", "BlockBlob") // Azure needs it, others ignore it
            .body(piece);
        let response = send(address, request, timeout * (failures.min(9) + 1)).await?;
        if response.status().is_success() {
            Ok(())
        } else {
            Err(refusal(address, response).await)
        }
    }

    /// Starts to read an object, or a byte range of the object. `None` if the object does not
    /// exist, or is too short.
    pub async fn get(
        &self,
        address: &Url,
        range: Option<Range<u64>>,
    ) -> Result<Option<Response>, SignedError> {
        let mut request = self.http(address)?.get(address.clone());
        if let Some(Range { start, end }) = range {
            request = request.header(header::RANGE, format!("bytes={start}-{}", end - 1));
        }
        let response = send(address, request, STALL_TIMEOUT).await?;
        match response.status() {
            StatusCode::OK | StatusCode::PARTIAL_CONTENT => Ok(Some(response)),
            StatusCode::NOT_FOUND | StatusCode::RANGE_NOT_SATISFIABLE => Ok(None),
            _ => Err(refusal(address, response).await),
        }
    }

    /// The HTTP client, which trusts the same certificates as dataset reads from this kind of
    /// store. One client suffices, because a fleet has only one store.
    fn http(&self, address: &Url) -> Result<&bonfire_web::Client, String> {
        let create = || {
            let is_s3 = address
                .query_pairs()
                .any(|(name, _)| name == "X-Amz-Signature");
            let builder = if is_s3 {
                bonfire_web::builder_with(s3_trust().map_err(|e| e.to_string())?)
            } else {
                bonfire_web::builder()
            };
            builder
                .and_then(bonfire_web::build)
                .map_err(|e| e.to_string())
        };
        self.http.get_or_init(create).as_ref().map_err(Clone::clone)
    }

    /// Whether it is time for another log line. Many transfers may wait at once.
    pub(super) fn is_log_due(&self) -> bool {
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = logged.is_none_or(|at| at.elapsed() >= LOG_PAUSE);
        if is_due {
            *logged = Some(Instant::now());
        }
        is_due
    }
}

/// The next bytes of an object; `None` at its end.
pub(super) async fn next_chunk(response: &mut Response) -> Result<Option<Bytes>, SignedError> {
    let reason = match tokio::time::timeout(STALL_TIMEOUT, response.chunk()).await {
        Ok(Ok(chunk)) => return Ok(chunk),
        Ok(Err(error)) => bonfire_web::reason(&error),
        Err(_) => format!("no data arrived for {} s", STALL_TIMEOUT.as_secs()),
    };
    Err(unreachable(response.url(), &reason).into())
}

async fn send(
    address: &Url,
    request: RequestBuilder,
    timeout: Duration,
) -> Result<Response, SignedError> {
    match tokio::time::timeout(timeout, request.send()).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(error)) => Err(unreachable(address, &bonfire_web::reason(&error)).into()),
        // Connecting has a shorter timeout.
        Err(_) => {
            let reason = format!("the request took longer than {} s", timeout.as_secs());
            Err(SignedError {
                text: unreachable(address, &reason),
                is_busy: true,
            })
        }
    }
}

fn unreachable(address: &Url, reason: &str) -> String {
    let host = address.origin().ascii_serialization();
    format!("cannot reach the store at {host}: {reason}")
}

/// Describes an error response. Only the response's code is used, because its text may repeat the
/// signature.
async fn refusal(address: &Url, mut response: Response) -> SignedError {
    let host = address.origin().ascii_serialization();
    let status = response.status();
    let body = next_chunk(&mut response).await.ok().flatten();
    let body = String::from_utf8_lossy(body.as_deref().unwrap_or_default());
    let code = error_code(&body).map_or_else(String::new, |code| format!(" ({code})"));
    // Without a code, the response may be that of a proxy which cannot reach the store.
    let is_own_fault = status.is_server_error() && !code.is_empty();
    SignedError {
        text: format!("the store at {host} responded with {status}{code}"),
        is_busy: is_own_fault || status == StatusCode::TOO_MANY_REQUESTS,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_cover_a_blob_of_any_size() {
        for bytes in [0, 1, PIECE_BYTES, PIECE_BYTES + 1, 6 << 30, (64 << 30) - 1] {
            let mut end = 0;
            for index in 0..piece_count(bytes) {
                let range = piece_range(bytes, index);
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
