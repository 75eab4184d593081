//! Commands and three state machines. All decisions are made here, without side effects.
//!
//! This crate never uses a clock, threads, files, environment variables, random numbers or a `HashMap`.

pub mod ability;
pub mod admit;
pub mod arguments;
pub mod change;
pub mod checkpoint;
pub mod checkpoint_queue;
pub mod checkpoint_uploads;
pub mod cluster;
pub mod command;
pub mod confirm;
pub mod deployment;
pub mod effect;
pub mod fault;
pub mod hold;
pub mod importance;
pub mod inputs;
pub mod invariant;
pub mod job;
pub mod leader;
pub mod lease;
pub mod limits;
pub mod metric;
pub mod order;
pub mod origin;
pub mod outputs;
pub mod pace;
pub mod password;
pub mod placement;
pub mod pool;
pub mod reason;
pub mod repeat;
pub mod restore;
pub mod retraining;
pub mod select;
pub mod session;
pub mod settings;
pub mod stacks;
pub mod suggest;
pub mod time_use;
pub mod view;

pub use bonfire_search as search;
pub use bonfire_spec::{
    batch, classes, dataset, description, draft, drift, glob, id, json, meaning, network, numerics,
    scoring, spec, validate,
};
pub use cluster::Cluster;
pub use id::{
    Attempt, AttemptId, Digest, LogIndex, Now, Slot, SlotId, SweepId, TrialId, WallMs, WorkerId,
    hex,
};
pub use leader::{Leader, LeaderConfig};
pub use session::Session;
pub use suggest::Suggester;
