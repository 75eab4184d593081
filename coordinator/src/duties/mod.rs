//! What only the leader does, mostly in the background.

pub(crate) mod admit;
pub(crate) mod deployments;
pub(crate) mod holds;
pub(crate) mod membership;
pub(crate) mod notify;
pub(crate) mod pools;
pub(crate) mod replicas;
pub(crate) mod retrain;
