//! The agent: the process of a worker that talks to the coordinator, and supervises the executors.

mod blobs;
mod error;
mod folder;
mod greeting;
mod health;
mod link;
mod load;
mod main_loop;
mod outputs;
mod proxy;
mod run_as;
mod slot;
mod stacks;
mod supervisor;
mod unsent;

pub use self::error::{WorkerEnd, WorkerError};
pub use self::folder::worker_without_leftovers;
pub use self::main_loop::run;
pub use self::outputs::{delete_outputs_of_sweep, hand_over_outputs, tidy_folder};
pub use self::slot::{
    Limits, SlotConfig, SlotEvent, SlotEvents, SlotOrder, Spawner, Usage, run_slot,
};
