//! The detour: blobs pass through the coordinator instead of going directly to the object store, if
//! the coordinator cannot presign URLs or this machine cannot use the URLs.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bonfire_domain::Digest;
use http::{Method, Request};

use super::signed::DETOUR_HEADER;
use super::{Content, HttpClient, Stored, blob_path, header_text};
use crate::client::ClientError;

/// A transfer takes the detour after this many failures in a row. Isolated failures are normal.
const FAILURES_MAX: u32 = 3;
/// How long all transfers take the detour before direct access is tried again. The time doubles
/// whenever direct access fails again.
const FIRST_TIME: Duration = Duration::from_secs(10);
const TIME_MAX: Duration = Duration::from_secs(30 * 60);

/// Shared by all clients of this process, since they use the same network.
static DETOUR: Mutex<Detour> = Mutex::new(Detour::NONE);

pub(super) fn detour() -> MutexGuard<'static, Detour> {
    DETOUR.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What is known about direct access to the store. An *obstacle* is an error from a presigned URL.
pub(super) struct Detour {
    /// The obstacle, the start of the detour, and the detour's duration. `None` while presigned
    /// URLs work.
    last: Option<(String, Instant, Duration)>,
    is_logged: bool,
}

impl Detour {
    const NONE: Detour = Detour {
        last: None,
        is_logged: false,
    };

    /// The obstacle, while all transfers take the detour.
    pub(super) fn obstacle(&self, now: Instant) -> Option<String> {
        let (obstacle, since, time) = self.last.as_ref()?;
        (now < *since + *time).then(|| obstacle.clone())
    }

    /// The number of failures in a row after which a transfer takes the detour.
    pub(super) fn failures_max(&self) -> u32 {
        if self.last.is_some() { 1 } else { FAILURES_MAX }
    }

    /// Notes that the coordinator could use the store, although this machine could not.
    pub(super) fn note_success(&mut self, obstacle: String, now: Instant) {
        if !std::mem::replace(&mut self.is_logged, true) {
            tracing::warn!(
                problem = obstacle,
                "this machine cannot use the store directly: its blobs pass through the coordinator"
            );
        }
        if self.obstacle(now).is_none() {
            let time = self.last.as_ref().map_or(FIRST_TIME, |last| last.2 * 2);
            self.last = Some((obstacle, now, time.min(TIME_MAX)));
        }
    }

    /// Ends the detour, because a presigned URL has worked.
    pub(super) fn end(&mut self) {
        self.last = None;
    }
}

impl HttpClient {
    /// Sends a whole blob to the coordinator, which writes the blob to the store. `obstacle` is
    /// `None` if the coordinator has asked for the detour.
    pub(super) async fn upload_by_detour(
        &self,
        digest: Digest,
        content: &Content,
        obstacle: Option<String>,
    ) -> Result<(), ClientError> {
        let mut request = Request::builder().method(Method::PUT);
        if let Some(obstacle) = &obstacle {
            // This request also shows whether the store is unreachable for the coordinator, too.
            if let Stored::Complete(_) = self.head(digest).await? {
                return Ok(());
            }
            request = request.header(DETOUR_HEADER, header_text(obstacle));
        }

        let path = blob_path(digest);
        let body = self.body(content, 0).await?;
        let response = self.request(request, &path, None, Some(body)).await?;
        if !response.status().is_success() {
            return Err(self.response_error(response).await);
        }

        if let Some(obstacle) = obstacle {
            detour().note_success(obstacle, Instant::now());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_is_tried_again_less_and_less_often() {
        let mut detour = Detour::NONE;
        let mut now = Instant::now();
        let second = Duration::from_secs(1);
        for seconds in [10, 20, 40, 80, 160, 320, 640, 1_280, 1_800, 1_800] {
            assert_eq!(detour.obstacle(now), None);
            detour.note_success("refused".to_owned(), now);
            now += second * (seconds - 1);
            // Transfers during the detour do not make it longer.
            detour.note_success("refused".to_owned(), now);
            assert_eq!(detour.obstacle(now).as_deref(), Some("refused"));
            now += second;
        }
        assert_eq!(detour.failures_max(), 1);
        detour.end();
        assert_eq!(detour.failures_max(), FAILURES_MAX);
    }
}
