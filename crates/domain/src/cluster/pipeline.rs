//! The steps of pipelines, and their inputs.

pub mod input_folder;
pub(super) mod inputs;
pub(super) mod steps;
