//! Sends the requests of `object_store` with the client for outside addresses, and tells it which
//! failures are not worth another attempt.

use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};

use crate::{Client, Problem, Trust, WebError};

/// Timeout for a response, and for each further part of it. The library then continues where it
/// stopped.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for sending a body and receiving the response.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Timeouts for the metadata service of a cloud. Outside that cloud, nothing answers there.
const METADATA_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const METADATA_TIMEOUT: Duration = Duration::from_secs(5);
/// Each request to a metadata service has one of these headers.
const METADATA_HEADERS: [&str; 4] = [
    "x-aws-ec2-metadata-token-ttl-seconds",
    "x-aws-ec2-metadata-token",
    "metadata-flavor",
    "metadata",
];

#[derive(Clone, Debug)]
pub(super) struct Requests {
    downloads: Client,
    uploads: Client,
    metadata: Client,
    /// Silence before the first answer means a wrong address. Later, it means an outage.
    has_answered: Arc<AtomicBool>,
    pub archived: super::ArchivedKeys,
}

impl Requests {
    pub fn new(trust: &Trust) -> Result<Requests, WebError> {
        let builder = || crate::builder_with(trust.clone());
        let metadata = builder()?
            .no_proxy()
            .connect_timeout(METADATA_CONNECT_TIMEOUT);
        Ok(Requests {
            downloads: crate::build(builder()?.read_timeout(STALL_TIMEOUT))?,
            uploads: crate::build(builder()?.read_timeout(UPLOAD_TIMEOUT))?,
            metadata: crate::build(metadata.timeout(METADATA_TIMEOUT))?,
            has_answered: Arc::default(),
            archived: super::ArchivedKeys::default(),
        })
    }

    fn explain(&self, error: HttpError, url: &str, is_metadata: bool) -> HttpError {
        let Some(cause) = error
            .source()
            .and_then(|e| e.downcast_ref::<crate::Error>())
        else {
            return error;
        };
        let mut problem = Problem::of(cause, url);
        if is_metadata {
            problem.text = "the metadata service of the cloud does not answer".to_owned();
        }
        let is_silent = is_metadata || (cause.is_connect() && cause.is_timeout());
        let is_missing = is_silent && !self.has_answered.load(Ordering::Relaxed);
        if problem.is_permanent || is_missing {
            HttpError::new(HttpErrorKind::Unknown, problem)
        } else {
            HttpError::new(error.kind(), problem)
        }
    }
}

impl HttpConnector for Requests {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        // The library asks for one client for the store, and others for credentials.
        Ok(HttpClient::new(Requests {
            has_answered: Arc::default(),
            ..self.clone()
        }))
    }
}

/// The library puts the token of a web identity into the address, which servers and proxies log.
/// AWS's own tools send it as a form.
fn with_token_in_body(mut request: HttpRequest) -> HttpRequest {
    let url = request.uri().to_string();
    if let Some((address, form)) = url.split_once('?')
        && form.starts_with("Action=AssumeRoleWithWebIdentity&")
        && let Ok(address) = address.parse()
    {
        *request.uri_mut() = address;
        *request.body_mut() = form.to_owned().into();
        let kind = HeaderValue::from_static("application/x-www-form-urlencoded");
        request.headers_mut().insert(CONTENT_TYPE, kind);
    }
    request
}

#[async_trait::async_trait]
impl HttpService for Requests {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let request = with_token_in_body(request);
        let has_header = |name: &&str| request.headers().contains_key(*name);
        let is_metadata = METADATA_HEADERS.iter().any(has_header);
        let client = match (is_metadata, request.method().is_safe()) {
            (true, _) => &self.metadata,
            (false, true) => &self.downloads,
            (false, false) => &self.uploads,
        };
        let url = request.uri().to_string();
        let response = HttpService::call(client, request)
            .await
            .map_err(|error| self.explain(error, &url, is_metadata))?;

        self.has_answered.store(true, Ordering::Relaxed);
        if response.status() == StatusCode::MOVED_PERMANENTLY
            && let Some(region) = response.headers().get("x-amz-bucket-region")
            && let Ok(region) = region.to_str()
        {
            let problem = Problem {
                text: "the bucket is in another region".to_owned(),
                hint: Some(format!("set AWS_REGION={region}")),
                is_permanent: true,
            };
            return Err(HttpError::new(HttpErrorKind::Unknown, problem));
        }

        if response.status().is_success() && url.contains("list-type=2") {
            let (head, body) = response.into_parts();
            let listing = body.bytes().await?;
            self.archived
                .add_listing(&String::from_utf8_lossy(&listing));
            return Ok(HttpResponse::from_parts(head, listing.into()));
        }

        Ok(response)
    }
}
