//! Reads what a program reports: its metrics file, its output and its event files.

pub mod advice;
pub mod bars;
pub mod checks;
pub mod counter;
pub mod counting;
pub mod evaluations;
pub mod exception;
pub(super) mod hook;
pub mod log;
pub mod metrics;
pub mod objective;
pub mod objective_values;
pub mod own_epochs;
pub mod packages;
pub mod position;
pub mod printed;
pub mod reader;
pub mod reported;
pub mod sources;
pub mod summary;
pub mod tensorboard;
