//! Drafts a spec for a command, or for a sweep of W&B.

mod candidates;
mod cargo;
mod command;
mod compare;
mod copy;
mod objective;
mod observe;
mod options;
mod page;
mod parameters;
mod resume;
mod terminal;
mod views;
mod wandb;

pub use command::draft as of_command;
pub use page::Page;
pub use wandb::convert as of_wandb;
