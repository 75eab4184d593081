//! The executor: the child process of a slot. It runs one attempt at a time, and knows the fleet only through its agent.

mod allocator;
mod blob_client;
mod builtin;
mod checkpoint_files;
mod inbox;
mod main;
mod outbox;
mod peers;
mod program;
mod sigterm;
mod trial;

pub use main::executor_main;
