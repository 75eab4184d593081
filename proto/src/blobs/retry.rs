//! Decides whether a failed transfer is retried, and waits before the retry.

use std::time::{Duration, Instant};

use super::HttpClient;
use super::relay::relay_state;
use super::signed::SignedError;
use crate::backoff::BackoffSchedule;
use crate::client::ClientError;

/// Maximum number of attempts for a transfer, unless it waits for the object store or for a leader.
/// Small uploads get one more.
const ATTEMPTS_MAX: u32 = 5;
const BACKOFF: BackoffSchedule =
    BackoffSchedule::new(Duration::from_millis(50), Duration::from_secs(5));
/// How long a transfer waits for a store that is unreachable or throttling.
const STORE_WAIT_MAX: Duration = Duration::from_secs(15 * 60);
/// Waiting for a store is logged after this time.
const STORE_WAIT_LOGGED_AFTER: Duration = Duration::from_secs(10);

/// The failures of a transfer.
#[derive(Default)]
pub(super) struct Retries {
    /// Number of failures that the object store did not cause, and the time of the first.
    failures: u32,
    first_failure: Option<Instant>,
    /// Number of failures of the store since the last progress, and the time of the first.
    pub(super) store_failures: u32,
    first_store_failure: Option<Instant>,
    /// The last error of a busy object store. The next request passes the error to the coordinator,
    /// which shows it as the reason why trials wait.
    pub(super) problem: Option<String>,
    /// The last presigned-URL error that was not caused by a busy store.
    direct_error: Option<DirectError>,
}

/// An error from a presigned URL.
struct DirectError {
    text: String,
    /// The number of such errors since the last progress.
    count: u32,
}

impl Retries {
    /// Waits before the next attempt.
    ///
    /// # Errors
    /// The given error, if it is permanent or this was the last attempt.
    pub(super) async fn pause(
        &mut self,
        client: &HttpClient,
        error: ClientError,
    ) -> Result<(), ClientError> {
        let waits_for_store =
            client.has_object_store() && matches!(error, ClientError::Failed { retry: true, .. });
        let failures = if waits_for_store {
            let waited = self
                .first_store_failure
                .get_or_insert_with(Instant::now)
                .elapsed();
            if waited >= STORE_WAIT_MAX {
                return Err(error);
            }
            if waited >= STORE_WAIT_LOGGED_AFTER && client.store.is_log_due() {
                // Logged as an error, because the command line hides warnings.
                tracing::error!("{error}; trying again");
            }
            self.store_failures += 1;
            self.store_failures
        } else {
            self.failures += 1;
            let waited = self
                .first_failure
                .get_or_insert_with(Instant::now)
                .elapsed();
            let is_last = self.failures >= ATTEMPTS_MAX && waited >= client.retry_time;
            if is_last || !error.is_temporary() {
                return Err(error);
            }
            self.failures
        };

        tokio::time::sleep(BACKOFF.nth(failures - 1)).await;
        Ok(())
    }

    /// Notes that the store has sent data.
    pub(super) fn note_progress(&mut self) {
        self.store_failures = 0;
        self.first_store_failure = None;
        self.direct_error = None;
    }

    /// Records a failed request to a presigned URL, and returns the matching client error.
    pub(super) fn store_error(&mut self, error: SignedError) -> ClientError {
        let earlier_count = self.direct_error.take().map_or(0, |earlier| earlier.count);
        if error.is_busy {
            self.problem = Some(error.text.clone());
        } else {
            self.direct_error = Some(DirectError {
                text: error.text.clone(),
                count: earlier_count + 1,
            });
        }
        ClientError::Failed {
            reason: error.text,
            retry: true,
        }
    }

    /// The reason why the next attempt should go through the coordinator, if there is one.
    pub(super) fn take_direct_error(&mut self) -> Option<String> {
        let relay = relay_state();
        self.direct_error
            .take_if(|error| error.count >= relay.failures_max())
            .map(|error| error.text)
            .or_else(|| relay.direct_error(Instant::now()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_domain::Digest;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

    use super::*;
    use crate::Token;
    use crate::client::Fleet;

    /// Downloads from a server that closes its first connections, as a coordinator without a leader
    /// does.
    async fn download(retry_time: Duration) -> Result<bytes::Bytes, ClientError> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            for _ in 0..ATTEMPTS_MAX {
                drop(listener.accept().await.unwrap());
            }
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            while !lines.next_line().await.unwrap().unwrap().is_empty() {}
            let response = b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nrows";
            lines.get_mut().write_all(response).await.unwrap();
        });
        let token = Token::from_bits([7; 32]);
        let fleet = Fleet::at(&address, &token).unwrap().retry_for(retry_time);
        fleet.blobs().get(Digest::of(b"rows"), 4).await
    }

    #[tokio::test]
    async fn a_transfer_waits_for_a_leader_as_long_as_calls_do() {
        let refused = download(Duration::ZERO).await;
        assert!(matches!(refused, Err(ClientError::Unreachable { .. })));
        assert_eq!(download(Duration::from_secs(60)).await.unwrap(), "rows");
    }
}
