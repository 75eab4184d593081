//! Commands and three state machines. All decisions are made here, without side effects.
//!
//! This crate never uses a clock, threads, files, environment variables, random numbers or a
//! `HashMap`.

pub mod admission;
pub mod cluster;
pub mod leader;
pub mod messages;
pub mod model;
pub mod placement;
pub mod session;
pub mod stored;
pub mod view;

pub use bonfire_search as search;
pub use bonfire_spec::{
    batch, cells, classes, dataset, description, draft, drift, glob, id, json, meaning, network,
    numerics, scoring, spec, text, validate,
};
pub use cluster::Cluster;
pub use id::{
    Attempt, AttemptId, Digest, LogIndex, Now, Slot, SlotId, SweepId, TrialId, WallMs, WorkerId,
    hex,
};
pub use leader::suggester::Suggester;
pub use leader::{Leader, LeaderConfig};
pub use session::Session;
