//! Reads many small ranges of stored blobs and of in-place files. An in-place file belongs to a
//! dataset, but stays in its bucket instead of being copied to the fleet.
//!
//! Presigned URLs are cached, and URLs that are needed at the same time are signed in one call.
//! After any error with a URL, the range is requested from the coordinator, which can tell an
//! outage from a refusal.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use bonfire_domain::Digest;
use bonfire_web::Url;
use bytes::{Bytes, BytesMut};
use http::{Method, Request, header};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use super::relay::relay_state;
use super::signed::{self, STORE_CHUNK_BYTES};
use super::{HttpClient, SizedBody};
use crate::client::ClientError;

/// Maximum number of objects that are signed in one call.
pub const OBJECTS_MAX: usize = 1_024;
/// How long a URL is cached. A URL is valid for at least twice as long.
const URL_CACHE_TIME: Duration = Duration::from_secs(5 * 60);
const CACHED_URLS_MAX: usize = 32_768;
/// After this many failed direct reads in a row, in-place files are read through the coordinator.
const DIRECT_FAILURES_MAX: u32 = 3;
/// How long in-place files are read through the coordinator before a direct read is tried again.
const RELAY_TIME: Duration = Duration::from_secs(60);

/// An item in the body of `POST /v1/ranges/addresses`. The answer has a URL or `null` for each.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Object {
    /// A blob, and the index of one of its chunks in the store.
    Piece(Digest, u64),
    /// Such as `s3://bucket/key`.
    File(String),
}

/// The body of `POST /v1/ranges/read`.
#[derive(Serialize, Deserialize)]
pub struct FileRange {
    pub address: String,
    pub range: Range<u64>,
}

/// A cache of presigned URLs.
#[derive(Default)]
pub(super) struct UrlCache {
    state: Mutex<UrlCacheState>,
    /// Held during a signing call.
    signing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct UrlCacheState {
    urls: HashMap<Object, CachedUrl>,
    /// The objects for the next signing call.
    queued: HashSet<Object>,
    failures: Option<DirectFailures>,
}

struct CachedUrl {
    /// `None` if the coordinator cannot sign a URL for the object.
    url: Option<Url>,
    signed_at: Instant,
}

/// The direct reads of files that have failed in a row.
#[derive(Clone, Copy)]
struct DirectFailures {
    count: u32,
    last: Instant,
}

impl UrlCache {
    fn lock(&self) -> MutexGuard<'_, UrlCacheState> {
        self.state.lock()
    }

    /// Whether the coordinator has recently answered about an object. If not, the object is queued
    /// for the next signing call.
    fn contains_or_queue(&self, object: &Object) -> bool {
        let mut state = self.lock();
        let is_cached = state
            .urls
            .get(object)
            .is_some_and(|cached| cached.signed_at.elapsed() < URL_CACHE_TIME);
        if !is_cached {
            state.queued.insert(object.clone());
        }
        is_cached
    }
}

impl HttpClient {
    /// Asks whether a folder or a bucket prefix may be read in place. Returns all locations that
    /// the operator has allowed for that, or `None` without a fleet.
    pub async fn check_in_place_source(
        &self,
        source: &str,
    ) -> Result<Option<Vec<String>>, ClientError> {
        self.post("/v1/ranges/places", &source)
            .await
            .map_err(|error| match error {
                ClientError::Failed {
                    reason,
                    retry: false,
                } => ClientError::InvalidRequest(reason),
                other => other,
            })
    }

    /// Like [`HttpClient::get_range`], for workers that read many ranges.
    pub async fn get_small_range(
        &self,
        digest: Digest,
        range: Range<u64>,
    ) -> Result<Bytes, ClientError> {
        let index = range.start / STORE_CHUNK_BYTES;
        let range_in_chunk = range.start % STORE_CHUNK_BYTES..range.end - index * STORE_CHUNK_BYTES;
        let is_direct = self.has_object_store()
            && range_in_chunk.end <= STORE_CHUNK_BYTES
            && relay_state().direct_error(Instant::now()).is_none();
        if is_direct
            && let Some((bytes, _)) = self
                .get_directly(&Object::Piece(digest, index), range_in_chunk)
                .await
        {
            return Ok(bytes);
        }
        self.get_range(digest, range).await
    }

