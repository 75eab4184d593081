//! What the agent and its executors share: how an executor is started, the messages on its pipes, and the files of an attempt.
//!
//! Both are always the same binary, so nothing but `attach` has to stay compatible with other versions.

pub mod attach;
pub(crate) mod container;
pub(crate) mod draft;
pub(crate) mod ends;
pub mod frames;
pub mod launch;
pub(crate) mod leftovers;
pub(crate) mod specs;
pub(crate) mod spool;
