//! Requests to the object store, for the objects below the fleet's prefix (its path in the bucket).
//! Each request has a timeout, and each error is a [`StoreFault`].

mod conditions;
mod sign;

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use bonfire_web::bucket::{self, Bucket};
use bytes::Bytes;
use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStoreExt, RetryConfig, UpdateVersion};
use tokio_stream::{Stream, StreamExt};

use self::sign::Signing;
use super::objects::Object;
use crate::config::store::{FaultKind, StoreFault};

/// Timeout for a small request, including its retries. It is shorter than the time for which
/// clients wait for the coordinator.
const TIMEOUT: Duration = Duration::from_secs(12);
/// Timeout for writing a chunk, and for deleting many objects.
const LONG_TIMEOUT: Duration = Duration::from_secs(120);
/// How often the `object_store` crate retries a request. After that, the error is reported, and
/// clients retry their own requests.
const RETRIES_MAX: usize = 4;
/// Maximum number of objects that are deleted with one request.
const DELETE_MAX: usize = 1_000;
/// Name of the object with which the permissions are tested.
pub(super) const PROBE: &str = "probe";
/// How long the deletion of the probe is retried.
const PROBE_RETRY_MAX: Duration = Duration::from_secs(5);
const PROBE_RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Substrings of errors that a retry does not solve.
const PERMANENT_ERRORS: [&str; 5] = [
    "400 Bad Request",
    "401 Unauthorized",
    "403 Forbidden",
    "404 Not Found",
    "redirect",
];

/// The bytes of an object, as they arrive.
pub(super) type ByteStream = Pin<Box<dyn Stream<Item = Result<Bytes, Error>> + Send>>;

/// A client for the prefix of a fleet. Cheap to clone. Names of objects are relative to the prefix.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) address: String,
    bucket: Bucket,
    /// Empty, or with a slash at its end.
    prefix: String,
    signing: Arc<Signing>,
    /// Set if the store accepts an ETag only without its quotes.
    needs_unquoted_etags: Arc<AtomicBool>,
}

impl Client {
    /// Finds the credentials. Sends no request to the bucket.
    pub(super) async fn open(address: &str) -> Result<Client, StoreFault> {
        let retry = RetryConfig {
            max_retries: RETRIES_MAX,
            ..RetryConfig::default()
        };
        let bucket = bucket::open_with(address, retry).await.map_err(|error| {
            let text = format!("cannot use the store {address}: {error}");
            StoreFault::new(FaultKind::Denied, text)
        })?;
        let prefix = match bucket.path.trim_end_matches('/') {
            "" => String::new(),
            path => format!("{path}/"),
        };
        Ok(Client {
            address: address.to_owned(),
            bucket,
            prefix,
            signing: Arc::default(),
            needs_unquoted_etags: Arc::default(),
        })
    }

    /// Writes, reads, lists and deletes an object, as the coordinator and its clients will.
    pub(super) async fn check_rights(&self) -> Result<(), StoreFault> {
        let content = Bytes::from_static(b"probe");
        self.put(PROBE, content.clone()).await?;
        self.get(PROBE).await?;
        self.check_conditions(content.clone()).await;
        self.check_signed(content).await;
        self.list(PROBE).await?;

        // Ceph fails a deletion while another starting coordinator writes the probe.
        let deadline = Instant::now() + PROBE_RETRY_MAX;
        loop {
            match self.delete(vec![PROBE.to_owned()]).await {
                Err(fault) if fault.kind == FaultKind::Unavailable && Instant::now() < deadline => {
                    tokio::time::sleep(PROBE_RETRY_PAUSE).await;
                }
                deleted => return deleted,
            }
        }
    }

    /// The objects whose names start with `name_prefix`.
    pub(super) async fn list(&self, name_prefix: &str) -> Result<Vec<Object>, StoreFault> {
        let mut objects = Vec::new();
        let mut page_token = None;
        loop {
            page_token = self
                .list_page(name_prefix, page_token, &mut objects)
                .await?;
            if page_token.is_none() {
                return Ok(objects);
            }
        }
    }

    /// Appends a page of a listing to `objects`. Returns the token of the next page.
    pub(super) async fn list_page(
        &self,
        name_prefix: &str,
        page_token: Option<String>,
        objects: &mut Vec<Object>,
    ) -> Result<Option<String>, StoreFault> {
        let name_prefix = format!("{}{name_prefix}", self.prefix);
        let options = PaginatedListOptions {
            page_token,
            ..PaginatedListOptions::default()
        };
        let page = self
            .bucket
            .store
            .list_paginated(Some(&name_prefix), options);
        let page = self.call("list", TIMEOUT, page).await?;
        for object in page.result.objects {
            if let Some(name) = object.location.as_ref().strip_prefix(&self.prefix) {
                objects.push(Object {
                    name: name.to_owned(),
                    bytes: object.size,
                    modified: object.last_modified.timestamp_millis(),
                });
            }
        }
        Ok(page.page_token)
    }

    /// Reads a small object. `None` if the bucket has no object with this name.
    pub(super) async fn get(&self, name: &str) -> Result<Option<Bytes>, StoreFault> {
        Ok(self.get_with_version(name).await?.map(|(bytes, _)| bytes))
    }

