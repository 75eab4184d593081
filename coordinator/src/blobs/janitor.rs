//! Deletes unused blobs: those that nothing refers to any more, and after an hour also those that nothing ever referred to (orphans).
//! Also deletes files that no run refers to, if they are older than an hour.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bonfire_domain::command::Command;
use bonfire_domain::{Cluster, Digest, leader};
use bonfire_records::{RunsError, Write};
use bonfire_store::{LocalBlobs, StoreError};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use crate::app::{App, Input, LoopMessage};
use crate::blobs::Blobs;
use crate::blobs::references::{self, BlobUsers, References};
use crate::blobs::store::Area;
use crate::config::store::StoreFault;
use crate::observe::clock::Clock;
use crate::observe::metrics::Metrics;
use crate::tracking::runs::Runs;
use crate::tracking::tracker::{Job, Tracker};

/// Maximum number of blobs in a `Condemn` command.
const CONDEMN_MAX: usize = 1_000;
/// Maximum time between two searches for orphans.
const ORPHAN_CHECK_PAUSE_MAX: Duration = Duration::from_secs(600);
/// Time before a failed deletion is repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Deletes blobs on the leader. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Janitor {
    pub(crate) blobs: Blobs,
    pub(crate) users: BlobUsers,
    /// The age at which orphans are deleted.
    pub(crate) orphan_age: Duration,
    pub(crate) clock: Clock,
    pub(crate) metrics: Arc<Metrics>,
}

impl Janitor {
    /// Handles messages of the main loop until the coordinator stops.
    pub(crate) async fn handle_messages(
        self,
        tracker: Tracker,
        mut messages: mpsc::UnboundedReceiver<LoopMessage>,
        stop: CancellationToken,
    ) {
        loop {
            let message = tokio::select! {
                () = stop.cancelled() => return,
                message = messages.recv() => message,
            };
            match message {
                None => return,
                Some(LoopMessage::SweepDeleted(sweep)) => {
                    // Fails only while the coordinator stops.
                    let _ = tracker.send(Job::SweepDeleted(sweep)).await;
                }
                Some(LoopMessage::DeleteBlobs(chunks)) => {
                    tokio::select! {
                        () = stop.cancelled() => return,
                        () = self.delete(&chunks) => {}
                    }
                    self.blobs.checks.wait_for_all().await;
                    let deleted = Input::Leader(leader::Input::BlobsDeleted { chunks });
                    // Fails only while the coordinator stops. The deletion is repeated after the next start.
                    let _ = self.users.app.send(deleted).await;
                }
            }
        }
    }

