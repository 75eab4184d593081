//! Specs with all their checks, datasets, batches and ids.
//!
//! This crate knows nothing about coordination, and never uses a clock, threads, files, environment
//! variables, random numbers or a `HashMap`.

pub mod batch;
pub mod cells;
pub mod classes;
pub mod dataset;
pub mod dates;
pub mod description;
pub mod draft;
pub mod drift;
mod excerpt;
pub mod glob;
pub mod id;
pub mod json;
pub mod meaning;
pub mod network;
pub mod numerics;
pub mod scoring;
pub mod spec;
pub mod text;
pub mod validate;
pub mod weights;

pub use batch::{Batch, Input as BatchInput, Target as BatchTarget};
pub use bonfire_search as search;
pub use excerpt::excerpt;
pub use id::Digest;
