//! Relays blobs through the coordinator instead of transferring them directly to or from the object
//! store. This is the fallback if the coordinator cannot presign URLs, or if this machine cannot
//! use the URLs.

use std::time::{Duration, Instant};

use bonfire_domain::Digest;
use http::{Method, Request};
use parking_lot::{Mutex, MutexGuard};

use super::signed::DETOUR_HEADER;
use super::{Content, HttpClient, StoredBytes, blob_path, header_text};
use crate::client::ClientError;

/// A transfer is relayed after this many failures in a row. Isolated failures are normal.
const DIRECT_FAILURES_MAX: u32 = 3;
/// How long all transfers are relayed before direct access is tried again. The duration doubles
/// whenever direct access fails again.
const FIRST_RELAY_DURATION: Duration = Duration::from_secs(10);
const RELAY_DURATION_MAX: Duration = Duration::from_secs(30 * 60);

/// Shared by all clients of this process, since they use the same network.
static RELAY_STATE: Mutex<RelayState> = Mutex::new(RelayState::NONE);

pub(super) fn relay_state() -> MutexGuard<'static, RelayState> {
    RELAY_STATE.lock()
}

/// Whether this machine can use the object store directly.
pub(super) struct RelayState {
    /// `None` while presigned URLs work.
    last_period: Option<RelayPeriod>,
    has_warned: bool,
}

/// A time during which all transfers are relayed.
struct RelayPeriod {
    /// The error from a presigned URL that started the period.
    direct_error: String,
    start: Instant,
    duration: Duration,
}

impl RelayState {
    const NONE: RelayState = RelayState {
        last_period: None,
        has_warned: false,
    };

    /// While all transfers are relayed, returns the presigned-URL error that started the relaying.
    pub(super) fn direct_error(&self, now: Instant) -> Option<String> {
        let period = self.last_period.as_ref()?;
        (now < period.start + period.duration).then(|| period.direct_error.clone())
    }

    /// The number of failures in a row after which a transfer is relayed.
    pub(super) fn failures_max(&self) -> u32 {
        if self.last_period.is_some() {
            1
        } else {
            DIRECT_FAILURES_MAX
        }
    }

    /// Notes that the coordinator could use the store, although this machine could not.
    pub(super) fn note_relayed_transfer(&mut self, direct_error: String, now: Instant) {
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                problem = direct_error,
                "this machine cannot use the store directly: its blobs pass through the coordinator"
            );
        }

        if self.direct_error(now).is_none() {
            let duration = self
                .last_period
                .as_ref()
                .map_or(FIRST_RELAY_DURATION, |period| period.duration * 2);
            self.last_period = Some(RelayPeriod {
                direct_error,
                start: now,
                duration: duration.min(RELAY_DURATION_MAX),
            });
        }
    }

    /// Stops relaying, because a presigned URL has worked.
    pub(super) fn end(&mut self) {
        self.last_period = None;
    }
}

impl HttpClient {
    /// Sends a whole blob to the coordinator, which writes the blob to the store. `direct_error` is
    /// `None` if the coordinator has asked to relay the blob.
    pub(super) async fn upload_relayed(
        &self,
        digest: Digest,
        content: &Content,
        direct_error: Option<String>,
    ) -> Result<(), ClientError> {
        let mut request = Request::builder().method(Method::PUT);
        if let Some(direct_error) = &direct_error {
            // This request also shows whether the store is unreachable for the coordinator, too.
            if let StoredBytes::Complete(_) = self.head(digest).await? {
                return Ok(());
            }
            request = request.header(DETOUR_HEADER, header_text(direct_error));
        }

        let path = blob_path(digest);
        let body = self.body_with_progress(content, 0).await?;
        let response = self.request(request, &path, None, Some(body)).await?;
        if !response.status().is_success() {
            return Err(self.response_error(response).await);
        }

        if let Some(direct_error) = direct_error {
            relay_state().note_relayed_transfer(direct_error, Instant::now());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_is_tried_again_less_and_less_often() {
        let mut relay = RelayState::NONE;
        let mut now = Instant::now();
        let second = Duration::from_secs(1);
        for seconds in [10, 20, 40, 80, 160, 320, 640, 1_280, 1_800, 1_800] {
            assert_eq!(relay.direct_error(now), None);
            relay.note_relayed_transfer("refused".to_owned(), now);
            now += second * (seconds - 1);
            // Transfers during the period do not make it longer.
            relay.note_relayed_transfer("refused".to_owned(), now);
            assert_eq!(relay.direct_error(now).as_deref(), Some("refused"));
            now += second;
        }
        assert_eq!(relay.failures_max(), 1);
        relay.end();
        assert_eq!(relay.failures_max(), DIRECT_FAILURES_MAX);
    }
}
