//! Reads what the description of exported weights needs.

use bonfire_client::{Client, Error, documents};
use bonfire_domain::Digest;
use bonfire_domain::dataset::{DatasetManifest, Preparation, PreparedManifest};
use bonfire_domain::description::ModelDescription;
use bonfire_domain::model::checkpoint::CheckpointManifest;
use bonfire_domain::view::{self, CheckpointDocument, TrialDocument};

use crate::model::dependencies;

/// Describes the weights for their users.
pub async fn describe(
    client: &Client,
    document: &CheckpointDocument,
    manifest: &CheckpointManifest,
    trial: &TrialDocument,
) -> Result<ModelDescription, Error> {
    let trial = &trial.at_step(document.step);
    let prepared = prepared(client, trial).await?;
    let dataset = dataset(client, trial).await;
    let mut description = view::describe(document, manifest, trial, prepared, dataset);
    dependencies::record(client, &mut description).await?;
    Ok(description)
}

/// How the columns of the trial were converted into features.
///
/// # Errors
/// The fleet does not answer, or another version has written the trial's spec.
pub async fn prepared(
    client: &Client,
    trial: &TrialDocument,
) -> Result<Option<PreparedManifest>, Error> {
    let Some(version) = trial.dataset.as_deref().and_then(Digest::parse) else {
        return Ok(None);
    };
    let spec = documents::trial_spec(&trial.spec, &trial.row.trial)?;
    let Some(preparation) = Preparation::of(&spec, version) else {
        return Ok(None);
    };
    let text = client.fleet.fetch_prepared(preparation.key()).await?;
    text.map(|text| documents::read(text.as_bytes()))
        .transpose()
}

/// The manifest of the trial's dataset; `None` if there is none or it cannot be read any more.
async fn dataset(client: &Client, trial: &TrialDocument) -> Option<DatasetManifest> {
    let version = Digest::parse(trial.dataset.as_deref()?)?;
    documents::manifest(&client.fleet, version).await.ok()
}
