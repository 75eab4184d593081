//! Functions for tests with real processes: they start, kill and query coordinators, workers and
//! executors.

pub mod fleet;
pub mod hold;
pub mod procs;

pub use fleet::{Fleet, Outcome, bonfire, spec_file};
