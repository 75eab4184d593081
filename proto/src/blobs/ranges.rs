//! Reads many small ranges of stored blobs, and of files that stay in place in a bucket.
//!
//! Presigned URLs are cached, and URLs that are needed at the same time are signed in one call.
//! After any error with a URL, the range is requested from the coordinator, which can tell an
//! outage from a refusal.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bonfire_domain::Digest;
use bonfire_web::Url;
use bytes::{Bytes, BytesMut};
use http::{Method, Request, header};
use serde::{Deserialize, Serialize};

use super::detour::detour;
use super::signed::{self, PIECE_BYTES};
use super::{HttpClient, full_body};
use crate::client::ClientError;

/// Maximum number of objects that are signed in one call.
pub const OBJECTS_MAX: usize = 1_024;
/// How long a URL is cached. A URL is valid for at least twice as long.
const KEPT_FOR: Duration = Duration::from_secs(5 * 60);
const KEPT_MAX: usize = 32_768;
/// How long files in place pass through the coordinator after this machine has failed to reach
/// their bucket.
const DETOUR_TIME: Duration = Duration::from_secs(60);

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

#[derive(Default)]
pub(super) struct Addresses {
    known: Mutex<Known>,
    /// Held during a call.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Known {
    /// Each object's URL, with the time at which the URL was signed. The URL is `None` if the
    /// coordinator cannot sign it.
    urls: HashMap<Object, (Option<Url>, Instant)>,
    wanted: HashSet<Object>,
    /// The number of direct reads of files that have failed in a row, and the time of the last.
    failures: Option<(u32, Instant)>,
}

impl Addresses {
    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the coordinator has recently answered about an object. If not, the object is queued
    /// for the next signing call.
    fn has_or_wants(&self, object: &Object) -> bool {
        let mut known = self.lock();
        let has = known
            .urls
            .get(object)
            .is_some_and(|(_, at)| at.elapsed() < KEPT_FOR);
        known.wanted.extend((!has).then(|| object.clone()));
        has
    }
}

impl HttpClient {
    /// Asks whether a folder or a prefix may be read in place. Returns all places that the operator
    /// lists, or `None` without a fleet.
    pub async fn check_place(&self, source: &str) -> Result<Option<Vec<String>>, ClientError> {
        self.post("/v1/ranges/places", &source)
            .await
            .map_err(|error| match error {
                ClientError::NotFound(_) => ClientError::InvalidRequest(
                    "the coordinator is too old to leave files in place: upgrade it".to_owned(),
                ),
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
        let index = range.start / PIECE_BYTES;
        let within = range.start % PIECE_BYTES..range.end - index * PIECE_BYTES;
        let is_direct = self.has_store()
            && within.end <= PIECE_BYTES
            && detour().obstacle(Instant::now()).is_none();
        if is_direct
            && let Some((bytes, _)) = self
                .get_directly(&Object::Piece(digest, index), within)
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
        let failures = self.addresses.lock().failures;
        if failures.is_none_or(|(count, at)| count < 3 || at.elapsed() > DETOUR_TIME) {
            let found = self
                .get_directly(&Object::File(address.to_owned()), range.clone())
                .await;
            let failures = &mut self.addresses.lock().failures;
            let earlier = failures.take().map_or(0, |(count, _)| count);
            match found {
                Some((bytes, version)) if !version.is_empty() => return Ok((bytes, version)),
                _ => *failures = Some((earlier.saturating_add(1), Instant::now())),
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
                Some((body.len() as u64, full_body(body.into()))),
            )
            .await?;
        if !response.status().is_success() {
            return Err(self.response_error(response).await);
        }

        let version = version_in(response.headers());
        let mut bytes = BytesMut::new();
        self.read(response, &mut bytes, length).await?;
        Ok((bytes.freeze(), version))
    }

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
            (bytes.len() == length).then(|| (bytes.freeze(), version_in(response.headers())))
        };
        let found = read.await;
        if found.is_none() {
            // The credentials behind the URL may have expired.
            self.addresses.lock().urls.remove(object);
        }
        found
    }

    async fn url_of(&self, object: &Object) -> Option<Url> {
        let addresses = &self.addresses;
        while !addresses.has_or_wants(object) {
            let _turn = addresses.turn.lock().await;
            if addresses.has_or_wants(object) {
                break;
            }
            let wanted: Vec<_> = addresses.lock().wanted.drain().take(OBJECTS_MAX).collect();
            let signed: Vec<Option<String>> = match self.post("/v1/ranges/addresses", &wanted).await
            {
                Err(error) if error.is_temporary() => return None,
                // Released coordinators lack the route.
                answer => answer.unwrap_or_default(),
            };
            let mut known = addresses.lock();
            if known.urls.len() > KEPT_MAX {
                known.urls.clear();
            }
            for (object, url) in wanted
                .into_iter()
                .zip(signed.into_iter().chain(std::iter::repeat(None)))
            {
                known.wanted.remove(&object);
                known.urls.insert(
                    object,
                    (url.and_then(|url| url.parse().ok()), Instant::now()),
                );
            }
        }
        addresses.lock().urls.get(object)?.0.clone()
    }
}

fn version_in(headers: &http::HeaderMap) -> String {
    let tag = headers.get(header::ETAG).and_then(|tag| tag.to_str().ok());
    tag.unwrap_or_default().trim_matches('"').to_owned()
}
