//! Calls the coordinator's HTTP API, and creates the client for other servers.

use std::path::Path;
use std::time::Duration;

use bonfire_proto::Token;
use bonfire_proto::blobs::HttpClient;
use bonfire_proto::bodies::{ErrorBody, ErrorCode};
use bonfire_proto::client::Fleet;
use bonfire_web::Client;
use bytes::{Bytes, BytesMut};
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::fs::File;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use crate::{Conflict, Error, ErrorKind, cannot_write};

/// Maximum time between two parts of a response.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A client for servers outside the fleet. Its requests fail after a minute of silence.
///
/// # Errors
/// The address of a proxy is invalid.
pub fn client() -> Result<Client, Error> {
    let builder = bonfire_web::builder()?.read_timeout(STALL_TIMEOUT);
    Ok(bonfire_web::build(builder)?)
}

/// Reads the body of a response.
///
/// # Errors
/// The connection was lost.
pub async fn read_body(mut body: Incoming) -> Result<Bytes, String> {
    let mut bytes = BytesMut::new();
    let stalled = |_| format!("no data arrived for {} s", STALL_TIMEOUT.as_secs());
    while let Some(frame) = timeout(STALL_TIMEOUT, body.frame())
        .await
        .map_err(stalled)?
    {
        let frame = frame.map_err(|e| e.to_string())?;
        bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
    }
    Ok(bytes.freeze())
}

/// The address of the worker's proxy, and the path with the secret of this trial. `None` if this
/// process is not part of a trial.
pub(crate) fn worker_proxy() -> Option<(String, String)> {
    std::env::var_os("BONFIRE_METRICS")?;
    let uri = std::env::var("MLFLOW_TRACKING_URI").ok()?;
    let address = uri.strip_prefix("http://")?;
    let (host, secret) = address.split_at(address.find('/').unwrap_or(address.len()));
    Some((host.to_owned(), secret.to_owned()))
}

/// The coordinator's HTTP API. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    http: HttpClient,
    /// The beginning of each path: empty, or a slash and the secret of a trial.
    prefix: String,
}

impl Api {
    pub fn of(fleet: &Fleet) -> Api {
        Api {
            http: fleet.blobs(),
            prefix: String::new(),
        }
    }

    /// The coordinator as its trials reach it: through their worker, which has the token. `None` if
    /// this process is not part of a trial.
    pub fn of_trial() -> Option<Api> {
        // Errors show the address of a client, but not the path with the secret.
        let (host, prefix) = worker_proxy()?;
        let fleet = Fleet::at(&host, &Token::from_bits([0; 32])).ok()?;
        Some(Api {
            http: fleet.blobs(),
            prefix,
        })
    }

    /// Sends a request and returns the body of the response. `path` starts with a slash. Waits for
    /// a store that is away.
    ///
    /// # Errors
    /// The coordinator refuses it or cannot be reached.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        body: impl Into<Bytes>,
    ) -> Result<Bytes, Error> {
        let request = json_request(method, Full::new(body.into()))?;
        let path = format!("{}{path}", self.prefix);
        successful_body(self.http.forward_with_retries(request, &path).await?).await
    }

    /// Like [`Api::send`], with a body that is sent as a stream, and so only once.
    ///
    /// # Errors
    /// As [`Api::send`].
    pub async fn send_body<B>(&self, method: Method, path: &str, body: B) -> Result<Bytes, Error>
    where
        B: Body<Data = Bytes> + Send + Sync + 'static,
        B::Error: std::error::Error + Send + Sync + 'static,
    {
        let request = json_request(method, body)?;
        let path = format!("{}{path}", self.prefix);
        successful_body(self.http.forward(request, &path).await?).await
    }

    /// Writes the body of a response to a file, without keeping it in memory.
    ///
    /// # Errors
    /// As [`Api::send`], or the file cannot be written.
    pub async fn download(&self, path: &str, to: &Path) -> Result<(), Error> {
        let cut_off = |why: String| Error::failed(format!("the response was cut off: {why}"));
        let request = Request::new(Full::<Bytes>::default());
        let path = format!("{}{path}", self.prefix);
        let response = self.http.forward_with_retries(request, &path).await?;
        let status = response.status();
        let mut body = response.into_body();
        if !status.is_success() {
            return Err(refusal(status, &read_body(body).await.map_err(cut_off)?));
        }
        let mut file = File::create(to).await.map_err(cannot_write(to))?;
        loop {
            let frame = timeout(STALL_TIMEOUT, body.frame()).await;
            let Some(frame) = frame.map_err(|e| cut_off(e.to_string()))? else {
                return file.flush().await.map_err(cannot_write(to));
            };
            let frame = frame.map_err(|e| cut_off(e.to_string()))?;
            let data = frame.into_data().unwrap_or_default();
            file.write_all(&data).await.map_err(cannot_write(to))?;
        }
    }

    /// Sends a request without a body, and parses the response.
    ///
    /// # Errors
    /// As [`Api::send`], or the response has another form.
    pub async fn call<T: DeserializeOwned>(&self, method: Method, path: &str) -> Result<T, Error> {
        parse(&self.send(method, path, "").await?)
    }

    /// Like [`Api::call`], with a body.
    ///
    /// # Errors
    /// As [`Api::call`].
    pub async fn call_with<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        let body = serde_json::to_vec(body).map_err(|e| Error::failed(e.to_string()))?;
        parse(&self.send(method, path, body).await?)
    }

    /// # Errors
    /// As [`Api::call`].
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.call(Method::GET, path).await
    }

    /// # Errors
    /// As [`Api::call`].
    pub async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        self.call_with(Method::POST, path, body).await
    }

    /// Like [`Api::call_with`], if the response does not matter.
    ///
    /// # Errors
    /// As [`Api::call`].
    pub async fn change(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<(), Error> {
        let _: IgnoredAny = self.call_with(method, path, body).await?;
        Ok(())
    }
}

