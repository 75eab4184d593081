//! Distinguishes a hung coordinator from a coordinator that is slow to answer one request. HTTP/1.1
//! has no pings, so a second request serves as the ping.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Request;
use tokio::time::{sleep, timeout};

use super::{HttpClient, STALL_TIMEOUT, full_body};
use crate::client::{ClientError, PING_INTERVAL, PING_TIMEOUT};

/// If a ping fails within this time, its connection was refused, so the coordinator does not hang.
/// If it fails later, the connection has timed out.
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(1);

impl HttpClient {
    /// Waits for `work`, but only while the coordinator responds to other requests.
    ///
    /// - `sent_bytes`: the size of the upload. A large upload may saturate the network, so pings
    ///   get more time.
    pub(super) async fn while_responsive<T>(
        &self,
        sent_bytes: u64,
        work: impl Future<Output = T>,
    ) -> Result<T, ClientError> {
        let ping_timeout = STALL_TIMEOUT.min(PING_TIMEOUT + Duration::from_secs(sent_bytes >> 20));
        let hang = async {
            sleep(PING_INTERVAL).await;
            while timeout(ping_timeout, Box::pin(self.ping())).await.is_ok() {
                sleep(PING_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            result = work => Ok(result),
            () = hang => Err(self.unreachable(format!("no response within {} s", ping_timeout.as_secs()))),
        }
    }

    /// Returns as soon as the coordinator shows any sign of life.
    async fn ping(&self) {
        loop {
            let request = Request::head(format!("{}/healthz", self.base_url));
            let Ok(request) = request.body(full_body(Bytes::new())) else {
                return;
            };
            let start = Instant::now();
            if self.http.request(request).await.is_ok() || start.elapsed() < REFUSAL_TIME_MAX {
                return;
            }
        }
    }
}
