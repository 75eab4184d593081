//! Opens the data directory and the port, and runs the services of a leader.

pub(crate) mod accept;
pub(crate) mod connections;
mod conversion;
pub(crate) mod disk;
mod full_disk;
mod held_steps;
pub(crate) mod leader_services;
pub(crate) mod listen;
pub(crate) mod running;
mod unreachable_store;
