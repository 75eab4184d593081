//! The executor: the child process of a slot. It runs one attempt at a time, and knows the fleet
//! only through its agent.

mod allocator;
mod builtin;
mod checkpoint_files;
mod main;

pub use main::executor_main;
