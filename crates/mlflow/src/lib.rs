//! The client of an MLflow server, for sending sweeps and for importing runs. It takes the
//! variables and the file of credentials of MLflow's own client.

mod certificates;
mod client;
mod failure;
mod login;
pub mod names;

pub use client::{Client, escape};
pub use failure::{Failure, FailureKind};
