//! The agent: the process of a worker that talks to the coordinator, and supervises the executors.

mod blobs;
mod error;
mod folder;
mod greeting;
mod health;
mod keep;
mod link;
mod load;
mod main_loop;
mod proxy;
mod python;
mod slot;
mod supervisor;
mod unsent;

pub use self::error::{WorkerEnd, WorkerError};
pub use self::main_loop::run;
pub use self::python::install_module;
pub use self::slot::{
    Limits, SlotConfig, SlotEvent, SlotEvents, SlotOrder, Spawner, Usage, run_slot,
};
