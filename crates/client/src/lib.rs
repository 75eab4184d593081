//! What a client does with a fleet: it connects, uploads rows and programs, submits sweeps, and
//! follows them.
//!
//! This crate does not print, and knows no exit codes, flags or signals. It returns results and
//! [`Error`]s, and tells a [`Report`] what it is doing. It starts neither a coordinator nor a
//! worker.

pub mod api;
mod connect;
pub mod dataset;
pub mod documents;
mod error;
pub mod logs;
pub mod repair;
mod report;
pub mod scratch;
pub mod sweep;
pub mod text;

pub use connect::{Client, Connection, Location, RECONNECTING, connect, has_too_many_connections};
pub use error::{Conflict, Error, ErrorKind, START_MORE, cannot_write, is_unreachable};
pub use report::{Progress, Report, Reporter};

/// The tag of a refitted sweep that names the original trial.
pub const REFIT_OF: &str = "refit_of";
