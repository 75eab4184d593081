//! Trained models, and the server that answers requests with them.
//!
//! This crate does not print, and knows no exit codes, flags or signals.

pub mod model;
pub mod server;
