//! What trials and programs report: metrics, log lines, and the database of runs.

pub(crate) mod ancestors;
pub(crate) mod owners;
pub(crate) mod runs;
pub(crate) mod tracker;
pub(crate) mod trial_runs;
