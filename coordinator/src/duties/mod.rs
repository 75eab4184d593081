//! What the leader does in the background.

pub(crate) mod deployments;
pub(crate) mod notify;
pub(crate) mod pools;
pub(crate) mod replicas;
pub(crate) mod retrain;
