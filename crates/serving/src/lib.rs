//! Trained models, and the server that answers requests with them.
//!
//! This crate does not print, and knows no exit codes, flags or signals.

pub mod manifests;
pub mod model;
pub mod server;
