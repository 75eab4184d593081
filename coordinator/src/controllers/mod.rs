//! The controllers: work that only the leader does, mostly in the background.

pub(crate) mod admission;
pub(crate) mod alerts;
pub(crate) mod deployments;
pub(crate) mod membership;
pub(crate) mod mlflow;
pub(crate) mod notifications;
pub(crate) mod pools;
pub(crate) mod replicas;
pub(crate) mod retraining;
pub(crate) mod webhooks;
