//! Sources of data: files on the web, buckets, databases, streams and commands. Their rows are
//! fetched, checked, and merged into versions of a dataset. Also the hub of pretrained networks.
//!
//! This crate does not print, and knows no exit codes. It tells the reporter of its client what it
//! is doing.

pub mod checks;
mod command;
pub mod consent;
pub mod data_files;
mod deletes;
mod ingest;
mod ingestion;
mod merge;
pub mod pretrained;
pub mod remote;
pub mod tree;

pub use checks::Check;
pub use ingest::{DatasetSource, Ingested, State, ingest};
pub use ingestion::parse_types;
pub use merge::QUARANTINE_MAX;
