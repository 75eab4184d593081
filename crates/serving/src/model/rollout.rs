//! Reads and changes the rollout of a model.

use bonfire_client::Error;
use bonfire_client::api::{Api, escape};
use bonfire_proto::bodies::{RolloutChange, RolloutDocument};

fn path(model: &str) -> String {
    format!("/v1/rollouts/{}", escape(model))
}

/// The newest rollout of a model.
///
/// # Errors
/// There is none.
pub async fn find(api: &Api, model: &str) -> Result<RolloutDocument, Error> {
    api.get(&path(model)).await
}

/// Starts or changes the rollout of a model.
///
/// # Errors
/// The change is refused.
pub async fn change(
    api: &Api,
    model: &str,
    change: &RolloutChange,
) -> Result<RolloutDocument, Error> {
    api.post(&path(model), change).await
}
