//! The part of `gc` that frees what deleted sweeps have left: prepared rows, log lines and metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::response::{IntoResponse, Response};
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::messages::command::Command;
use bonfire_domain::model::capability::FRESH_MANIFESTS;
use bonfire_domain::spec::{self, Spec};
use bonfire_domain::{Cluster, Digest};
use bonfire_store::{LocalBlobs, SegmentReader, StoreError, segment};
use serde_json::Value;
use tokio::task::spawn_blocking;

use super::datasets::{DeleteError, descriptions};
use super::document_error;
use crate::api::context::Context;
use crate::api::documents::DocumentError;
use crate::replication::replicator::BlobStore;

/// Maximum number of keys in a command.
const KEYS_MAX: usize = 1_000;

/// The name of a connected worker that is too old to notice the deletion of prepared rows. Such a
/// worker would train the next sweep on the copy in its cache, and the fleet would lack the
/// preprocessing for the models of that sweep.
pub(super) async fn older_worker(context: &Context) -> Result<Option<String>, DocumentError> {
    let found = context.app.read(|view| {
        let leader = view.leader?;
        view.cluster.workers().find_map(|worker| {
            let contact = leader.contact(worker.id())?;
            let is_older = contact.connected && !contact.capabilities?.has(FRESH_MANIFESTS);
            is_older.then(|| worker.info.name.clone())
        })
    });
    Ok(found.await?)
}

/// Deletes the prepared rows that no sweep or registered model needs. Returns their size.
pub(super) async fn free_prepared(context: &Context, dry_run: bool) -> Result<u64, Response> {
    // The sweeps are read before the models. A model is registered before its sweep is deleted, so
    // this order sees at least one of the two.
    let cluster = context
        .app
        .snapshot()
        .await
        .map_err(|error| document_error(error.into()))?;

    let descriptions = match descriptions(context, |_| true).await {
        Ok(descriptions) => descriptions,
        Err(DeleteError::Store(fault)) => {
            tracing::warn!(%fault, "prepared rows stay, because the registered models cannot be read");
            return Ok(0);
        }
        Err(error) => return Err(error.into_response()),
    };

    let newest = cluster.sweeps().map(|sweep| sweep.id).max();
    let unused = spawn_blocking(move || {
        let models = descriptions.iter().filter_map(|(_, one)| trained_on(one));
        cluster.unused_prepared(&models.collect::<Vec<_>>())
    });
    let unused = unused.await.map_err(|e| document_error(failed(e)))?;
    for keys in unused.keys.chunks(KEYS_MAX).filter(|_| !dry_run) {
        let keys = keys.to_vec();
        let deleted = context
            .app
            .propose(Command::DeletePrepared { keys, newest });
        deleted
            .await
            .map_err(|error| document_error(error.into()))?;
    }

    Ok(unused.bytes)
}

/// The dataset version and the spec in the description of a built-in model. `explain` and
/// thresholds read the model's validation rows.
fn trained_on(description: &Value) -> Option<(Digest, Option<Spec>)> {
    description["prepared"].as_str()?;
    let version = Digest::parse(description["dataset_version"].as_str()?)?;
    let spec = spec::check(description["spec"].to_string().as_bytes(), &[]);
    Some((version, spec.ok()))
}

/// Rewrites the journals and segments that contain reports of deleted sweeps, without those
/// reports. Returns the size of the removed reports.
pub(super) async fn free_reports(context: &Context, dry_run: bool) -> Result<u64, DocumentError> {
    // A sweep is in the log before its reports are. So if a segment in this snapshot names a sweep
    // that the snapshot lacks, that sweep has been deleted.
    let cluster = Arc::new(context.app.snapshot().await?);
    let mut bytes = 0;
    for (&journal, before) in cluster.library().segments() {
        let cluster = Arc::clone(&cluster);
        let blobs = context.blobs.local.clone();
        let before = before.digest;
        let written = spawn_blocking(move || without_deleted(&cluster, &blobs, before, dry_run));
        let (deleted_bytes, blob) = match written.await.map_err(failed)? {
            Ok(written) => written,
            // The disk may be full, or another `gc` has replaced the segment. The other segments
            // can still be freed.
            Err(error) => {
                tracing::warn!(%error, "a segment of metrics stays as it is");
                continue;
            }
        };

        if let Some(blob) = blob {
            replace(context, journal, before, blob).await?;
        }
        bytes += deleted_bytes;
    }

    Ok(bytes
        + context
            .tracker
            .find_deleted(!dry_run)
            .await
            .map_err(failed)?)
}

/// Returns how many bytes of a segment belong to deleted sweeps. Also returns a new segment without
/// those bytes, unless there are none or this is a dry run.
fn without_deleted(
    cluster: &Cluster,
    blobs: &LocalBlobs,
    digest: Digest,
    dry_run: bool,
) -> Result<(u64, Option<BlobRef>), StoreError> {
    let reader = SegmentReader::open(&blobs.path(digest))?;
    let entries = reader.entries().iter();
    let (kept, deleted): (Vec<_>, Vec<_>) =
        entries.partition(|entry| cluster.sweep(entry.trial.sweep).is_some());
    let bytes = deleted.iter().map(|entry| u64::from(entry.bytes)).sum();
    if deleted.is_empty() || dry_run {
        return Ok((bytes, None));
    }

    let mut reports = BTreeMap::new();
    for entry in kept {
        reports.extend(reader.trial(entry.trial)?.map(|found| (entry.trial, found)));
    }
    Ok((bytes, Some(blobs.put(&segment::encode(&reports)?)?)))
}

async fn replace(
    context: &Context,
    journal: u64,
    before: Digest,
    blob: BlobRef,
) -> Result<(), DocumentError> {
    if let Some(replicator) = &context.replicator {
        let path = context.blobs.local.path(blob.digest);
        if !replicator
            .copy_blob(BlobStore::Fleet, blob.digest, path)
            .await
        {
            return Err(failed("too few of the coordinators respond: try again"));
        }
    }

    // An interrupted `gc` may have left an identical blob, which may just have been deleted as an
    // orphan.
    let _check = context.blobs.checks.begin().await;
    if context.blobs.local.size(blob.digest).is_some() {
        let command = Command::ReplaceSegment {
            journal,
            before,
            blob,
        };
        context.app.propose(command).await?;
    }
    Ok(())
}

fn failed(error: impl std::fmt::Display) -> DocumentError {
    DocumentError::Failed(error.to_string())
}
