//! What a user's program needs for its start on this machine. Workers use this crate for trials,
//! and servers for the programs that predict. The crate knows neither attempts nor the coordinator.

pub mod container;
pub mod files;
pub mod locked_memory;
pub mod parameter_file;
pub mod ports;
pub mod python;
pub mod secrets;
pub mod variables;
