//! Which datasets, checkpoints, outputs and blobs the fleet stores, and when they are deleted.

pub(super) mod artifacts;
pub(super) mod blobs;
pub(super) mod dataset_use;
pub(super) mod large_outputs;
pub(super) mod library;
pub(super) mod outputs;
pub(super) mod prepared_use;
pub(super) mod reference_counts;
pub(super) mod references;
pub(super) mod retention;
