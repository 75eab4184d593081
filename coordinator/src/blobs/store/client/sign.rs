//! Signs the URLs with which clients access the object store directly. Without a signed URL, a
//! client's blobs pass through the coordinator.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bonfire_proto::backoff::BackoffSchedule;
use bonfire_proto::blobs::signed::{CONTENT_MD5, SignedClient, checksum};
use bonfire_web::Url;
use bonfire_web::bucket::CLOCK_DIFFERENCE_MAX;
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method};
use object_store::Error;
use object_store::signer::SignedUrlOptions;
use parking_lot::Mutex;

use super::{Client, PROBE, TIMEOUT, fault_kind};
use crate::config::store::{FaultKind, StoreFault};

/// How long a signed URL is valid. Even if the store's clock is ahead, the URL lasts ten minutes.
const URL_LIFETIME: Duration = CLOCK_DIFFERENCE_MAX.saturating_add(Duration::from_secs(10 * 60));
/// Time between a failure to sign and the next attempt.
const SIGN_PAUSE: Duration = Duration::from_secs(60);
const PROBE_ATTEMPTS: u32 = 3;
const PROBE_PAUSES: BackoffSchedule =
    BackoffSchedule::new(Duration::from_millis(200), Duration::from_secs(1));

#[derive(Default)]
pub(super) struct Signing {
    /// The store refused signed URLs at startup.
    is_refused: AtomicBool,
    /// When signing last failed. Signing can fail because some credentials need a remote service.
    last_failure: Mutex<Option<Instant>>,
    is_failure_logged: AtomicBool,
}

impl Signing {
    fn is_disabled(&self) -> bool {
        let last_failure = self.last_failure.lock();
        self.is_refused.load(Ordering::Relaxed)
            || last_failure.is_some_and(|time| time.elapsed() < SIGN_PAUSE)
    }

    fn note_failure(&self, problem: &str) {
        *self.last_failure.lock() = Some(Instant::now());
        if !self.is_failure_logged.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                problem,
                "there are no signed addresses of the store: blobs pass through the coordinator"
            );
        }
    }
}

impl Client {
    /// Writes and reads the test object [`PROBE`] as clients will. If the object store refuses
    /// these requests, no more URLs are signed.
    pub(super) async fn check_signed(&self, content: Bytes) {
        let signed = SignedClient::default();
        let checksum = checksum(&content);
        let mut problem = String::new();
        for attempt in 0..PROBE_ATTEMPTS {
            if attempt > 0 {
                tokio::time::sleep(PROBE_PAUSES.nth(attempt - 1)).await;
            }
            let write = self.sign_put(PROBE, &checksum).await;
            let (Ok(Some(write)), Ok(Some(read))) = (write, self.sign_get(PROBE).await) else {
                return;
            };
            let round_trip = async {
                signed.put(&write, content.clone(), &checksum, 0).await?;
                signed.get(&read, None).await
            };
            match round_trip.await {
                Ok(_) => return,
                Err(error) => problem = error.text,
            }
        }

        if fault_kind(&problem) == FaultKind::Denied {
            self.signing.is_refused.store(true, Ordering::Relaxed);
            self.signing.note_failure(&format!(
                "{problem}; check that the bucket's policy allows signed addresses, and that this machine's clock is right"
            ));
        }
    }

    pub(in super::super) async fn sign_get(&self, name: &str) -> Result<Option<Url>, StoreFault> {
        self.sign(Method::GET, name, SignedUrlOptions::new()).await
    }

    /// A signed URL that only accepts bytes with this checksum. Azure cannot sign that condition.
    pub(in super::super) async fn sign_put(
        &self,
        name: &str,
        checksum: &str,
    ) -> Result<Option<Url>, StoreFault> {
        let checksum = HeaderValue::from_str(checksum).map_err(StoreFault::unavailable)?;
        let options = SignedUrlOptions::new()
            .with_signed_header(HeaderName::from_static(CONTENT_MD5), checksum);
        self.sign(Method::PUT, name, options).await
    }

    /// Signs a URL. Returns `None` if URLs cannot be signed at present.
    async fn sign(
        &self,
        method: Method,
        name: &str,
        options: SignedUrlOptions,
    ) -> Result<Option<Url>, StoreFault> {
        let path = self.path(name)?;
        let signer = match &self.bucket.signer {
            _ if self.signing.is_disabled() => return Ok(None),
            Ok(signer) => signer,
            Err(reason) => {
                self.signing.note_failure(reason);
                return Ok(None);
            }
        };
        let signed = async {
            let signed = signer.signed_url_opts(method.clone(), &path, URL_LIFETIME, &options);
            match signed.await {
                Err(Error::NotSupported { .. }) => {
                    signer.signed_url(method, &path, URL_LIFETIME).await
                }
                result => result,
            }
        };
        let signed = self.call("sign addresses of", TIMEOUT, signed).await;
        Ok(signed
            .inspect_err(|fault| self.signing.note_failure(&fault.text))
            .ok())
    }
}
