//! Asks for the headers of a file.

use std::time::Duration;

use bonfire_client::Error;
use http::{HeaderMap, Method, StatusCode};
use url::Url;

use super::{DownloadError, Server, refusal};

impl Server {
    /// - `is_final`: whether a redirect with these headers is the answer.
    /// - `hurry`: if set, there is only one attempt, of at most this time.
    ///
    /// # Errors
    /// The server refuses the request or does not answer.
    pub async fn head(
        &mut self,
        is_final: fn(&HeaderMap) -> bool,
        hurry: Option<Duration>,
    ) -> Result<HeaderMap, Error> {
        let url = self.access.url.clone();
        let mut attempts = 0;
        loop {
            let attempt = self.head_once(&url, is_final);
            let answer = match hurry {
                Some(time) => tokio::time::timeout(time, attempt).await.ok(),
                None => Some(attempt.await),
            };
            attempts += 1;
            match answer.unwrap_or_else(|| Err(self.again("the server does not answer in time"))) {
                Ok(headers) => return Ok(headers),
                Err(DownloadError::Retry(failure, asked)) if hurry.is_none() => {
                    self.wait(failure, asked, attempts).await?;
                }
                Err(DownloadError::Retry(failure, _) | DownloadError::Fatal(failure)) => {
                    return Err(failure);
                }
            }
        }
    }

    async fn head_once(
        &mut self,
        url: &Url,
        is_final: fn(&HeaderMap) -> bool,
    ) -> Result<HeaderMap, DownloadError> {
        let response = self.request(Method::HEAD, url, None, is_final).await?;
        let mut headers = response.headers().clone();
        if response.status() >= StatusCode::BAD_REQUEST {
            self.refusal = headers;
            return Err(refusal(&self.name, response.status(), &self.refusal, &[]));
        }
        if response.status().is_redirection() {
            // It is not that of the file.
            headers.remove(http::header::CONTENT_LENGTH);
        }
        Ok(headers)
    }
}
