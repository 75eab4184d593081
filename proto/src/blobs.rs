//! Uploads and downloads blobs over HTTP/1.1, which is faster than HTTP/2 for large data.
//! Interrupted transfers resume where they stopped, and both sides verify the digest. If the
//! coordinator has an object store, the bytes go directly to and from that store where possible.

pub mod claim;
mod direct_upload;
mod download;
mod file_sink;
mod forward;
pub mod ranges;
mod relay;
mod retry;
pub mod signed;
mod silence;

use std::io::{Read, Seek};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bonfire_domain::Digest;
use bonfire_domain::text::root_cause;
use bytes::{Bytes, BytesMut};
use http::{Method, Request, Response, StatusCode, Uri, header};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tokio::io::AsyncReadExt;
use tokio_stream::StreamExt;
use tokio_util::io::ReaderStream;

use self::direct_upload::UploadOutcome;
use self::retry::Retries;
use self::signed::{PROBLEM_CHARS_MAX, PROBLEM_HEADER, STORE_HEADER, SignedClient, SignedError};
use crate::client::ClientError;
use crate::tls::{Connector, base_url};
use crate::{Token, WireError};

/// Maximum time without progress in a download. An upload may take this time in total, and one more
/// second for each MiB.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of bytes that are read from a file at a time.
const READ_BYTES: usize = 256 << 10;
/// Blobs up to this size are uploaded without asking first whether the coordinator already has
/// them.
const SMALL_BLOB_BYTES_MAX: u64 = 1 << 20;
/// Maximum size of an error message in a response.
const ERROR_BYTES_MAX: usize = 4 << 10;
/// The number of blobs to transfer in parallel with an object store. The number is higher than with
/// the coordinator, because a single connection to an object store is slow.
const STORE_TRANSFERS: usize = 8;
const COORDINATOR_TRANSFERS: usize = 4;
/// Response header with the number of bytes that the coordinator has from an interrupted upload.
const OFFSET_HEADER: &str = "upload-offset";

type Body = BoxBody<Bytes, std::io::Error>;

/// The body of a request, with its length in bytes.
struct SizedBody {
    length: u64,
    body: Body,
}

impl SizedBody {
    fn from_bytes(bytes: Bytes) -> SizedBody {
        SizedBody {
            length: bytes.len() as u64,
            body: full_body(bytes),
        }
    }
}

/// Sends HTTP requests to a coordinator, such as uploads and downloads of blobs. Cheap to clone;
/// clones share their connections.
#[derive(Clone)]
pub struct HttpClient {
    address: String,
    base_url: String,
    token: Token,
    http: Client<Connector, Body>,
    /// Sends requests to the object store, through URLs that the coordinator has presigned.
    store: Arc<SignedClient>,
    url_cache: Arc<ranges::UrlCache>,
    /// Limits the memory of the chunks in flight to the object store, with one permit per byte.
    chunk_memory: Arc<tokio::sync::Semaphore>,
    /// The minimum time for which a failed transfer is retried, so that the transfer outlasts a
    /// change of leader.
    retry_time: Duration,
    on_progress: Arc<dyn Fn(u64) + Send + Sync>,
    /// The value of the [`claim`] header, which asks the coordinator to keep uploaded blobs.
    claim: Option<String>,
}

/// What is uploaded.
#[derive(Clone)]
enum Content {
    Bytes(Bytes),
    /// A byte range of a file, cut off at the end of the file.
    File(PathBuf, Range<u64>),
}

impl Content {
    /// The content from an offset.
    async fn body(&self, offset: u64) -> Result<SizedBody, ClientError> {
        match self {
            Content::Bytes(bytes) => {
                let rest = bytes.slice(offset.min(bytes.len() as u64) as usize..);
                Ok(SizedBody::from_bytes(rest))
            }
            Content::File(path, range) => file_body(path, range.start + offset, range.end)
                .await
                .map_err(|e| ClientError::local(path, &e)),
        }
    }
}

impl HttpClient {
    /// Creates a client. It connects when it is first used.
    pub(crate) fn new(
        address: &str,
        token: &Token,
        connector: Connector,
        retry_time: Duration,
    ) -> HttpClient {
        let http = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(Duration::from_secs(30))
            .build(connector);
        HttpClient {
            address: address.to_owned(),
            base_url: base_url(address, token),
            token: token.clone(),
            http,
            store: Arc::default(),
            url_cache: Arc::default(),
            chunk_memory: Arc::new(tokio::sync::Semaphore::new(direct_upload::MEMORY_BYTES_MAX)),
            retry_time,
            on_progress: Arc::new(|_| {}),
            claim: None,
        }
    }

