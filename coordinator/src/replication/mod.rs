//! The group of coordinators as this one knows it, and the clients that send log entries and data
//! to the others.

pub(crate) mod group;
pub(crate) mod messages;
pub(crate) mod pieces;
pub(crate) mod replicator;
pub(crate) mod settings;
