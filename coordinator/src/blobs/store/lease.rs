//! The leader's hold on the prefix: it checks the marker before it uses the store, and renews it while it leads.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use super::client::Client;
use super::owner::{Attachment, Marker, Position, Record, no_marker, superseded};
use super::{Store, kept, stamps};
use crate::app::App;
use crate::blobs::references::References;
use crate::config::store::{FaultKind, StoreFault};
use crate::observe::clock::Clock;
use crate::observe::health::{Health, Notice};
use crate::tracking::runs::Runs;

/// Time between two renewals of the marker. They also show when the store is away.
const RENEW_PAUSE: Duration = Duration::from_secs(10);
/// The same while blobs are uploaded, so that a copy of the data directory which lacks them is soon outdated.
const BUSY_RENEW_PAUSE: Duration = Duration::from_secs(1);
/// A fleet has ended if its marker does not change for this long.
pub(super) const SILENCE: Duration = RENEW_PAUSE.saturating_mul(3);
/// How often a renewal reads the marker again if it has changed before it was written.
const RENEW_ATTEMPTS: usize = 3;
/// Time for the last write of the marker at a shutdown.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// Parameters of a [`Store`] on the leader.
pub(crate) struct LeaseParts {
    pub(crate) attachment: Attachment,
    pub(crate) app: App,
    pub(crate) runs: Runs,
    /// Whether other coordinators have elected this one.
    pub(crate) has_others: bool,
    pub(crate) health: Health,
    pub(crate) clock: Clock,
    /// The generation of the group of coordinators; 0 for a single one.
    pub(crate) generation: u64,
    pub(crate) for_command: bool,
}

pub(super) struct Lease {
    pub(super) parts: LeaseParts,
    /// Set when the marker was first found to be that of this fleet.
    client: OnceCell<Client>,
    /// Set while it is not any more.
    lost: Mutex<Option<StoreFault>>,
    /// Blobs were uploaded since the last renewal.
    has_uploads: AtomicBool,
}

impl Lease {
    pub(super) fn new(parts: LeaseParts) -> Lease {
        Lease {
            parts,
            client: OnceCell::new(),
            lost: Mutex::default(),
            has_uploads: AtomicBool::new(false),
        }
    }

    pub(super) fn note_upload(&self) {
        self.has_uploads.store(true, Ordering::Relaxed);
    }

    /// The client, if the prefix belongs to this fleet.
    pub(super) async fn client(&self) -> Result<&Client, StoreFault> {
        let lost = self.lost.lock().map_or(None, |lost| lost.clone());
        if let Some(lost) = lost {
            return Err(lost);
        }
        let acquire = async {
            let client = match &self.parts.attachment.client {
                Some(client) => client.clone(),
                None => Client::open(&self.parts.attachment.record().address).await?,
            };
            self.renew(&client, true).await.map(|()| client)
        };
        self.client.get_or_try_init(|| acquire).await
    }

    /// Checks that the prefix belongs to this fleet, and that this coordinator still leads. `None`: there is no marker yet.
    pub(super) async fn confirm(
        &self,
        client: &Client,
    ) -> Result<Option<(Marker, Position)>, StoreFault> {
        let confirmed = self.read_marker(client).await;
        let mut lost = self.lost.lock().unwrap_or_else(PoisonError::into_inner);
        match &confirmed {
            Ok(_) => *lost = None,
            Err(fault) if fault.kind == FaultKind::NotOurs && self.client.initialized() => {
                *lost = Some(fault.clone());
            }
            Err(_) => {}
        }
        confirmed
    }

    async fn read_marker(&self, client: &Client) -> Result<Option<(Marker, Position)>, StoreFault> {
        let (record, app) = (self.parts.attachment.record(), &self.parts.app);
        // The marker is read first, so that this fleet already has its stamp if it wrote it.
        let Some(marker) = Marker::read(client).await? else {
            let has_blobs = app.read(|view| {
                let library = view.cluster.library();
                library.blobs().referenced().count() > library.segments().len()
            });
            let has_blobs = has_blobs.await.map_err(StoreFault::unavailable)?;
            return match has_blobs || self.client.initialized() {
                true => Err(no_marker(&record.address)),
                false => Ok(None),
            };
        };
        marker.check_owner(&record)?;
        let index = app.read(|view| view.cluster.applied().0).await;
        let index = index.map_err(StoreFault::unavailable)?;
        let position = (self.parts.generation, index);
        if let Some(stamp) = marker.stamp {
            let known = stamps::read(&self.parts.runs).await;
            if !known.map_err(StoreFault::unavailable)?.contains(&stamp) {
                return Err(superseded(&record.address));
            }
        } else if Some(position) < marker.position {
            let fault = superseded(&record.address);
            // Each start adds to the log, so without this, repeated starts would catch up.
            let owner = record.owner ^ 1;
            let disowned = self.parts.attachment.set_record(Record { owner, ..record });
            disowned.map_err(StoreFault::unavailable)?;
            return Err(fault);
        }
        if self.takes_over(&marker) && !self.parts.attachment.has_ended(&marker)? {
            return Err(StoreFault::unavailable(format!(
                "the last coordinator of the store {} was not shut down: waiting {} s to see that it has ended",
                record.address,
                SILENCE.as_secs()
            )));
        }
        Ok(Some((marker, position)))
    }

