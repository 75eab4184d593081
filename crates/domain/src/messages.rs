//! The messages between the state machines: commands, their effects, the orders to workers, and the
//! events from workers.

pub mod command;
pub mod effect;
pub mod order;
pub mod restore_mark;
pub mod stacks;
