//! The steps of pipelines, and their inputs.

pub mod input_folder;
mod input_gaps;
pub(super) mod input_request;
pub(super) mod inputs;
pub(super) mod lineage;
pub(super) mod steps;
pub(super) mod succession;
