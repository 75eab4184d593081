//! Distinguishes a hung coordinator from a coordinator that is slow to answer one request. HTTP/1.1
//! has no pings, so a second request serves as the ping.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Request;
use tokio::time::{sleep, timeout};

use super::{HttpClient, STALL_TIMEOUT, full_body};
use crate::client::{ClientError, PING_INTERVAL, PING_TIMEOUT};

/// A check that fails within this time was refused, so the other side is not silent. Later errors
/// are timeouts of the connection.
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(1);

impl HttpClient {
    /// Waits for `work`, but only while the coordinator responds to other requests.
    ///
    /// - `sent_bytes`: the size of an upload, which may fill the network.
    pub(super) async fn unless_silent<T>(
        &self,
        sent_bytes: u64,
        work: impl Future<Output = T>,
    ) -> Result<T, ClientError> {
        let patience = STALL_TIMEOUT.min(PING_TIMEOUT + Duration::from_secs(sent_bytes >> 20));
        let silence = async {
            sleep(PING_INTERVAL).await;
            while timeout(patience, Box::pin(self.check())).await.is_ok() {
                sleep(PING_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            done = work => Ok(done),
            () = silence => Err(self.unreachable(format!("no response within {} s", patience.as_secs()))),
        }
    }

    /// Returns as soon as the coordinator shows any sign of life.
    async fn check(&self) {
        loop {
            let request = Request::head(format!("{}/healthz", self.base_url));
            let Ok(request) = request.body(full_body(Bytes::new())) else {
                return;
            };
            let began = Instant::now();
            if self.http.request(request).await.is_ok() || began.elapsed() < REFUSAL_TIME_MAX {
                return;
            }
        }
    }
}
