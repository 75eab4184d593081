//! The worker's side of the leases on preparing data. A lease gives one worker one part of the
//! work, so that no part is done twice. See [`bonfire_domain::leader::lease`].

use std::time::Duration;

use bonfire_domain::dataset::Preparation;
use bonfire_domain::leader::lease::{LeaseAction, LeaseAnswer, LeaseReply, LeaseRequest};
use bonfire_domain::messages::order::Activity;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_runtime::machine;
use tokio_util::task::AbortOnDropHandle;

use super::Loader;
use super::progress::{LoadProgress, StageStatus};
use crate::agent::blobs::fetcher::{BlobFetcher, FetchError};

const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// A lease is not renewed while the work has made no progress for this time, for example because
/// its executor is frozen.
const STALL_MAX: Duration = Duration::from_secs(120);
/// A lease that cannot be released within this time has expired anyway.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// The first and the longest pause of a worker that waits for other workers.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The right to prepare one part of the data. The lease is renewed until it is dropped, and then
/// released.
pub(super) struct Lease {
    pub part: u32,
    fetcher: BlobFetcher,
    request: LeaseRequest,
    _renewals: AbortOnDropHandle<()>,
}

impl Loader {
    /// Asks for an unclaimed part of a step of the preparation. Returns the coordinator's reply,
    /// with the lease if a part was granted. Returns `None` if the coordinator grants no leases,
    /// for example because its version is too old.
    pub(super) async fn take_lease(
        &self,
        preparation: &Preparation,
        step: u32,
        parts: u32,
    ) -> Result<Option<(LeaseReply, Option<Lease>)>, AttemptEnd> {
        let request = LeaseRequest {
            key: preparation.key(),
            dataset: preparation.version,
            holder: machine::random().map_err(|error| failed(Failure::Io, error))?,
            step,
            parts,
            action: LeaseAction::Take,
        };

        let reply = match send(&self.fetcher, &request, LeaseAction::Take).await {
            Ok(reply) => reply,
            Err(FetchError::Call(_)) => return Ok(None),
            Err(error) => return Err(failed(Failure::Io, error)),
        };
        let LeaseAnswer::Granted { part } = reply.answer else {
            return Ok(Some((reply, None)));
        };

        let fetcher = self.fetcher.clone();
        let progress = self.progress.clone();
        progress.touch();
        let renewals = tokio::spawn(renew(fetcher.clone(), request.clone(), part, progress));
        let lease = Lease {
            part,
            fetcher,
            request,
            _renewals: AbortOnDropHandle::new(renewals),
        };
        Ok(Some((reply, Some(lease))))
    }
}

impl Lease {
    /// Sends the result of the part. Returns whether the coordinator has accepted the result.
    pub async fn finish(self, result: String) -> bool {
        let part = self.part;
        let action = LeaseAction::Finish { part, result };
        send(&self.fetcher, &self.request, action).await.is_ok()
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let fetcher = self.fetcher.clone();
        let request = self.request.clone();
        let part = self.part;
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                let release = send(&fetcher, &request, LeaseAction::Release { part });
                let _ = tokio::time::timeout(RELEASE_TIMEOUT, release).await;
            });
        }
    }
}

/// The polling pause of a worker that waits for other workers. The pause starts short and grows,
/// since small datasets are prepared within moments.
#[derive(Default)]
pub(super) struct PollBackoff {
    interval: Duration,
}

impl PollBackoff {
    pub async fn pause(&mut self) {
        self.interval = (self.interval + PAUSE_MIN).min(PAUSE_MAX);
        tokio::time::sleep(self.interval).await;
    }
}

async fn renew(fetcher: BlobFetcher, request: LeaseRequest, part: u32, progress: LoadProgress) {
    loop {
        tokio::time::sleep(RENEWAL_INTERVAL).await;
        let rows = match progress.status() {
            Some(StageStatus {
                activity: Activity::PreparingRows,
                done,
                total,
            }) => (done, total),
            _ => (0, 0),
        };
        if progress.stalled_for() < STALL_MAX {
            // An error is ignored. If the lease is lost, this worker continues, and at worst
            // another worker does the same part.
            let _ = send(&fetcher, &request, LeaseAction::Renew { part, rows }).await;
        }
    }
}

async fn send(
    fetcher: &BlobFetcher,
    request: &LeaseRequest,
    action: LeaseAction,
) -> Result<LeaseReply, FetchError> {
    let request = &LeaseRequest {
        action,
        ..request.clone()
    };
    fetcher
        .call(|coordinator| async move { coordinator.fleet.lease(request.clone()).await })
        .await
}
