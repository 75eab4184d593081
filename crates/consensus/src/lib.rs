//! A Raft node without I/O, and its log on disk.
//!
//! [`Host`] is the node, with a log in memory and the caller's [`StateMachine`]. It never blocks,
//! reads no clock and uses no files, so the coordinator and the simulation run the same code.
//! Instead it returns [`Output`]s, which the caller performs. [`LogThread`] writes batches to a
//! [`DiskLog`]; simulations use a [`MemoryLog`].
//!
//! Only this crate uses the `raft` crate. For other crates, messages between nodes are bytes; for
//! this one, commands are bytes.

mod config;
mod encode;
mod event;
mod guard;
mod host;
mod log;
mod logger;
mod machine;
mod timeouts;
mod view;

pub use config::{HostConfig, OpenError};
pub use event::{Batch, Capture, Input, Output, Refusal, Role, SnapshotFile};
pub use guard::{MESSAGE_BYTES_MAX, is_heartbeat};
pub use host::{Host, Opened};
pub use log::{
    Converter, DiskLog, LogDone, LogError, LogStore, LogThread, MemoryLog, Recovered, StagedLog,
};
pub use machine::{RestoreError, StateMachine};
