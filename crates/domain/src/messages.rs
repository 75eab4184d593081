//! What the state machines tell each other: commands, their effects, and the orders and events of
//! workers.

pub mod command;
pub mod effect;
pub mod order;
pub mod restore_mark;
pub mod stacks;
