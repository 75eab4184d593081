//! What the agent and its executors share: the messages on their pipes, and the files of an
//! attempt.
//!
//! Both are always the same binary, so nothing but `attach` has to stay compatible with other
//! versions.

pub mod attach;
pub mod container;
pub mod draft;
pub mod ends;
pub mod frames;
pub mod leftovers;
pub mod specs;
pub mod spool;