    /// Like [`Client::get`], with the version for [`Client::replace`].
    pub(super) async fn get_with_version(
        &self,
        name: &str,
    ) -> Result<Option<(Bytes, UpdateVersion)>, StoreFault> {
        let path = self.path(name)?;
        let read = async {
            let response = match self.bucket.store.get(&path).await {
                Err(error) if is_missing_object(&error) => return Ok(None),
                // If permissions are limited to a prefix, older versions of Ceph answer "denied"
                // instead of "not found" for a missing object.
                Err(error @ Error::PermissionDenied { .. }) => {
                    return if self.is_unlisted(name).await {
                        Ok(None)
                    } else {
                        Err(error)
                    };
                }
                response => response?,
            };
            let version = UpdateVersion {
                e_tag: response.meta.e_tag.clone(),
                version: response.meta.version.clone(),
            };
            Ok(Some((response.bytes().await?, version)))
        };
        self.call("read from", TIMEOUT, read).await
    }

    /// Whether a listing shows that there is no object with this name.
    async fn is_unlisted(&self, name: &str) -> bool {
        let listed = self.list(name).await;
        listed.is_ok_and(|objects| objects.iter().all(|object| object.name != name))
    }

    /// Starts to read a range of an object.
    pub(super) async fn read(
        &self,
        name: &str,
        range: Range<u64>,
    ) -> Result<ByteStream, StoreFault> {
        let path = self.path(name)?;
        let options = GetOptions {
            range: Some(range.into()),
            ..GetOptions::default()
        };
        let response = self.bucket.store.get_opts(&path, options);
        Ok(self
            .call("read from", TIMEOUT, response)
            .await?
            .into_stream())
    }

    pub(super) async fn next_chunk(
        &self,
        from: &mut ByteStream,
    ) -> Result<Option<Bytes>, StoreFault> {
        self.call("read from", TIMEOUT, from.try_next()).await
    }

    pub(super) async fn put(&self, name: &str, content: Bytes) -> Result<(), StoreFault> {
        let path = self.path(name)?;
        let is_small = content.len() < 64 << 10;
        let timeout = if is_small { TIMEOUT } else { LONG_TIMEOUT };
        let put = self.bucket.store.put(&path, content.into());
        self.call("write to", timeout, put).await.map(drop)
    }

    pub(super) async fn rename(&self, from: &str, to: &str) -> Result<(), StoreFault> {
        let from = self.path(from)?;
        let to = self.path(to)?;
        let renamed = self.bucket.store.rename(&from, &to);
        self.call("write to", LONG_TIMEOUT, renamed).await
    }

    /// Deletes objects, if they exist.
    pub(super) async fn delete(&self, names: Vec<String>) -> Result<(), StoreFault> {
        for names in names.chunks(DELETE_MAX) {
            let mut paths = Vec::new();
            for name in names {
                paths.push(Ok(self.path(name)?));
            }
            let paths = Box::pin(tokio_stream::iter(paths));
            let mut results = self.bucket.store.delete_stream(paths);
            let deleted = async {
                while let Some(result) = results.next().await {
                    match result {
                        Err(error) if !is_missing_object(&error) => return Err(error),
                        _ => {}
                    }
                }
                Ok(())
            };
            self.call("delete from", LONG_TIMEOUT, deleted).await?;
        }
        Ok(())
    }

    fn path(&self, name: &str) -> Result<Path, StoreFault> {
        Path::parse(format!("{}{name}", self.prefix)).map_err(|error| {
            let text = format!("the store {} has an invalid prefix: {error}", self.address);
            StoreFault::new(FaultKind::Denied, text)
        })
    }

    /// Runs a request with a timeout. `action` names the request in the text of a fault.
    async fn call<T>(
        &self,
        action: &str,
        timeout: Duration,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, StoreFault> {
        let (kind, reason) = match tokio::time::timeout(timeout, request).await {
            Ok(Ok(result)) => return Ok(result),
            Ok(Err(error)) => {
                let kind = fault_kind(&error.to_string());
                let explained = bucket::explain(&error);
                // Clients retry by themselves, so the advice to try again is left out.
                if explained.needs_only_retry {
                    (kind, explained.problem)
                } else {
                    (kind, explained.to_string())
                }
            }
            Err(_) => {
                let reason = format!("no response within {} s", timeout.as_secs());
                (FaultKind::Unavailable, reason)
            }
        };
        let text = format!("cannot {action} the store {}: {reason}", self.address);
        Err(StoreFault::new(kind, text))
    }
}

/// Classifies an error of the `object_store` crate by its text, which is the only place where that
/// crate gives the status and the code of a response.
fn fault_kind(error: &str) -> FaultKind {
    // A bulk deletion reports its errors with the status 200, so the error code is checked, too.
    let is_denied =
        PERMANENT_ERRORS.iter().any(|r| error.contains(r)) || error.contains("AccessDenied");
    if is_denied {
        FaultKind::Denied
    } else {
        FaultKind::Unavailable
    }
}

/// Whether the error says that an object is missing from a bucket that exists.
fn is_missing_object(error: &Error) -> bool {
    let text = error.to_string();
    let lacks_bucket = text.contains("NoSuchBucket") || text.contains("ContainerNotFound");
    matches!(error, Error::NotFound { .. }) && !lacks_bucket
}
