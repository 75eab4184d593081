//! Finds trained models in files, checkpoints and the registry, and reads what they need.

pub mod checkpoint_data;
pub mod dependencies;
pub mod hugging_face;
pub mod language;
pub mod networks;
pub mod origin;
pub mod portable;
pub mod rollout;
pub mod threshold;
pub mod trained;
pub mod versions;
pub mod weights;

use bonfire_client::Error;
use bonfire_domain::dataset::OutputShape;
use bonfire_engine::TrainError;

pub use threshold::{ClassRule, Threshold};
pub use trained::TrainedModel;
pub use versions::{find_description, find_version, read_version, registered};

/// Number of values that a model predicts for each row.
pub fn width(output: &OutputShape) -> usize {
    match output {
        OutputShape::Classes { names, .. } => names.len(),
        _ => 1,
    }
}

/// For `map_err`: a model fails to compute.
pub fn cannot_predict(error: TrainError) -> Error {
    Error::failed(error.to_string())
}