    /// A client that calls `on_progress` with the position that a transfer has reached in its blob.
    /// The position may move backwards on a retry.
    #[must_use]
    pub fn with_progress(&self, on_progress: Arc<dyn Fn(u64) + Send + Sync>) -> HttpClient {
        HttpClient {
            on_progress,
            ..self.clone()
        }
    }

    /// The content from an offset, as a body that reports the progress while it is read.
    async fn body_with_progress(
        &self,
        content: &Content,
        offset: u64,
    ) -> Result<SizedBody, ClientError> {
        let SizedBody { length, body } = content.body(offset).await?;
        let on_progress = Arc::clone(&self.on_progress);
        let mut position = offset;
        let report_progress = move |frame: Frame<Bytes>| {
            position += frame.data_ref().map_or(0, |data| data.len() as u64);
            on_progress(position);
            frame
        };
        Ok(SizedBody {
            length,
            body: BodyExt::boxed(body.map_frame(report_progress)),
        })
    }

    /// Whether the coordinator keeps blobs in an object store. False until the coordinator has
    /// answered a request for a blob.
    pub fn has_object_store(&self) -> bool {
        self.store.is_offered.load(Ordering::Relaxed)
    }

    /// The number of blobs to transfer in parallel. The number may rise after the first transfer.
    pub fn transfers_max(&self) -> usize {
        if self.has_object_store() {
            STORE_TRANSFERS
        } else {
            COORDINATOR_TRANSFERS
        }
    }

    /// The size of a blob in bytes; `None` if the coordinator does not have all of it.
    pub async fn size(&self, digest: Digest) -> Result<Option<u64>, ClientError> {
        Ok(match self.head(digest).await? {
            StoredBytes::Complete(bytes) => Some(bytes),
            StoredBytes::Partial(_) => None,
        })
    }

    /// Uploads bytes and returns their digest. Large blobs are only sent if the coordinator does
    /// not have them.
    pub async fn put(&self, bytes: Bytes) -> Result<Digest, ClientError> {
        let digest = Digest::of(&bytes);
        self.upload(digest, Content::Bytes(bytes)).await?;
        Ok(digest)
    }

    /// Uploads a file whose digest is known. Large files are only sent if the coordinator does not
    /// have them.
    ///
    /// # Errors
    /// [`ClientError::Local`] if the file cannot be read; [`ClientError::InvalidRequest`] if its
    /// content does not match the digest.
    pub async fn put_file(&self, digest: Digest, path: &Path) -> Result<(), ClientError> {
        self.put_range(digest, path, 0..u64::MAX).await
    }

    /// Like [`HttpClient::put_file`], for a part of a file.
    pub async fn put_range(
        &self,
        digest: Digest,
        path: &Path,
        range: Range<u64>,
    ) -> Result<(), ClientError> {
        self.upload(digest, Content::File(path.to_owned(), range))
            .await
    }

    async fn head(&self, digest: Digest) -> Result<StoredBytes, ClientError> {
        let request = Request::builder().method(Method::HEAD);
        let response = self
            .request(request, &blob_path(digest), None, None)
            .await?;
        match response.status() {
            StatusCode::OK => Ok(StoredBytes::Complete(header_number(
                &response,
                header::CONTENT_LENGTH.as_str(),
            ))),
            StatusCode::NOT_FOUND => Ok(StoredBytes::Partial(header_number(
                &response,
                OFFSET_HEADER,
            ))),
            // The response has no body, so the reason is in the header.
            status => match response.headers().get(PROBLEM_HEADER) {
                Some(problem) => Err(ClientError::Failed {
                    reason: String::from_utf8_lossy(problem.as_bytes()).into_owned(),
                    retry: status == StatusCode::SERVICE_UNAVAILABLE,
                }),
                None => Err(self.response_error(response).await),
            },
        }
    }

    /// Uploads a blob, and resumes after a lost connection. A small blob is sent at once. For a
    /// large blob, the client first asks how much the coordinator already has.
    async fn upload(&self, digest: Digest, content: Content) -> Result<(), ClientError> {
        if !self.has_object_store() {
            let body = content.body(0).await?;
            if body.length <= SMALL_BLOB_BYTES_MAX {
                match self.put_from(digest, 0, body).await {
                    Err(error) if error.is_temporary() => {}
                    result => return result,
                }
            }
        }

        let mut retries = Retries::default();
        loop {
            let result = if self.has_object_store() {
                match self.upload_directly(digest, content.clone()).await? {
                    UploadOutcome::Complete => Ok(()),
                    UploadOutcome::Missing => {
                        let blob = digest.short();
                        Err(retries.store_error(SignedError {
                            text: format!("the store does not list blob {blob} after its upload"),
                            is_busy: true,
                        }))
                    }
                    UploadOutcome::NeedsRelay(direct_error) => {
                        self.upload_relayed(digest, &content, direct_error).await
                    }
                }
            } else {
                match self.head(digest).await {
                    Ok(StoredBytes::Complete(_)) => Ok(()),
                    Ok(StoredBytes::Partial(_)) if self.has_object_store() => continue,
                    Ok(StoredBytes::Partial(offset)) => {
                        let body = self.body_with_progress(&content, offset).await?;
                        self.put_from(digest, offset, body).await
                    }
                    Err(error) => Err(error),
                }
            };

            match result {
                Ok(()) => return Ok(()),
                Err(error) => retries.pause(self, error).await?,
            }
        }
    }

