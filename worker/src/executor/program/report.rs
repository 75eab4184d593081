//! Reads what a program reports: its metrics file and its output.

pub mod advice;
pub mod evaluations;
pub mod exception;
pub mod log;
pub mod metrics;
pub mod objective;
pub mod objective_values;
pub mod position;
pub mod printed;
pub mod reported;
