//! Executors: the child process of a slot ([`executor_main`]) and its management in the agent ([`run_slot`]).
//!
//! The two communicate through pipes, with the messages in [`frame`].

mod allocator;
mod batches;
mod blob_client;
mod cause;
mod checkpoint_files;
mod epoch_totals;
pub mod frame;
mod hold;
mod inbox;
mod lines;
mod main;
mod memory;
mod model_data;
mod models;
mod noop;
mod outbox;
mod peers;
mod prepare;
mod process;
mod program;
mod sigterm;
mod slot;
mod spawn;
mod train;
mod training_group;
mod trial;
mod usage;

pub(crate) use blob_client::PART_BYTES_MAX;
pub use main::executor_main;
pub(crate) use main::panic_text;
pub use program::{
    has_secret, install as install_module, kill_leftovers, metrics_file, secrets_of, work_folder,
};
pub use slot::{Limits, SlotConfig, SlotEvent, SlotEvents, SlotOrder, run_slot};
pub use spawn::{Launch, Spawner, THREADS_VARIABLE};
pub use usage::Usage;
