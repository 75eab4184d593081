//! Reads files from object stores: Amazon S3 and compatible ones, Google Cloud Storage, Azure. They are configured with the usual
//! environment variables.

use std::fmt;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, BodyStream, Full, StreamBody};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path as Key;
use object_store::{ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use tokio_stream::StreamExt;

use super::{Remote, cannot_write_rows};
use crate::connect::web::{self, Https};
use crate::output::errors::Failure;
use crate::output::progress::Transfer;

/// Maximum number of files for a pattern.
const FILES_MAX: usize = 100_000;
/// Timeout for a response, and for each further part of it. The library then continues where it stopped.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Interrupted downloads continue until this time, so that it must be enough for large files.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

pub async fn fetch(remote: &Remote, folder: &Path) -> Result<PathBuf, Failure> {
    let source = remote.display_name();
    let failed = |e: object_store::Error| match e {
        object_store::Error::NotFound { .. } => {
            Failure::not_found(format!("{source} does not exist"))
        }
        e => Failure::failed(format!("{source}: {e}")),
    };
    let key = |text: &str| Key::parse(text).map_err(|e| failed(e.into()));
    let store = open(&remote.url).map_err(failed)?;
    let (_, rest) = remote.url.split_once("://").unwrap_or_default();
    let pattern = rest.split_once('/').map_or("", |(_, key)| key);
    // The part of the pattern before the first wildcard.
    let prefix = pattern.split(['*', '?', '[']).next().unwrap_or_default();
    let mut objects = Vec::new();
    if prefix == pattern && !pattern.is_empty() && !pattern.ends_with('/') {
        match store.head(&key(pattern)?).await {
            Ok(object) => objects.push(object),
            Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => return Err(failed(error)),
        }
    }
    if objects.is_empty() {
        let start = prefix.rsplit_once('/').map_or("", |(folder, _)| folder);
        let start = if prefix == pattern { pattern } else { start };
        let mut list = store.list(Some(&key(start.trim_end_matches('/'))?));
        while let Some(object) = list.next().await {
            let object = object.map_err(failed)?;
            let is_wanted = prefix == pattern
                || bonfire_domain::glob::matches(pattern, object.location.as_ref());
            if is_wanted && object.size > 0 {
                objects.push(object);
            }
            if objects.len() > FILES_MAX {
                return Err(
                    Failure::invalid(format!("{source} has more than {FILES_MAX} files"))
                        .hint("use a pattern that matches fewer files"),
                );
            }
        }
    }
    if objects.is_empty() {
        return Err(Failure::not_found(format!(
            "there are no files at {source}"
        )));
    }
    let total: u64 = objects.iter().map(|object| object.size).sum();
    let mut transfer = Transfer::new(format!("reading {source}"), "bytes");
    let all_files = folder.join("files");
    let (mut done, mut last) = (0, PathBuf::new());
    for object in &objects {
        // Folders such as year=2024 become columns.
        last = all_files.join(object.location.as_ref());
        std::fs::create_dir_all(last.parent().unwrap_or(&all_files)).map_err(cannot_write_rows)?;
        let mut file = File::create(&last).map_err(cannot_write_rows)?;
        let mut parts = store
            .get(&object.location)
            .await
            .map_err(failed)?
            .into_stream();
        while let Some(part) = parts.next().await {
            let part = part.map_err(failed)?;
            file.write_all(&part).map_err(cannot_write_rows)?;
            done += part.len() as u64;
            transfer.update(done, Some(total));
        }
    }
    Ok(if objects.len() == 1 { last } else { all_files })
}

fn open(url: &str) -> Result<Arc<dyn ObjectStore>, object_store::Error> {
    let scheme = url.split(':').next().unwrap_or_default();
    // Stores in private networks often have no certificate.
    let options = ClientOptions::new().with_allow_http(true);
    let retry = RetryConfig {
        retry_timeout: DOWNLOAD_TIMEOUT,
        ..RetryConfig::default()
    };
    Ok(match scheme {
        "s3" | "s3a" => Arc::new(
            AmazonS3Builder::from_env()
                .with_url(url)
                .with_client_options(options)
                .with_retry(retry)
                .with_http_connector(Connector)
                .build()?,
        ),
        "gs" => Arc::new(
            GoogleCloudStorageBuilder::from_env()
                .with_url(url)
                .with_client_options(options)
                .with_retry(retry)
                .with_http_connector(Connector)
                .build()?,
        ),
        _ => Arc::new(
            MicrosoftAzureBuilder::from_env()
                .with_url(url)
                .with_client_options(options)
                .with_retry(retry)
                .with_http_connector(Connector)
                .build()?,
        ),
    })
}

/// Lets the library use our existing HTTP client.
#[derive(Debug)]
struct Connector;

struct Service(Https);

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Service")
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        let http = web::https().map_err(|failure| object_store::Error::Generic {
            store: "http",
            source: failure.text.into(),
        })?;
        Ok(HttpClient::new(Service(http)))
    }
}

#[tonic::async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (parts, body) = request.into_parts();
        let body: Bytes = body.collect().await?.to_bytes();
        let request = http::Request::from_parts(parts, Full::new(body));
        let response = tokio::time::timeout(STALL_TIMEOUT, self.0.request(request)).await;
        let response = response.map_err(|e| HttpError::new(HttpErrorKind::Timeout, e))?;
        let response = response.map_err(|e| HttpError::new(HttpErrorKind::Connect, e))?;
        Ok(response.map(|body| {
            let parts = BodyStream::new(body).timeout(STALL_TIMEOUT);
            let parts = parts.map(|part| match part {
                Ok(part) => part.map_err(|e| HttpError::new(HttpErrorKind::Interrupted, e)),
                Err(silence) => Err(HttpError::new(HttpErrorKind::Timeout, silence)),
            });
            HttpResponseBody::new(StreamBody::new(parts))
        }))
    }
}
