//! Turns the files that a program saves into checkpoints.

mod bursts;
pub mod checkpoint;
pub mod shards;
pub mod watch;
pub mod watched;
