//! The worker: agent, executor processes and checkpoint uploads.
//!
//! [`run`] is the agent, and [`executor_main`] the hidden subcommand that it starts for each slot. The `domain` crate decides which
//! attempts run, and `engine` trains the models.

mod address;
mod agent;
mod cache;
mod cgroup;
mod clock;
mod config;
mod disk;
mod event_queue;
pub mod executor;
mod fetcher;
mod gpus;
mod keep;
mod link;
mod load;
mod machine;
mod mlflow;
mod ports;
mod publish;
mod remedy;
mod reports;
mod slurm;
mod specs;

pub use agent::{WorkerEnd, WorkerError, run};
pub use config::{ConfigError, ExecutorConfig, WorkerConfig};
pub use disk::free_bytes;
pub use executor::executor_main;
pub use gpus::Gpus;
pub use gpus::check::{CheckReport, GpuReport, ModelReport, SpeedReport, check_gpus};
pub use machine::{cores, host_name, may_be_shared};
pub use ports::PortRange;

/// Custom models, see `docs/reference/your-own-model.md`.
pub use bonfire_engine::{
    About, InputShape, Model, NetInput, OwnMetric, Target, burn, kernels, register,
};
