//! Downloads what pretrained models need: the files of their network, and the features that the
//! network has computed.

use bonfire_data::feature_piece_keys;
use bonfire_domain::Slot;
use bonfire_domain::dataset::{BlobRef, Preparation};
use bonfire_domain::messages::order::Activity;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_runtime::protocol::frames::LocalBlob;

use super::rows::Download;
use super::{Loader, read_manifest};
use crate::agent::blobs::cache::Pin;
use crate::agent::blobs::fetcher::FetchError;

/// Features are computed and stored in chunks, also called pieces. This says whether a computation
/// skips the chunks that the fleet has already recorded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StoredPieces {
    Use,
    /// Compute all chunks again, because the files of the recorded chunks may be lost.
    Ignore,
}

impl Loader {
    /// The manifests of the leading chunks of features that the fleet already has. `rows` is the
    /// number of rows in the dataset.
    pub(super) async fn stored_pieces(
        &self,
        preparation: &Preparation,
        rows: u64,
    ) -> Result<Vec<String>, AttemptEnd> {
        let mut manifests = Vec::new();
        for key in feature_piece_keys(preparation, rows) {
            let Some(manifest) = self.fetch_accepted(key).await? else {
                break;
            };
            manifests.push(manifest);
        }
        Ok(manifests)
    }

    /// Adds the files that a preparation reads besides its datasets to `files`. Returns the
    /// manifests of the preparation's features, which are computed first if no worker has done so
    /// yet.
    pub(super) async fn load_network(
        &self,
        preparation: &Preparation,
        slot: Slot,
        files: &mut Vec<LocalBlob>,
        pins: &mut Vec<Pin>,
    ) -> Result<Vec<String>, AttemptEnd> {
        if let Some(network) = &preparation.network {
            let weights = preparation.computes_features().then_some(network.weights);
            for blob in weights.into_iter().chain(network.tokenizer) {
                files.push(self.fetch_network_file(blob, pins).await?);
            }
        }

        let tokenizer = preparation.tokenizer.map(|tokenizer| tokenizer.file);
        for blob in tokenizer.into_iter().chain(preparation.source) {
            files.push(self.fetch_network_file(blob, pins).await?);
        }

        let mut manifests = Vec::new();
        for source in preparation.sources_of_features() {
            let json = Box::pin(self.prepared_manifest(&source, slot, None)).await?;
            let manifest = read_manifest(&json)?;
            let fetched = self.fetch_fold(&source, &manifest, Download::All, slot, pins);
            files.extend(Box::pin(fetched).await?);
            manifests.push(json.as_ref().clone());
        }
        Ok(manifests)
    }

    pub(super) async fn fetch_network_file(
        &self,
        blob: BlobRef,
        pins: &mut Vec<Pin>,
    ) -> Result<LocalBlob, AttemptEnd> {
        pins.push(self.fetcher.cache.pin([blob.digest]));
        match self.download(Activity::DownloadingFiles, &[blob]).await {
            Ok(()) => Ok(self.local_blob(blob)),
            Err(error @ FetchError::Gone { .. }) => {
                let text = format!(
                    "{error}; it is a file of the pretrained network or of model.from: submit the spec again to upload it, and resume"
                );
                Err(failed(Failure::DamagedData, text))
            }
            Err(error) => Err(failed(Failure::Io, error)),
        }
    }
}