    /// Sends the content of a blob from an offset.
    async fn put_from(
        &self,
        digest: Digest,
        offset: u64,
        body: SizedBody,
    ) -> Result<(), ClientError> {
        let path = match offset {
            0 => blob_path(digest),
            _ => format!("{}?offset={offset}", blob_path(digest)),
        };
        let request = Request::builder().method(Method::PUT);
        let response = self.request(request, &path, None, Some(body)).await?;
        if response.status().is_success() {
            return Ok(());
        }
        Err(self.response_error(response).await)
    }

    /// Appends the body of a response to `bytes`. Returns false as soon as there would be more than
    /// `bytes_max` bytes.
    async fn read(
        &self,
        response: Response<Incoming>,
        bytes: &mut BytesMut,
        bytes_max: u64,
    ) -> Result<bool, ClientError> {
        let mut body = response.into_body();
        while let Some(chunk) = self.next_chunk(&mut body).await? {
            if (bytes.len() + chunk.len()) as u64 > bytes_max {
                return Ok(false);
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(true)
    }

    /// The next bytes of a response body; `None` at its end.
    async fn next_chunk(&self, body: &mut Incoming) -> Result<Option<Bytes>, ClientError> {
        loop {
            let frame = tokio::time::timeout(STALL_TIMEOUT, body.frame());
            match self.while_responsive(0, frame).await? {
                Ok(None) => return Ok(None),
                Ok(Some(Ok(frame))) => {
                    if let Ok(data) = frame.into_data() {
                        return Ok(Some(data));
                    }
                }
                Ok(Some(Err(error))) => return Err(self.unreachable(error.to_string())),
                Err(_) => {
                    let seconds = STALL_TIMEOUT.as_secs();
                    return Err(self.unreachable(format!("no data arrived for {seconds} s")));
                }
            }
        }
    }

    /// Sends a request for a blob. `problem`: the last error from a busy object store, which the
    /// coordinator shows to users.
    async fn request(
        &self,
        mut request: http::request::Builder,
        path: &str,
        problem: Option<String>,
        body: Option<SizedBody>,
    ) -> Result<Response<Incoming>, ClientError> {
        if let Some(problem) = problem {
            request = request.header(PROBLEM_HEADER, header_text(&problem));
        }
        if let Some(claim) = &self.claim {
            request = request.header(claim::CLAIM_HEADER, claim);
        }

        let SizedBody { length, body } =
            body.unwrap_or_else(|| SizedBody::from_bytes(Bytes::new()));
        if length > 0 {
            // With this header, the server can refuse the upload before the body is sent, and the
            // connection stays usable.
            request = request
                .header(header::CONTENT_LENGTH, length)
                .header(header::EXPECT, "100-continue");
        }
        let request = request
            .body(body)
            .map_err(|e| ClientError::InvalidRequest(e.to_string()))?;

        // The response comes after the whole upload. The coordinator ends uploads that stall.
        let timeout = STALL_TIMEOUT + Duration::from_secs(length >> 20);
        let response = self.send_request(request, path, timeout).await?;
        if response.headers().contains_key(STORE_HEADER) {
            self.store.is_offered.store(true, Ordering::Relaxed);
        }
        Ok(response)
    }

    /// Sends a request with the token, and waits for the status and headers of the response.
    async fn send_request(
        &self,
        mut request: Request<Body>,
        path: &str,
        timeout: Duration,
    ) -> Result<Response<Incoming>, ClientError> {
        let uri = format!("{}{path}", self.base_url).parse::<Uri>();
        *request.uri_mut() = uri.map_err(|e| ClientError::InvalidRequest(e.to_string()))?;
        let bearer = self.token.bearer().parse().map_err(|_| {
            ClientError::InvalidRequest("the token cannot be sent in a header".to_owned())
        })?;
        request.headers_mut().insert(header::AUTHORIZATION, bearer);

        // A file is sent as a stream, so only the header tells its length.
        let length = request
            .headers()
            .get(header::CONTENT_LENGTH)
            .and_then(|length| length.to_str().ok()?.parse().ok())
            .or(hyper::body::Body::size_hint(request.body()).exact());
        let response = tokio::time::timeout(timeout, self.http.request(request));
        match self
            .while_responsive(length.unwrap_or(u64::MAX), response)
            .await?
        {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(self.unreachable(root_cause(&error))),
            Err(_) => {
                let seconds = timeout.as_secs();
                Err(self.unreachable(format!("the request took longer than {seconds} s")))
            }
        }
    }

    /// The error that a response describes.
    async fn response_error(&self, response: Response<Incoming>) -> ClientError {
        let status = response.status();
        let mut bytes = BytesMut::new();
        // If the body is too long or breaks off, the error contains the text read so far.
        let _ = self
            .read(response, &mut bytes, ERROR_BYTES_MAX as u64)
            .await;
        let mut reason = String::from_utf8_lossy(&bytes).trim().to_owned();
        if reason.is_empty() {
            reason = format!("the coordinator responded with {status}");
        }

        match status {
            StatusCode::NOT_FOUND => ClientError::NotFound(reason),
            StatusCode::UNAUTHORIZED => ClientError::token_refused(&self.address),
            StatusCode::INSUFFICIENT_STORAGE => ClientError::Full {
                reason,
                is_local: false,
            },
            StatusCode::CONFLICT | StatusCode::SERVICE_UNAVAILABLE => ClientError::Failed {
                reason,
                retry: true,
            },
            s if s.is_client_error() => ClientError::InvalidRequest(reason),
            _ => ClientError::Failed {
                reason,
                retry: false,
            },
        }
    }

    fn unreachable(&self, reason: String) -> ClientError {
        ClientError::Unreachable {
            address: self.address.clone(),
            reason,
            cause: None,
        }
    }
}

/// How much of a blob the coordinator has.
enum StoredBytes {
    /// The whole blob, with its size in bytes.
    Complete(u64),
    /// The number of bytes that the coordinator has from an interrupted upload. Usually 0.
    Partial(u64),
}

fn blob_path(digest: Digest) -> String {
    format!("/v1/blobs/{}", digest.hex())
}

/// The presigned URL in a response.
fn presigned_url(response: &Response<Incoming>) -> Result<bonfire_web::Url, ClientError> {
    let location = response.headers().get(header::LOCATION);
    let address = location.and_then(|text| text.to_str().ok()?.parse().ok());
    address.ok_or_else(|| WireError::missing("location").into())
}

/// As much of an error message as fits into [`PROBLEM_HEADER`], in printable ASCII.
pub fn header_text(problem: &str) -> String {
    let allowed = problem.chars().filter(|c| (' '..='~').contains(c));
    allowed.take(PROBLEM_CHARS_MAX).collect()
}

/// The number in a header; 0 if there is none.
fn header_number(response: &Response<Incoming>, name: &str) -> u64 {
    let value = response.headers().get(name).and_then(|v| v.to_str().ok());
    value.and_then(|v| v.parse().ok()).unwrap_or(0)
}

fn full_body(bytes: Bytes) -> Body {
    Full::new(bytes).map_err(|never| match never {}).boxed()
}

/// The content of a file from `offset` to `end`. Small files are read at once, because tokio uses
/// another thread for each read.
async fn file_body(path: &Path, offset: u64, end: u64) -> std::io::Result<SizedBody> {
    let path = path.to_path_buf();
    let open_file = move || -> std::io::Result<(std::fs::File, u64, Vec<u8>)> {
        let mut file = std::fs::File::open(&path)?;
        let length = file.metadata()?.len().min(end).saturating_sub(offset);
        file.seek(std::io::SeekFrom::Start(offset))?;
        let mut content = Vec::new();
        if length <= SMALL_BLOB_BYTES_MAX {
            content.reserve(length as usize);
            (&file).take(length).read_to_end(&mut content)?;
        }
        Ok((file, length, content))
    };

    let (file, length, content) = tokio::task::spawn_blocking(open_file)
        .await
        .map_err(std::io::Error::other)??;
    if length <= SMALL_BLOB_BYTES_MAX {
        return Ok(SizedBody::from_bytes(content.into()));
    }

    let file = tokio::fs::File::from_std(file);
    let frames = ReaderStream::with_capacity(AsyncReadExt::take(file, length), READ_BYTES)
        .map(|read| read.map(Frame::data));
    Ok(SizedBody {
        length,
        body: BodyExt::boxed(StreamBody::new(frames)),
    })
}
