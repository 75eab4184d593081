//! Gives the models of a trial their first weights from `model.from`.

use bonfire_domain::dataset::{BlobRef, ModelLayout};
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::spec::ModelSource;
use bonfire_engine::take_over;
use bonfire_runtime::protocol::frames::LocalData;

use super::Models;
use crate::executor::builtin::model_data::{by_digest, path_of};

impl Models {
    /// Must be called before the first step.
    ///
    /// # Errors
    /// How the attempt ends if the source's files cannot be read, or do not fit the models.
    pub(in crate::executor::builtin) fn start_from(
        &mut self,
        source: &ModelSource,
        data: &[LocalData],
    ) -> Result<(), AttemptEnd> {
        let files = data.first().map(|fold| by_digest(&fold.files));
        let files = files.unwrap_or_default();
        let read = |blob: BlobRef| {
            std::fs::read(path_of(&files, &blob.digest))
                .map_err(|e| failed(Failure::Io, format!("cannot read {}: {e}", source.name)))
        };
        let weights = read(source.weights)?;
        let layout: ModelLayout = serde_json::from_slice(&read(source.layout)?)
            .map_err(|e| failed(Failure::Unusable, e))?;

        for model in &mut self.models {
            let inputs = layout.input_positions(&model.data.manifest.encodings);
            take_over(&mut *model.trainer, &weights, inputs.as_deref())
                .map_err(|e| failed(Failure::Unusable, e))?;
        }
        eprintln!("the first weights are those of {}", source.name);
        Ok(())
    }
}
