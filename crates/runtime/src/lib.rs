//! What the processes of a worker share: the machine, the protocol between agent and executor, and
//! an executor's side of that protocol.
//!
//! `bonfire-worker` and `bonfire-program` build on this crate, which knows neither tensors nor
//! rows.

pub mod executor;
pub mod machine;
pub mod protocol;
