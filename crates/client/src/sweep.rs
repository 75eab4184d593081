//! Sweeps: from the file of a spec to its submission, and the progress of one that runs.

pub mod baseline;
mod build;
pub mod cut;
pub mod data_files;
pub mod files;
pub mod findings;
pub mod follow;
pub mod here;
pub mod inputs;
pub mod job;
mod left_out;
pub mod members;
pub mod named_files;
pub mod old_rows;
pub mod origin;
pub mod own;
pub mod pipeline;
pub mod plan;
pub mod program;
pub mod progress;
pub mod sbatch;
pub mod space;
pub mod spec_file;
pub mod steering;
pub mod step_files;
pub mod submit;
mod time_notes;
