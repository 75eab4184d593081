//! What an executor needs for any kind of trial: orders from its agent, messages to its agent, and
//! the other members of the attempt.
//!
//! The agent must not use this module.

pub mod blob_client;
pub mod full_disk;
pub mod inbox;
pub mod outbox;
pub mod peers;
pub mod sigterm;
pub mod trial;
