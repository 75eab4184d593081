//! Reads the weights of checkpoints.

mod describe;

use bonfire_client::{Client, Error, documents};
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::checkpoint::{CheckpointManifest, CheckpointPart, WEIGHTS_PART};
use bonfire_domain::view::{CheckpointDocument, TrialDocument};
use bonfire_engine::pretrained;

use crate::model::checkpoint_data::read_part;
use crate::model::networks;

pub use self::describe::{describe, prepared};

/// The weights of a pretrained model in one file with its network and its tokenizer, or those of a
/// model with `data.embed` with its networks. `None` for other models.
///
/// # Errors
/// A file is missing or damaged.
pub async fn read_pretrained(
    client: &Client,
    of: &CheckpointDocument,
    part: &CheckpointPart,
    trial: &TrialDocument,
) -> Result<Option<Vec<u8>>, Error> {
    if trial.outline().embeds_columns
        && let Some(data) = documents::trial_spec(&trial.spec, &of.trial)?.data
    {
        let weights = read(client, of, part).await?;
        return networks::attach(client, &data, &weights).await.map(Some);
    }
    let get = async |blob: BlobRef| {
        let content = client.fleet.blobs().get(blob.digest, blob.bytes).await;
        content.map_err(|e| Error::from(e).context("the pretrained network"))
    };
    let damaged = |error| Error::failed(format!("the weights are damaged: {error}"));
    if let Some(tokenizer) = trial.outline().tokenizer {
        let json = get(tokenizer.file).await?;
        let trained = read(client, of, part).await?;
        let weights = pretrained::with_tokenizer(&trained, &String::from_utf8_lossy(&json));
        return weights.map(Some).map_err(damaged);
    }

    let Some(network) = trial.outline().network else {
        return Ok(None);
    };
    let tokenizer = match network.tokenizer {
        Some(blob) => Some(String::from_utf8_lossy(&get(blob).await?).into_owned()),
        None => None,
    };
    let published = get(network.weights).await?;
    let trained = read(client, of, part).await?;
    let weights = pretrained::export(
        &network.architecture,
        &published,
        &trained,
        tokenizer.as_deref(),
    );
    weights.map(Some).map_err(damaged)
}

pub async fn read(
    client: &Client,
    of: &CheckpointDocument,
    part: &CheckpointPart,
) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    read_part(client, &of.trial, part, |chunk| {
        bytes.extend_from_slice(chunk);
        Ok(())
    })
    .await?;
    Ok(bytes)
}

pub fn weights_part<'a>(
    manifest: &'a CheckpointManifest,
    document: &CheckpointDocument,
) -> Result<&'a CheckpointPart, Error> {
    let part = manifest.part(WEIGHTS_PART);
    part.ok_or_else(|| Error::failed(format!("{} has no weights", document.checkpoint)))
}
