//! The executor: the child process of a slot. An executor runs one attempt at a time, and reaches
//! the fleet only through its worker's agent.

mod allocator;
mod builtin;
mod checkpoint_files;
mod main;

pub use main::executor_main;
