//! The leader's lease on the prefix, which is the fleet's path in the object store.
//!
//! An object in the prefix, the marker, names the data directory that owns it (`owner.rs`). The
//! leader checks the marker before it uses the object store, and renews the marker while it leads.
//! Each renewal writes a new random stamp, which an outdated copy of the data directory lacks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bonfire_domain::Cluster;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use super::client::Client;
use super::owner::{Attachment, Marker, Position, Record, no_marker, superseded};
use super::{Store, retained_blobs, stamps};
use crate::app::App;
use crate::blobs::references::References;
use crate::config::store::{FaultKind, StoreFault};
use crate::observe::clock::Clock;
use crate::observe::health::{Health, Notice};
use crate::tracking::runs::Runs;

/// Time between two renewals of the marker. Renewals also detect that the store is unreachable.
const RENEW_PAUSE: Duration = Duration::from_secs(10);
/// Time between two renewals while blobs are uploaded. A copy of the data directory may lack these
/// blobs, and is only recognised as outdated after the next renewal, so the time is short.
const BUSY_RENEW_PAUSE: Duration = Duration::from_secs(1);
/// Replaces [`RENEW_PAUSE`] in a versioned bucket, where each write leaves an old version behind.
/// The leader is then *quiet*: between renewals, it only reads the marker.
const QUIET_PAUSE: Duration = Duration::from_secs(3_600);
/// Replaces [`BUSY_RENEW_PAUSE`] in a versioned bucket.
const BUSY_QUIET_PAUSE: Duration = Duration::from_secs(300);
/// A fleet counts as stopped if its marker does not change for this long.
pub(super) const LEASE_TIMEOUT: Duration = RENEW_PAUSE.saturating_mul(3);
/// How often a renewal is tried if the marker changes between the read and the write.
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
    /// Whether the coordinator runs inside a CLI command.
    pub(crate) for_command: bool,
    /// See `CoordinatorConfig::only_reads`.
    pub(crate) only_reads: bool,
}

pub(super) struct Lease {
    pub(super) parts: LeaseParts,
    /// Set once the marker has been found to belong to this fleet.
    client: OnceCell<Client>,
    /// Set while the marker no longer belongs to this fleet.
    ownership_fault: Mutex<Option<StoreFault>>,
    /// Blobs were uploaded since the last renewal.
    has_uploads: AtomicBool,
    /// The bucket kept old versions at the last renewal.
    has_versions: AtomicBool,
    /// While this is set, the marker is only checked, and nothing is deleted.
    only_reads: AtomicBool,
    /// The client that is used while `only_reads` is set.
    read_only_client: OnceCell<Client>,
}

impl Lease {
    pub(super) fn new(parts: LeaseParts) -> Lease {
        Lease {
            only_reads: AtomicBool::new(parts.only_reads),
            read_only_client: OnceCell::new(),
            parts,
            client: OnceCell::new(),
            ownership_fault: Mutex::default(),
            has_uploads: AtomicBool::new(false),
            has_versions: AtomicBool::new(false),
        }
    }

    pub(super) fn note_upload(&self) {
        self.has_uploads.store(true, Ordering::Relaxed);
    }

    pub(super) fn only_reads(&self) -> bool {
        self.only_reads.load(Ordering::Relaxed)
    }

    /// Ends read-only mode, so that the next use of the object store claims the prefix. This is
    /// needed because the coordinator of a read-only command, such as `serve`, also takes other
    /// commands.
    pub(super) fn allow_writes(&self) {
        self.only_reads.store(false, Ordering::Relaxed);
    }

    /// The client, if the prefix belongs to this fleet.
    pub(super) async fn client(&self) -> Result<&Client, StoreFault> {
        let ownership_fault = self.ownership_fault.lock().clone();
        if let Some(ownership_fault) = ownership_fault {
            return Err(ownership_fault);
        }

        if self.only_reads() {
            let check = async {
                let client = self.open().await?;
                self.confirm(&client).await.map(|_| client)
            };
            return self.read_only_client.get_or_try_init(|| check).await;
        }

        let acquire = async {
            let client = self.open().await?;
            self.renew(&client, true).await.map(|()| client)
        };
        self.client.get_or_try_init(|| acquire).await
    }

    async fn open(&self) -> Result<Client, StoreFault> {
        match &self.parts.attachment.client {
            Some(client) => Ok(client.clone()),
            None => Client::open(&self.parts.attachment.record().address).await,
        }
    }

    /// Checks that the prefix belongs to this fleet, and that this coordinator still leads. Returns
    /// `None` if there is no marker yet.
    pub(super) async fn confirm(
        &self,
        client: &Client,
    ) -> Result<Option<(Marker, Position)>, StoreFault> {
        let confirmed = self.read_marker(client).await;
        let mut ownership_fault = self.ownership_fault.lock();
        match &confirmed {
            Ok(_) => *ownership_fault = None,
            Err(fault) if fault.kind == FaultKind::NotOurs && self.client.initialized() => {
                *ownership_fault = Some(fault.clone());
            }
            Err(_) => {}
        }
        confirmed
    }