    /// Whether this data directory is about to take the prefix from one that may still be used.
    fn takes_over(&self, marker: &Marker) -> bool {
        let is_first = !self.client.initialized() && !self.parts.has_others;
        is_first && self.parts.attachment.is_from_elsewhere(marker)
    }

    async fn renew(&self, client: &Client, is_running: bool) -> Result<(), StoreFault> {
        let LeaseParts {
            attachment,
            app,
            runs,
            clock,
            ..
        } = &self.parts;
        for _ in 0..RENEW_ATTEMPTS {
            let (before, position) = self.confirm(client).await?.unzip();
            if before
                .as_ref()
                .is_some_and(|before| self.takes_over(before))
            {
                // This directory may have been copied after the last renewal, and before the last uploads.
                let cluster = app.snapshot().await.map_err(StoreFault::unavailable)?;
                let known = References::read(cluster, runs).await;
                kept::keep_unknown(client, &known.map_err(StoreFault::unavailable)?).await?;
            }
            let now = i64::try_from(clock.wall().0).unwrap_or(i64::MAX);
            let running = is_running.then_some(now);
            let mut marker =
                Marker::new(&attachment.record(), position.unwrap_or_default(), running);
            marker.lock.clone_from(&attachment.lock);
            // JSON has 53 bits in many programs.
            let new = getrandom::u64().map_err(StoreFault::unavailable)? >> 11;
            let current = before.as_ref().and_then(|before| before.stamp);
            marker.stamp = match stamps::add(runs, new, current).await {
                Ok(()) => Some(new),
                Err(error) if self.parts.has_others => return Err(StoreFault::unavailable(error)),
                // On a full disk, the marker must still show that the fleet runs.
                Err(_) => current,
            };
            // This shuts out copies that run with an earlier version. In a group, such a version may still lead during an upgrade.
            if marker.stamp.is_some() && !self.parts.has_others {
                marker.position = None;
            }
            if marker.replace(client, before.as_ref()).await? {
                return Ok(());
            }
        }
        Err(StoreFault::unavailable(format!(
            "the owner of the store {} keeps changing",
            client.address
        )))
    }

    /// Shows a problem as the reason why trials are delayed.
    pub(super) fn report(&self, problem: &str) {
        let text = format!("datasets and checkpoints wait for the store: {problem}");
        if self.parts.health.set_notice(Notice::Store, text) {
            tracing::warn!(problem, "datasets and checkpoints wait for the store");
        }
    }

    async fn renew_regularly(&self) {
        let mut last = Instant::now();
        loop {
            tokio::time::sleep(BUSY_RENEW_PAUSE).await;
            if !self.has_uploads.swap(false, Ordering::Relaxed) && last.elapsed() < RENEW_PAUSE {
                continue;
            }
            last = Instant::now();
            let renewed = match self.client.get() {
                Some(client) => self.renew(client, true).await,
                None if self.parts.attachment.client.is_some() => self.client().await.map(drop),
                None => Ok(()),
            };
            if let Err(fault) = renewed {
                self.report(&fault.text);
            }
        }
    }
}

impl Store {
    /// Renews the marker until the coordinator stops.
    pub(crate) async fn hold(self, is_in_group: bool, stop: CancellationToken) {
        let Some(lease) = self.lease() else {
            return;
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = lease.renew_regularly() => {}
            // Each coordinator of a group does this anyway.
            () = kept::publish_regularly(Some(lease.parts.attachment.clone())), if !is_in_group => {}
        }
        // With several coordinators, another one may already lead.
        if let (Some(client), false) = (lease.client.get(), lease.parts.has_others) {
            // If this fails, a restore waits to see that the marker does not change.
            let _ = tokio::time::timeout(RELEASE_TIMEOUT, lease.renew(client, false)).await;
        }
    }
}
