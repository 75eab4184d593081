//! Optimisers, and schedules of the learning rate.

pub(crate) mod muon;
pub(crate) mod optimizer;
pub(crate) mod schedule;
