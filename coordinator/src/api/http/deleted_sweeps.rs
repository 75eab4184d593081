//! The part of `gc` that frees what deleted sweeps have left: prepared rows, log lines and metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::response::{IntoResponse, Response};
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::messages::command::Command;
use bonfire_domain::spec::{self, Spec};
use bonfire_domain::{Cluster, Digest};
use bonfire_store::{LocalBlobs, SegmentReader, StoreError, segment};
use serde_json::Value;
use tokio::task::spawn_blocking;

use super::datasets::{DeleteError, descriptions};
use super::document_error;
use crate::api::context::Context;
use crate::api::documents::{DocumentError, failed};
use crate::replication::replicator::BlobStore;

/// Maximum number of sets of prepared rows that one command deletes.
const KEYS_MAX: usize = 1_000;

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
        let models = descriptions
            .iter()
            .filter_map(|(_, description)| trained_on(description));
        cluster.unused_prepared(&models.collect::<Vec<_>>())
    });
    let unused = unused.await.map_err(|e| document_error(failed(e)))?;
    if dry_run {
        return Ok(unused.bytes);
    }

    for keys in unused.keys.chunks(KEYS_MAX) {
        let keys = keys.to_vec();
        context
            .app
            .propose(Command::DeletePrepared { keys, newest })
            .await
            .map_err(|error| document_error(error.into()))?;
    }

    Ok(unused.bytes)
}

/// The dataset version and the spec of a built-in model, from its description. Their prepared rows
/// must stay, because `explain` and the choice of thresholds read the model's validation rows.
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
        let compacted = spawn_blocking(move || compact_segment(&cluster, &blobs, before, dry_run));
        let CompactedSegment {
            deleted_bytes,
            blob,
        } = match compacted.await.map_err(failed)? {
            Ok(segment) => segment,
            // The disk may be full, or another `gc` has replaced the segment. The other segments
            // can still be freed.
            Err(error) => {
                tracing::warn!(%error, "a segment of metrics stays as it is");
                continue;
            }
        };

        if let Some(blob) = blob {
            replace_segment(context, journal, before, blob).await?;
        }
        bytes += deleted_bytes;
    }

    let journal_bytes = context
        .tracker
        .find_deleted(!dry_run)
        .await
        .map_err(failed)?;
    Ok(bytes + journal_bytes)
}

struct CompactedSegment {
    /// How many bytes of the old segment belong to deleted sweeps.
    deleted_bytes: u64,
    /// The new segment. `None` if there is nothing to delete, or in a dry run.
    blob: Option<BlobRef>,
}

/// Writes a copy of a segment without the reports of deleted sweeps.
fn compact_segment(
    cluster: &Cluster,
    blobs: &LocalBlobs,
    digest: Digest,
    dry_run: bool,
) -> Result<CompactedSegment, StoreError> {
    let reader = SegmentReader::open(&blobs.path(digest))?;
    let (live, deleted): (Vec<_>, Vec<_>) = reader
        .entries()
        .iter()
        .partition(|entry| cluster.sweep(entry.trial.sweep).is_some());
    let deleted_bytes = deleted.iter().map(|entry| u64::from(entry.bytes)).sum();
    if deleted.is_empty() || dry_run {
        return Ok(CompactedSegment {
            deleted_bytes,
            blob: None,
        });
    }

    let mut reports = BTreeMap::new();
    for entry in live {
        if let Some(trial_reports) = reader.trial(entry.trial)? {
            reports.insert(entry.trial, trial_reports);
        }
    }
    let blob = Some(blobs.put(&segment::encode(&reports)?)?);
    Ok(CompactedSegment {
        deleted_bytes,
        blob,
    })
}

async fn replace_segment(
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

    // An interrupted `gc` may have left an identical blob, which nothing refers to. The new segment
    // is then that same file, and may just have been deleted as unused. So check that it still
    // exists.
    let _check_guard = context.blobs.checks.begin().await;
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
