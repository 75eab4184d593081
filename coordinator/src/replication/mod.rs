//! This coordinator's view of its group, and the clients that send log entries and data to the
//! other coordinators.

pub(crate) mod chunks;
pub(crate) mod group;
pub(crate) mod messages;
pub(crate) mod replicator;