    async fn read_marker(&self, client: &Client) -> Result<Option<(Marker, Position)>, StoreFault> {
        let record = self.parts.attachment.record();
        let app = &self.parts.app;
        // The marker is read before the stamps. A leader stores a stamp before it writes the
        // marker, so a marker of this fleet then always has a known stamp.
        let Some(marker) = Marker::read(client).await? else {
            let has_blobs = app
                .read(|view| references_stored_blobs(view.cluster))
                .await?;
            return if has_blobs || self.client.initialized() {
                Err(no_marker(&record.address))
            } else {
                Ok(None)
            };
        };

        marker.check_owner(&record)?;
        let index = app.read(|view| view.cluster.applied().0).await?;
        let position = (self.parts.generation, index);

        if let Some(stamp) = marker.stamp {
            let own_stamps = stamps::read(&self.parts.runs).await?;
            if !own_stamps.contains(&stamp) {
                return Err(superseded(&record.address));
            }
        } else if Some(position) < marker.position {
            let fault = superseded(&record.address);
            // Change the owner id, to give up ownership for good. Each start adds to the log, so
            // repeated starts would otherwise catch up with the log position in the marker.
            let owner = record.owner ^ 1;
            self.parts
                .attachment
                .set_record(Record { owner, ..record })
                .map_err(StoreFault::unavailable)?;
            return Err(fault);
        }

        if self.takes_over(&marker) && !self.parts.attachment.has_ended(client, &marker).await? {
            return Err(StoreFault::unavailable(format!(
                "the last coordinator of the store {} was not shut down: waiting {} s to see that it has ended",
                record.address,
                LEASE_TIMEOUT.as_secs()
            )));
        }

        Ok(Some((marker, position)))
    }

    /// Whether this data directory is about to take the prefix from a directory that may still be
    /// in use.
    fn takes_over(&self, marker: &Marker) -> bool {
        let is_first = !self.client.initialized() && !self.parts.has_others && !self.only_reads();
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
            let (previous, position) = self.confirm(client).await?.unzip();
            if previous
                .as_ref()
                .is_some_and(|previous| self.takes_over(previous))
            {
                // This directory may be a copy that was made between the last renewal and the last
                // uploads. It would not know those blobs, so they are protected from deletion.
                let cluster = app.snapshot().await?;
                let references = References::read(cluster, runs).await?;
                retained_blobs::retain_unknown(client, &references).await?;
            }

            let running = is_running.then_some(clock.milliseconds());
            let mut marker =
                Marker::new(&attachment.record(), position.unwrap_or_default(), running);
            marker.lock.clone_from(&attachment.lock);
            let has_versions = previous.as_ref().is_some_and(Marker::has_versions);
            self.has_versions.store(has_versions, Ordering::Relaxed);
            marker.is_quiet = is_running && has_versions;

            // Many JSON parsers keep only 53 bits of an integer.
            let new_stamp = getrandom::u64().map_err(StoreFault::unavailable)? >> 11;
            let current = previous.as_ref().and_then(|previous| previous.stamp);
            marker.stamp = match stamps::add(runs, new_stamp, current).await {
                Ok(()) => Some(new_stamp),
                Err(error) if self.parts.has_others => return Err(StoreFault::unavailable(error)),
                // On a full disk, the marker must still show that the fleet runs.
                Err(_) => current,
            };

            // A copy of the data directory may be opened with version 0.1.0, which ignores stamps,
            // but refuses a marker without a log position.
            if marker.stamp.is_some() {
                marker.position = None;
            }

            if marker.replace(client, previous.as_ref()).await? {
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
        let mut last_check = Instant::now();
        let mut last_write = Instant::now();
        // Whether blobs were uploaded since the marker was written.
        let mut has_uploads = false;
        // `Marker::is_quiet` of the marker that was read last.
        let mut is_quiet = false;

        loop {
            tokio::time::sleep(BUSY_RENEW_PAUSE).await;
            let is_busy = self.has_uploads.swap(false, Ordering::Relaxed);
            has_uploads |= is_busy;
            if (is_quiet || !is_busy) && last_check.elapsed() < RENEW_PAUSE {
                continue;
            }

            last_check = Instant::now();
            let renew = async {
                let Some(client) = self.client.get() else {
                    return match self.parts.attachment.client {
                        Some(_) => self.client().await.map(drop),
                        None => Ok(()),
                    };
                };

                is_quiet = self.has_versions.load(Ordering::Relaxed)
                    && self.confirm(client).await?.is_some_and(|(m, _)| m.is_quiet);
                let pause = if has_uploads {
                    BUSY_QUIET_PAUSE
                } else {
                    QUIET_PAUSE
                };
                if is_quiet && last_write.elapsed() < pause {
                    return Ok(());
                }

                self.renew(client, true).await?;
                last_write = Instant::now();
                has_uploads = false;
                Ok(())
            };

            if let Err(fault) = renew.await {
                self.report(&fault.text);
            }
        }
    }
}

/// Whether the log refers to any blob besides the segments of metrics, which are not in the store.
fn references_stored_blobs(cluster: &Cluster) -> bool {
    let library = cluster.library();
    // References are counted instead of blobs, because empty segments share a blob.
    let references: usize = library
        .blobs()
        .referenced()
        .map(|(_, count)| count as usize)
        .sum();
    references > library.segments().len()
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
            // Each coordinator of a group already publishes the backups' lists in another task.
            () = retained_blobs::publish_regularly(Some(lease.parts.attachment.clone())), if !is_in_group => {}
        }
        // In a group, the marker is not released, because another coordinator may already lead.
        if let Some(client) = lease.client.get()
            && !lease.parts.has_others
        {
            // If this fails, a restore waits to see that the marker does not change.
            let _ = tokio::time::timeout(RELEASE_TIMEOUT, lease.renew(client, false)).await;
        }
    }
}
