//! The document of a trial.

use std::collections::BTreeMap;
use std::sync::Arc;

use bonfire_domain::view::selector;
use bonfire_domain::view::{self, ArtifactDocument, TrialDocument};
use bonfire_domain::{Cluster, TrialId, WallMs};
use bonfire_proto::wire::Document;
use bonfire_records::{RunsError, files_of_run};

use super::{DocumentError, encode, failed, on_blocking_thread, sweep_of_trial};
use crate::access::caller::{Submitter, submitter};
use crate::api::context::Context;

pub(super) async fn trial(context: &Context, text: String) -> Result<Document, DocumentError> {
    let cluster = context.app.snapshot_of(sweep_of_trial(&text)).await?;
    let revision = cluster.applied().0;
    let find = move || Ok((selector::trial(&cluster, &text)?, Arc::new(cluster)));
    let (id, cluster) = on_blocking_thread(find).await?;
    let json = encode(&document(context, &cluster, id, submitter()).await?)?;
    Ok(Document { json, revision })
}

/// The document of a trial, as `submitter` may see it. Its artifacts include those that the trial
/// has logged through MLflow's client.
pub(super) async fn document(
    context: &Context,
    cluster: &Arc<Cluster>,
    id: TrialId,
    submitter: Option<Submitter>,
) -> Result<TrialDocument, DocumentError> {
    let cluster = Arc::clone(cluster);

    // Some outputs are packed together into shared blobs. Only their manifests list their files.
    let mut manifests = BTreeMap::new();
    let mut listing_errors = Vec::new();
    let outputs = cluster
        .sweep(id.sweep)
        .map_or(&[][..], |sweep| sweep.outputs(id.number));
    for output in outputs {
        let Some(packed) = &output.files.packed else {
            continue;
        };
        match context.blobs.manifest(packed.manifest).await {
            Ok(manifest) => _ = manifests.insert(packed.manifest.digest, manifest),
            Err(error) => listing_errors.push(format!(
                "{} stored files cannot be listed now: {error}",
                packed.files
            )),
        }
    }

    let document = on_blocking_thread(move || {
        let deleted = || DocumentError::NotFound("the trial was deleted".to_owned());
        let mut document = view::trial(&cluster, id).ok_or_else(deleted)?;
        if !manifests.is_empty() {
            document.artifacts = view::artifacts_of(&cluster, id, &manifests);
            document.links = view::links_of(&cluster, id, &manifests);
        }
        document.row.not_kept.extend(listing_errors);
        let owner = cluster.sweep(id.sweep).and_then(|sweep| sweep.owner());
        if submitter.is_some_and(|who| !who.is(owner)) {
            document.hide_env();
        }
        Ok(document)
    });
    let mut document = document.await?;

    let run = view::run_id(&document.row.trial);
    let mlflow_artifacts = match context.runs.read(move |db| files_of_run(db, &run)).await {
        Ok(files) => files,
        // The trial has not used MLflow's client.
        Err(RunsError::Refused(_)) => Vec::new(),
        Err(error) => return Err(failed(error)),
    };

    let artifacts = &mut document.artifacts;
    artifacts.extend(mlflow_artifacts.into_iter().map(|file| ArtifactDocument {
        name: file.name,
        bytes: file.bytes,
        digest: file.digest,
        added: view::time_text(WallMs(file.time)),
    }));

    // If the trial's own artifact and one from MLflow have the same name, the trial's own is kept,
    // because it comes first.
    artifacts.sort_by(|a, b| a.name.cmp(&b.name));
    artifacts.dedup_by(|a, b| a.name == b.name);

    Ok(document)
}