    /// Reads a byte range of a file in a bucket, and returns the bytes with the file's version.
    /// Returns fewer bytes if the file ends within the range.
    pub async fn get_in_place(
        &self,
        address: &str,
        range: Range<u64>,
    ) -> Result<(Bytes, String), ClientError> {
        let failures = self.url_cache.lock().failures;
        let tries_directly = failures.is_none_or(|failures| {
            failures.count < DIRECT_FAILURES_MAX || failures.last.elapsed() > RELAY_TIME
        });
        if tries_directly {
            let result = self
                .get_directly(&Object::File(address.to_owned()), range.clone())
                .await;
            let failures = &mut self.url_cache.lock().failures;
            let earlier_count = failures.take().map_or(0, |failures| failures.count);
            match result {
                Some((bytes, version)) if !version.is_empty() => return Ok((bytes, version)),
                _ => {
                    *failures = Some(DirectFailures {
                        count: earlier_count.saturating_add(1),
                        last: Instant::now(),
                    })
                }
            }
        }

        let length = range.end - range.start;
        let body = serde_json::to_vec(&FileRange {
            address: address.to_owned(),
            range,
        })
        .unwrap_or_default();
        let request = Request::builder()
            .method(Method::POST)
            .header(header::CONTENT_TYPE, "application/json");
        let response = self
            .request(
                request,
                "/v1/ranges/read",
                None,
                Some(SizedBody::from_bytes(body.into())),
            )
            .await?;
        if !response.status().is_success() {
            return Err(self.response_error(response).await);
        }

        let version = etag_in(response.headers());
        let mut bytes = BytesMut::new();
        self.read(response, &mut bytes, length).await?;
        Ok((bytes.freeze(), version))
    }

    /// Reads a byte range through a presigned URL, and returns the bytes with the object's version.
    /// `None` after any error.
    async fn get_directly(&self, object: &Object, range: Range<u64>) -> Option<(Bytes, String)> {
        let url = self.url_of(object).await?;
        let length = (range.end - range.start) as usize;
        let read = async {
            let mut response = self.store.get(&url, Some(range)).await.ok()??;
            let mut bytes = BytesMut::with_capacity(length);
            while bytes.len() <= length
                && let Some(chunk) = signed::next_chunk(&mut response).await.ok()?
            {
                bytes.extend_from_slice(&chunk);
            }
            (bytes.len() == length).then(|| (bytes.freeze(), etag_in(response.headers())))
        };

        let result = read.await;
        if result.is_none() {
            // The credentials behind the URL may have expired.
            self.url_cache.lock().urls.remove(object);
        }
        result
    }

    async fn url_of(&self, object: &Object) -> Option<Url> {
        let cache = &self.url_cache;
        while !cache.contains_or_queue(object) {
            let _signing = cache.signing.lock().await;
            if cache.contains_or_queue(object) {
                break;
            }

            let objects: Vec<_> = cache.lock().queued.drain().take(OBJECTS_MAX).collect();
            let urls: Vec<Option<String>> = match self.post("/v1/ranges/addresses", &objects).await
            {
                Err(error) if error.is_temporary() => return None,
                // Without URLs, the bytes come through the coordinator.
                answer => answer.unwrap_or_default(),
            };

            let mut state = cache.lock();
            if state.urls.len() > CACHED_URLS_MAX {
                state.urls.clear();
            }
            let padded_urls = urls.into_iter().chain(std::iter::repeat(None));
            for (object, url) in objects.into_iter().zip(padded_urls) {
                state.queued.remove(&object);
                let cached = CachedUrl {
                    url: url.and_then(|url| url.parse().ok()),
                    signed_at: Instant::now(),
                };
                state.urls.insert(object, cached);
            }
        }
        cache.lock().urls.get(object)?.url.clone()
    }
}

fn etag_in(headers: &http::HeaderMap) -> String {
    let tag = headers.get(header::ETAG).and_then(|tag| tag.to_str().ok());
    tag.unwrap_or_default().trim_matches('"').to_owned()
}
