//! Garbage collection of blobs. It deletes:
//!
//! - blobs that nothing refers to any more
//! - blobs that nothing ever referred to (orphans), after an hour
//! - artifacts that no MLflow run refers to, after an hour

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bonfire_domain::messages::command::Command;
use bonfire_domain::{Cluster, Digest, WallMs, leader};
use bonfire_records::{RunsError, Write};
use bonfire_store::{LocalBlobs, StoreError};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use crate::access::tokens::system_time;
use crate::app::{App, Input, LoopMessage};
use crate::blobs::Blobs;
use crate::blobs::references::{self, BlobUsers, References};
use crate::blobs::store::Area;
use crate::config::store::StoreFault;
use crate::observe::clock::Clock;
use crate::observe::metrics::Metrics;
use crate::tracking::runs::Runs;
use crate::tracking::tracker::{Tracker, TrackerRequest};

/// Maximum number of blobs in a `MarkForDeletion` command.
const MARKED_BLOBS_MAX: usize = 1_000;
/// Maximum time between two searches for orphans.
const ORPHAN_CHECK_PAUSE_MAX: Duration = Duration::from_secs(600);
/// While an upload may be in progress, orphans stay longer, up to this multiple of `orphan_age`. By
/// default that is three days, enough for 2 TiB at 100 Mbit/s.
const UPLOAD_AGE_FACTOR: u32 = 72;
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
        while let Some(Some(message)) = stop.run_until_cancelled(messages.recv()).await {
            match message {
                LoopMessage::SweepDeleted(sweep) => {
                    // Fails only while the coordinator stops.
                    let _ = tracker.send(TrackerRequest::SweepDeleted(sweep)).await;
                }
                LoopMessage::SegmentReplaced { journal, blob } => {
                    let _ = tracker
                        .send(TrackerRequest::SegmentReplaced { journal, blob })
                        .await;
                }
                LoopMessage::DeleteBlobs(chunks) => {
                    tokio::select! {
                        () = stop.cancelled() => return,
                        () = self.delete(&chunks) => {}
                    }
                    self.blobs.checks.wait_for_all().await;
                    let deleted = Input::Leader(leader::Input::BlobsDeleted { chunks });
                    // Fails only while the coordinator stops. The deletion is repeated after the
                    // next start.
                    let _ = self.users.app.send(deleted).await;
                }
            }
        }
    }

    async fn delete(&self, chunks: &[Digest]) {
        // A deployment may have checked its blobs just before they were marked for deletion. After
        // this wait, such a deployment is in the database.
        self.blobs.checks.wait_for_all().await;
        let needed = loop {
            match self.users.runs.read(references::uncounted).await {
                Ok(needed) => break needed,
                Err(error) => tracing::warn!(%error, "a blob cannot be deleted yet"),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };

        // Blobs that a deployment needs stay. They become orphans when nothing needs them any more.
        let unused: Vec<Digest> = chunks
            .iter()
            .filter(|digest| !needed.contains(digest))
            .copied()
            .collect();

        loop {
            let blobs = self.blobs.local.clone();
            let digests = unused.clone();
            let result =
                spawn_blocking(move || digests.iter().try_for_each(|d| blobs.delete(*d))).await;
            match result {
                Ok(Ok(())) if self.delete_from_store(&unused).await => {
                    self.metrics.blobs_deleted.inc_by(unused.len() as u64);
                    return;
                }
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%error, "a blob cannot be deleted yet"),
                Err(error) => tracing::error!(%error, "deleting blobs panicked"),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns true if the blobs are gone from the object store, or if there is no object store.
    async fn delete_from_store(&self, chunks: &[Digest]) -> bool {
        let Some(store) = &self.blobs.store else {
            return true;
        };
        store
            .delete_marked(&self.users, chunks)
            .await
            .inspect_err(|fault| store.report(&fault.to_string()))
            .is_ok()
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
        if let Err(error) = self.mark_orphans().await {
            tracing::warn!(%error, "cannot search for orphaned blobs");
        }

        self.users.runs.delete_unused_files(age).await;
        if let Some(store) = &self.blobs.store {
            let now_ms = self.clock.milliseconds();
            match store
                .clean_up(&self.users, now_ms, self.orphan_age_with_uploads())
                .await
            {
                Ok(orphans) => self.mark_for_deletion(&orphans).await,
                Err(fault) => store.report(&fault.to_string()),
            }
        }
    }

    /// The usual age of orphans, plus the duration of the oldest running upload of outputs. The
    /// uploading attempt may have ended, so the cluster state does not show the upload.
    fn orphan_age_with_uploads(&self) -> Duration {
        let longest = self
            .blobs
            .reservations
            .oldest_upload_age(std::time::Instant::now());
        self.orphan_age.saturating_add(longest)
    }

    /// The time up to which uploads count as finished, in milliseconds since 1970. A newer file may
    /// belong to a model that is being registered.
    pub(crate) fn upload_cutoff_ms(&self) -> i64 {
        let age_ms = self.orphan_age.as_secs().saturating_mul(1_000);
        self.clock.milliseconds().saturating_sub_unsigned(age_ms)
    }

    /// Removes the files of deleted versions of registered models from the database.
    async fn remove_model_files(&self) -> Result<(), RunsError> {
        let before = self.upload_cutoff_ms();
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

    /// Marks all orphans that are old enough for deletion. The main loop then sends
    /// [`LoopMessage::DeleteBlobs`].
    async fn mark_orphans(&self) -> Result<(), StoreFault> {
        let Ok(cluster) = self.users.app.snapshot().await else {
            return Ok(()); // the coordinator stops
        };
        let blobs = self.blobs.local.clone();
        let age = age_of_orphans(&cluster, system_time(), self.orphan_age_with_uploads());
        let used = References::read(cluster.clone(), &self.users.runs).await?;

        let orphans =
            spawn_blocking(move || orphans(&blobs, &cluster, &used, SystemTime::now(), age))
                .await
                .unwrap_or_else(|_| Ok(vec![]))
                .map_err(StoreFault::unavailable)?;
        self.mark_for_deletion(&orphans).await;
        Ok(())
    }

    async fn mark_for_deletion(&self, orphans: &[Digest]) {
        for chunks in orphans.chunks(MARKED_BLOBS_MAX) {
            let chunks = chunks.to_vec();
            // Fails only if the coordinator is stopping or overloaded. The next search finds these
            // orphans again.
            let _ = self
                .users
                .app
                .propose(Command::MarkForDeletion { chunks })
                .await;
        }
    }
}

/// Regularly deletes orphans while this coordinator is a follower. On the leader,
/// [`Janitor::delete_orphans`] deletes them.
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
            let age = age_of_orphans(&cluster, system_time(), age);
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

/// The age at which an unreferenced blob becomes an orphan. `usual` is the result while no trial
/// runs.
///
/// The upload of a large checkpoint takes hours, and nothing refers to its chunks before the upload
/// is complete. Any running trial may have begun an upload right after its last checkpoint. So the
/// time since the earliest of these checkpoints is added to `usual`.
pub(super) fn age_of_orphans(cluster: &Cluster, now: WallMs, usual: Duration) -> Duration {
    let earliest_upload_start = cluster
        .workers()
        .flat_map(|worker| worker.attempts())
        .filter_map(|(_, id)| {
            let sweep = cluster.sweep(id.trial.sweep)?;
            let trial = cluster.current(id)?;
            if sweep.spec.is_server() {
                return None;
            }
            let written = trial.checkpoints.iter().map(|c| c.written);
            written.chain([trial.history.last()?.started]).max()
        })
        .min();

    let upload_ms = earliest_upload_start.map_or(0, |start| now.0.saturating_sub(start.0));
    let age = usual.saturating_add(Duration::from_millis(upload_ms));
    age.min(usual.saturating_mul(UPLOAD_AGE_FACTOR))
}

/// Finds blobs that nothing refers to and that are older than `age`. Also deletes interrupted
/// uploads that are older than `age`.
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
        let is_used_or_marked = used.has(Area::Blobs, &listed.digest)
            || cluster
                .library()
                .blobs()
                .is_marked_for_deletion(&listed.digest);
        if listed.part && is_old {
            blobs.delete_part(listed.digest);
        } else if is_old && !is_used_or_marked && !listed.part {
            orphans.insert(listed.digest);
        }
    }

    Ok(orphans.into_iter().collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use bonfire_domain::model::fault::LostCause;
    use bonfire_domain::model::place::MemberSlots;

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
    fn orphans_stay_while_a_running_trial_may_still_upload_their_checkpoint() {
        use bonfire_domain::model::worker::{SlotInfo, WorkerInfo};
        use bonfire_domain::{
            Attempt, AttemptId, LogIndex, Slot, SlotId, SweepId, TrialId, WorkerId,
        };

        let worker = WorkerId(1);
        let sweep = SweepId(0);
        let at = WallMs(0);
        let spec = b"kind: sweep\nversion: 1\nname: a\nmodel: { kind: noop }\n";
        let device = "cpu".to_owned();
        let info = WorkerInfo {
            worker,
            name: "w".to_owned(),
            slots: vec![SlotInfo { device }],
            labels: Default::default(),
            memory: 1 << 30,
            version: String::new(),
            numerics: String::new(),
        };
        let trial = TrialId { sweep, number: 0 };
        let attempt = Attempt(1);
        let slot = Slot(0);
        let mut cluster = Cluster::new();
        for command in [
            Command::Join {
                info,
                first_unacknowledged: 1,
                at,
            },
            Command::SubmitSweep {
                request: 1,
                name: "a".to_owned(),
                spec: bonfire_domain::spec::check(spec, &[]).unwrap().canonical(),
                dataset: None,
                origin: Default::default(),
                at,
            },
            Command::CreateTrials {
                sweep,
                first: 0,
                seen: LogIndex(1),
                parameters: vec![Default::default()],
                exhausted: None,
                at,
            },
            Command::StartAttempt {
                id: AttemptId { trial, attempt },
                members: vec![MemberSlots::From(SlotId { worker, slot })],
                at,
            },
        ] {
            cluster.apply(LogIndex(1), command);
        }
        let hour = Duration::from_secs(3_600);
        let age = |cluster: &Cluster, hours: u64| {
            age_of_orphans(cluster, WallMs(hours * 3_600_000), hour)
        };
        assert_eq!(
            (age(&cluster, 5), age(&cluster, 500)),
            (hour * 6, hour * 72)
        );
        cluster.apply(
            LogIndex(2),
            Command::Lose {
                worker,
                cause: LostCause::WorkerGone,
                at,
            },
        );
        assert_eq!(age(&cluster, 5), hour);
    }

    #[test]
    fn old_blobs_without_references_are_orphans() {
        let dir = tempfile::tempdir().unwrap();
        let blobs = LocalBlobs::open(dir.path()).unwrap();
        let blob = blobs.put(b"nobody's").unwrap();
        drop(blobs.begin(Digest::of(b"broken"), 0).unwrap());
        let cluster = Cluster::new();
        let hour = Duration::from_secs(3_600);
        let now = SystemTime::now();
        let used = References::default();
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
