//! Finds out which workers and GPUs can be trusted with trials.
//!
//! `liveness` tracks the heartbeats of workers. `failures` and `blame` find the machines that cause
//! failures, and `holds` keeps trials away from these machines.

pub(super) mod blame;
mod copies;
pub(super) mod disks;
pub(super) mod failures;
pub(super) mod holds;
pub(super) mod liveness;
pub(super) mod lost_workers;
pub(super) mod rejoin;
pub(super) mod silence;
