//! Deletes unused blobs: those that nothing refers to any more, and after an hour also those that nothing ever referred to (orphans).
//! Also deletes files that no run refers to, if they are older than an hour.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use bonfire_domain::command::Command;
use bonfire_domain::{Cluster, Digest, leader};
use bonfire_records::{RunsError, Write};
use bonfire_store::{LocalBlobs, StoreError};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use crate::api::context::Context;
use crate::app::{App, Input, LoopMessage};
use crate::blobs::references::{self, References};
use crate::blobs::store::{Area, StoreFault};
use crate::tracking::runs::Runs;
use crate::tracking::tracker::Job;

/// Maximum number of blobs in a `Condemn` command.
const CONDEMN_MAX: usize = 1_000;
/// Maximum time between two searches for orphans.
const ORPHAN_CHECK_PAUSE_MAX: Duration = Duration::from_secs(600);
/// Time before a failed deletion is repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Handles messages of the main loop until the coordinator stops.
pub(crate) async fn handle_messages(
    context: Context,
    mut messages: mpsc::UnboundedReceiver<LoopMessage>,
) {
    loop {
        let message = tokio::select! {
            () = context.stop.cancelled() => return,
            message = messages.recv() => message,
        };
        match message {
            None => return,
            Some(LoopMessage::SweepDeleted(sweep)) => {
                // Fails only while the coordinator stops.
                let _ = context.tracker.send(Job::SweepDeleted(sweep)).await;
            }
            Some(LoopMessage::DeleteBlobs(chunks)) => {
                tokio::select! {
                    () = context.stop.cancelled() => return,
                    () = delete(&context, &chunks) => {}
                }
                context.blob_checks.wait_for_all().await;
                let deleted = Input::Leader(leader::Input::BlobsDeleted { chunks });
                // Fails only while the coordinator stops. The deletion is repeated after the next start.
                let _ = context.app.send(deleted).await;
            }
        }
    }
}

async fn delete(context: &Context, chunks: &[Digest]) {
    // A deployment whose blobs were checked before they were condemned is stored now.
    context.blob_checks.wait_for_all().await;
    let needed = loop {
        match context.runs.read(references::uncounted).await {
            Ok(needed) => break needed,
            Err(error) => tracing::warn!(%error, "a blob cannot be deleted yet"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    };
    // The others stay. They become orphans when nothing needs them any more.
    let unused = chunks.iter().filter(|digest| !needed.contains(digest));
    let chunks: &[Digest] = &unused.copied().collect::<Vec<_>>();
    loop {
        let (blobs, all) = (context.blobs.clone(), chunks.to_vec());
        let done = spawn_blocking(move || all.iter().try_for_each(|d| blobs.delete(*d))).await;
        match done {
            Ok(Ok(())) if delete_from_store(context, chunks).await => {
                context.metrics.blobs_deleted.inc_by(chunks.len() as u64);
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
async fn delete_from_store(context: &Context, chunks: &[Digest]) -> bool {
    let Some(store) = &context.store else {
        return true;
    };
    let deleted = store.delete_condemned(context, chunks).await;
    let report = |fault: &StoreFault| store.report(&fault.to_string());
    deleted.inspect_err(report).is_ok()
}

/// Regularly deletes orphans until the coordinator stops.
pub(crate) async fn delete_orphans(context: Context) {
    let age = context.limits.orphan_age();
    let pause = (age / 4).clamp(Duration::from_secs(1), ORPHAN_CHECK_PAUSE_MAX);
    loop {
        tokio::select! {
            () = context.stop.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
        context.stop.run_until_cancelled(collect(&context)).await;
    }
}

/// Deletes everything that is unused and old enough.
pub(crate) async fn collect(context: &Context) {
    let age = context.limits.orphan_age();
    if let Err(error) = remove_model_files(context).await {
        tracing::warn!(%error, "cannot remove the files of deleted models yet");
    }
    if let Err(error) = condemn_orphans(context, age).await {
        tracing::warn!(%error, "cannot search for orphaned blobs");
    }
    context.runs.delete_unused_files(age).await;
    if let Some(store) = &context.store {
        match store.clean_up(context, age).await {
            Ok(orphans) => condemn(context, &orphans).await,
            Err(fault) => store.report(&fault.to_string()),
        }
    }
}

/// The time up to which uploads count as finished, in milliseconds since 1970. A newer file may belong to a model that is being registered.
pub(crate) fn uploads_finished(context: &Context) -> i64 {
    let age_ms = context.limits.blob_orphan_seconds.saturating_mul(1_000);
    context.milliseconds().saturating_sub_unsigned(age_ms)
}

/// Removes the files of deleted versions of registered models from the database.
async fn remove_model_files(context: &Context) -> Result<(), RunsError> {
    let before = uploads_finished(context);
    let unused = context
        .runs
        .read(move |db| bonfire_records::unused_model_files(db, before));
    if !unused.await?.is_empty() {
        let write = Write::RemoveGarbage {
            before: i64::MIN,
            sweeps: Vec::new(),
            uploaded_before: Some(before),
        };
        context.runs.write(write).await?;
    }
    Ok(())
}

/// Regularly deletes orphans while this coordinator follows. [`delete_orphans`] does so while it leads.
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

/// Condemns all orphans that are older than `age`. The main loop then sends [`LoopMessage::DeleteBlobs`].
async fn condemn_orphans(context: &Context, age: Duration) -> Result<(), StoreFault> {
    let Ok(cluster) = context.app.snapshot().await else {
        return Ok(()); // the coordinator stops
    };
    let blobs = context.blobs.clone();
    let used = References::read(cluster.clone(), &context.runs).await;
    let used = used.map_err(StoreFault::unavailable)?;
    let found =
        spawn_blocking(move || orphans(&blobs, &cluster, &used, SystemTime::now(), age)).await;
    let orphans = found
        .unwrap_or_else(|_| Ok(vec![]))
        .map_err(StoreFault::unavailable)?;
    condemn(context, &orphans).await;
    Ok(())
}

async fn condemn(context: &Context, orphans: &[Digest]) {
    for chunks in orphans.chunks(CONDEMN_MAX) {
        let chunks = chunks.to_vec();
        // Fails only if the coordinator is stopping or overloaded. The next search finds these orphans again.
        let _ = context.app.propose(Command::Condemn { chunks }).await;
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
