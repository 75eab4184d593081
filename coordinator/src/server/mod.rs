//! Opens the data directory and the port, and runs the services of a leader.

pub(crate) mod accept;
pub(crate) mod connections;
pub(crate) mod leader_services;