/// The path of a call of MLflow's API, such as `runs/create`.
pub fn mlflow_path(call: &str) -> String {
    format!("/api/2.0/mlflow/{call}")
}

/// The path of a stored file in MLflow's API.
///
/// - `file`: its path in the artifact store.
pub fn artifact_path(file: &str) -> String {
    let parts: Vec<String> = file.split('/').map(escape).collect();
    format!("/api/2.0/mlflow-artifacts/artifacts/{}", parts.join("/"))
}

fn json_request<B>(method: Method, body: B) -> Result<Request<B>, Error> {
    let request = Request::builder()
        .method(method)
        .header(header::CONTENT_TYPE, "application/json")
        .body(body);
    request.map_err(|e| Error::failed(e.to_string()))
}

async fn successful_body(response: Response<Incoming>) -> Result<Bytes, Error> {
    let status = response.status();
    let body = read_body(response.into_body())
        .await
        .map_err(|e| Error::failed(format!("the response was cut off: {e}")))?;
    if status.is_success() {
        return Ok(body);
    }
    Err(refusal(status, &body))
}

fn parse<T: DeserializeOwned>(response: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(response)
        .map_err(|e| Error::failed(format!("the response cannot be read: {e}")))
}

/// Converts a response with an error. Its body is JSON or plain text.
fn refusal(status: StatusCode, body: &[u8]) -> Error {
    let error = serde_json::from_slice(body).unwrap_or_else(|_| {
        let text = std::str::from_utf8(body)
            .ok()
            .map(str::trim)
            .filter(|text| !text.starts_with('<')); // not HTML
        ErrorBody {
            message: text.unwrap_or_default().to_owned(),
            ..ErrorBody::default()
        }
    });
    let kind = match status.as_u16() {
        404 => ErrorKind::NotFound,
        400..=499 => ErrorKind::Invalid,
        _ => ErrorKind::Failed,
    };
    let mut failure = Error::new(kind, error.message);
    if failure.text.is_empty() {
        failure.text = format!("the coordinator answered {status}");
    }
    if error.error_code == Some(ErrorCode::ResourceAlreadyExists) {
        failure.conflict = Some(Conflict::Exists);
    } else if !error.used_by.is_empty() {
        failure.conflict = Some(Conflict::InUse);
    } else if status == StatusCode::FORBIDDEN {
        failure.conflict = Some(Conflict::Forbidden);
    } else if status == StatusCode::PRECONDITION_FAILED {
        failure.conflict = Some(Conflict::Outdated);
    }
    failure
}

/// Escapes a text for a query or a path: everything except letters, digits and `-_.@`.
pub fn escape(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'_')
        .remove(b'.')
        .remove(b'@');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_json_or_text() {
        let message = |body: &str| refusal(StatusCode::NOT_FOUND, body.as_bytes()).text;
        assert_eq!(message(r#"{"message": "no such run"}"#), "no such run");
        assert_eq!(message("the role is read\n"), "the role is read");
        for body in ["{}", "<html>", ""] {
            assert_eq!(message(body), "the coordinator answered 404 Not Found");
        }
    }

    #[test]
    fn conflicts_do_not_depend_on_the_message() {
        for (body, expected) in [
            (
                r#"{"error_code": "RESOURCE_ALREADY_EXISTS"}"#,
                Some(Conflict::Exists),
            ),
            (
                r#"{"used_by": [{"kind": "sweep", "name": "a"}]}"#,
                Some(Conflict::InUse),
            ),
            (
                r#"{"error_code": "NEW", "message": "a is used by b"}"#,
                None,
            ),
        ] {
            let failure = refusal(StatusCode::BAD_REQUEST, body.as_bytes());
            assert_eq!(failure.conflict, expected, "{body}");
        }
    }
}
