//! Forwards any HTTP request to the coordinator.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;

use super::retry::Retries;
use super::signed::PROBLEM_HEADER;
use super::{HttpClient, STALL_TIMEOUT};
use crate::client::ClientError;

impl HttpClient {
    /// Sends a request to the coordinator with the token of this client. `path` includes the query.
    ///
    /// # Errors
    /// The coordinator does not respond.
    pub async fn forward<B>(
        &self,
        mut request: Request<B>,
        path: &str,
    ) -> Result<Response<Incoming>, ClientError>
    where
        B: hyper::body::Body<Data = Bytes> + Send + Sync + 'static,
        B::Error: std::error::Error + Send + Sync + 'static,
    {
        let headers = request.headers_mut();
        headers.remove(header::HOST);
        headers.remove(header::CONNECTION);
        // The response comes after the whole upload, whose length may be unknown. The coordinator
        // ends uploads that stall.
        let length = request.body().size_hint().exact().unwrap_or(1 << 32);
        let timeout = STALL_TIMEOUT + Duration::from_secs(length >> 16);
        let request = request.map(|body| body.map_err(std::io::Error::other).boxed());
        self.send_request(request, path, timeout).await
    }

    /// Like [`HttpClient::forward`], for small requests. Returns the status and the body of the
    /// response.
    ///
    /// # Errors
    /// The coordinator does not respond.
    pub async fn call(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), ClientError> {
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = method;
        let response = self.forward(request, path).await?;
        let status = response.status();
        let mut body = BytesMut::new();
        self.read(response, &mut body, u64::MAX).await?;
        Ok((status, body.freeze()))
    }

    /// Sends JSON, and reads the JSON of the response.
    ///
    /// # Errors
    /// The coordinator does not respond, or refuses the request. A conflict is not temporary, since
    /// the same request would conflict again.
    pub async fn post<T: serde::de::DeserializeOwned>(
        &self,
        path: &str,
        body: &impl serde::Serialize,
    ) -> Result<T, ClientError> {
        let invalid = |error: serde_json::Error| ClientError::InvalidRequest(error.to_string());
        let mut request = Request::new(Full::<Bytes>::from(
            serde_json::to_vec(body).map_err(invalid)?,
        ));
        *request.method_mut() = Method::POST;
        let json = http::HeaderValue::from_static("application/json");
        request
            .headers_mut()
            .insert(http::header::CONTENT_TYPE, json);

        let response = self.forward(request, path).await?;
        let status = response.status();
        let mut body = BytesMut::new();
        self.read(response, &mut body, u64::MAX).await?;
        if status.is_success() {
            return serde_json::from_slice(&body).map_err(invalid);
        }

        let reason = serde_json::from_slice::<crate::bodies::ErrorBody>(&body)
            .ok()
            .and_then(|body| body.error)
            .unwrap_or_else(|| String::from_utf8_lossy(&body).trim().to_owned());
        Err(match status {
            // To a named token, the coordinator answers 403 instead of 404 for an unknown route.
            StatusCode::NOT_FOUND | StatusCode::FORBIDDEN => ClientError::NotFound(reason),
            _ => ClientError::Failed {
                reason,
                retry: status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS,
            },
        })
    }

    /// Like [`HttpClient::forward`], but retries while the coordinator refuses the request because
    /// its object store is unreachable.
    ///
    /// # Errors
    /// The coordinator does not respond, or the store stays unreachable.
    pub async fn forward_with_retries(
        &self,
        request: Request<Full<Bytes>>,
        path: &str,
    ) -> Result<Response<Incoming>, ClientError> {
        let mut retries = Retries::default();
        loop {
            let response = match self.forward(request.clone(), path).await {
                // The object store has failed before, so the leader may be handing over to a
                // coordinator that can reach it. The retry is safe: only requests for files wait
                // for the object store, and those can be repeated.
                Err(error) if retries.store_failures > 0 => {
                    retries.pause(self, error).await?;
                    continue;
                }
                response => response?,
            };

            if response.status() != StatusCode::SERVICE_UNAVAILABLE {
                return Ok(response);
            }
            let Some(problem) = response.headers().get(PROBLEM_HEADER) else {
                return Ok(response);
            };
            self.store.is_offered.store(true, Ordering::Relaxed);
            let error = ClientError::Failed {
                reason: String::from_utf8_lossy(problem.as_bytes()).into_owned(),
                retry: true,
            };
            retries.pause(self, error).await?;
        }
    }
}