    async fn delete(&self, chunks: &[Digest]) {
        // A deployment whose blobs were checked before they were condemned is stored now.
        self.blobs.checks.wait_for_all().await;
        let needed = loop {
            match self.users.runs.read(references::uncounted).await {
                Ok(needed) => break needed,
                Err(error) => tracing::warn!(%error, "a blob cannot be deleted yet"),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };
        // The others stay. They become orphans when nothing needs them any more.
        let unused = chunks.iter().filter(|digest| !needed.contains(digest));
        let chunks: &[Digest] = &unused.copied().collect::<Vec<_>>();
        loop {
            let blobs = self.blobs.local.clone();
            let all = chunks.to_vec();
            let done = spawn_blocking(move || all.iter().try_for_each(|d| blobs.delete(*d))).await;
            match done {
                Ok(Ok(())) if self.delete_from_store(chunks).await => {
                    self.metrics.blobs_deleted.inc_by(chunks.len() as u64);
                    return;
                }
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%error, "a blob cannot be deleted yet"),
                Err(error) => tracing::error!(%error, "deleting blobs panicked"),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns whether the blobs are gone, or there is no store.
    async fn delete_from_store(&self, chunks: &[Digest]) -> bool {
        let Some(store) = &self.blobs.store else {
            return true;
        };
        let deleted = store.delete_condemned(&self.users, chunks).await;
        let report = |fault: &StoreFault| store.report(&fault.to_string());
        deleted.inspect_err(report).is_ok()
    }

    /// Regularly deletes orphans until the coordinator stops.
    pub(crate) async fn delete_orphans(self, stop: CancellationToken) {
        let age = self.orphan_age;
        let pause = (age / 4).clamp(Duration::from_secs(1), ORPHAN_CHECK_PAUSE_MAX);
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(pause) => {}
            }
            stop.run_until_cancelled(self.collect()).await;
        }
    }

    /// Deletes everything that is unused and old enough.
    pub(crate) async fn collect(&self) {
        let age = self.orphan_age;
        if let Err(error) = self.remove_model_files().await {
            tracing::warn!(%error, "cannot remove the files of deleted models yet");
        }
        if let Err(error) = self.condemn_orphans().await {
            tracing::warn!(%error, "cannot search for orphaned blobs");
        }
        self.users.runs.delete_unused_files(age).await;
        if let Some(store) = &self.blobs.store {
            let now_ms = self.clock.milliseconds();
            match store.clean_up(&self.users, now_ms, age).await {
                Ok(orphans) => self.condemn(&orphans).await,
                Err(fault) => store.report(&fault.to_string()),
            }
        }
    }

    /// The time up to which uploads count as finished, in milliseconds since 1970. A newer file may belong to a model that is being registered.
    pub(crate) fn uploads_finished(&self) -> i64 {
        let age_ms = self.orphan_age.as_secs().saturating_mul(1_000);
        self.clock.milliseconds().saturating_sub_unsigned(age_ms)
    }

    /// Removes the files of deleted versions of registered models from the database.
    async fn remove_model_files(&self) -> Result<(), RunsError> {
        let before = self.uploads_finished();
        let unused = self
            .users
            .runs
            .read(move |db| bonfire_records::unused_model_files(db, before));
        if !unused.await?.is_empty() {
            let write = Write::RemoveGarbage {
                before: i64::MIN,
                sweeps: Vec::new(),
                uploaded_before: Some(before),
            };
            self.users.runs.write(write).await?;
        }
        Ok(())
    }

    /// Condemns all orphans that are old enough. The main loop then sends [`LoopMessage::DeleteBlobs`].
    async fn condemn_orphans(&self) -> Result<(), StoreFault> {
        let Ok(cluster) = self.users.app.snapshot().await else {
            return Ok(()); // the coordinator stops
        };
        let blobs = self.blobs.local.clone();
        let age = self.orphan_age;
        let used = References::read(cluster.clone(), &self.users.runs).await;
        let used = used.map_err(StoreFault::unavailable)?;
        let found =
            spawn_blocking(move || orphans(&blobs, &cluster, &used, SystemTime::now(), age)).await;
        let orphans = found
            .unwrap_or_else(|_| Ok(vec![]))
            .map_err(StoreFault::unavailable)?;
        self.condemn(&orphans).await;
        Ok(())
    }

    async fn condemn(&self, orphans: &[Digest]) {
        for chunks in orphans.chunks(CONDEMN_MAX) {
            let chunks = chunks.to_vec();
            // Fails only if the coordinator is stopping or overloaded. The next search finds these orphans again.
            let _ = self.users.app.propose(Command::Condemn { chunks }).await;
        }
    }
}

/// Regularly deletes orphans while this coordinator follows. [`Janitor::delete_orphans`] does so while it leads.
pub(crate) async fn delete_orphans_as_follower(
    app: App,
    blobs: LocalBlobs,
    runs: Runs,
    age: Duration,
) {
    loop {
        tokio::time::sleep(age / 4).await;
        let Ok(cluster) = app.snapshot().await else {
            return;
        };
        runs.catch_up().await;
        let Ok(used) = References::read(cluster.clone(), &runs).await else {
            continue;
        };
        let blobs = blobs.clone();
        let deleted = spawn_blocking(move || {
            let orphans = orphans(&blobs, &cluster, &used, SystemTime::now(), age)?;
            orphans
                .iter()
                .try_for_each(|digest| blobs.delete_older(*digest, age))
        });
        if let Ok(Err(error)) = deleted.await {
            tracing::warn!(%error, "cannot delete unused blobs yet");
        }
        runs.delete_unused_files(age).await;
    }
}

/// Finds blobs that nothing refers to and that are older than `age`. Also deletes interrupted uploads that are older.
fn orphans(
    blobs: &LocalBlobs,
    cluster: &Cluster,
    used: &References,
    now: SystemTime,
    age: Duration,
) -> Result<Vec<Digest>, StoreError> {
    let mut orphans = BTreeSet::new();
    for listed in blobs.list()? {
        let is_old = now
            .duration_since(listed.modified)
            .is_ok_and(|since| since >= age);
        let is_known = used.has(Area::Blobs, &listed.digest)
            || cluster.library().blobs().is_condemned(&listed.digest);
        if listed.part && is_old {
            blobs.delete_part(listed.digest);
        } else if is_old && !is_known && !listed.part {
            orphans.insert(listed.digest);
        }
    }
    Ok(orphans.into_iter().collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn old_files_without_a_run_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let runs = Runs::open(dir.path()).unwrap();
        runs.files().put(b"nobody's").unwrap();
        let hour = Duration::from_secs(3_600);
        runs.delete_unused_files(hour).await;
        assert_eq!(runs.files().list().unwrap().len(), 1);
        runs.delete_unused_files(Duration::ZERO).await;
        assert_eq!(runs.files().list().unwrap().len(), 0);
    }

    #[test]
    fn old_blobs_without_references_are_orphans() {
        let dir = tempfile::tempdir().unwrap();
        let blobs = LocalBlobs::open(dir.path()).unwrap();
        let blob = blobs.put(b"nobody's").unwrap();
        drop(blobs.begin(Digest::of(b"broken"), 0).unwrap());
        let (cluster, hour) = (Cluster::new(), Duration::from_secs(3_600));
        let (now, used) = (SystemTime::now(), References::default());
        assert_eq!(orphans(&blobs, &cluster, &used, now, hour).unwrap(), vec![]);
        assert_eq!(blobs.list().unwrap().len(), 2);
        let later = now + hour * 2;
        assert_eq!(
            orphans(&blobs, &cluster, &used, later, hour).unwrap(),
            vec![blob.digest]
        );
        assert_eq!(blobs.list().unwrap().len(), 1, "the old part is gone");
    }
}
