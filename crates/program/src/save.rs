//! Turns the files that a program saves into checkpoints.

pub mod checkpoint;
mod counts;
pub mod lag;
mod last_files;
pub mod saver;
pub mod shards;
pub mod watch;
pub mod watched;
