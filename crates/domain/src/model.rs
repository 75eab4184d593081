//! Plain data types that all other modules share.

pub mod allocation;
pub mod arguments;
pub mod capability;
pub mod checkpoint;
pub mod fault;
pub mod gpu_time;
pub mod hold;
pub mod metric;
pub mod mlflow;
pub mod observation;
pub mod origin;
pub mod outputs;
pub mod pace;
pub mod password;
pub mod place;
pub mod reason;
pub mod seed_comparison;
pub mod settings;
pub mod step_files;
pub mod step_settings;
pub mod time;
pub mod time_use;
pub mod training_count;
pub mod unschedulable;
pub mod worker;
pub mod worker_timeouts;
