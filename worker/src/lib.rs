//! The worker: the agent, and the executor processes that it starts. `README.md` says which folder
//! runs in which process.
//!
//! [`run`] runs the agent. [`executor_main`] is the hidden subcommand that the agent starts for
//! each slot. The `domain` crate decides which attempts run, and `engine` trains the models.

mod agent;
mod config;
mod executor;
mod gpus;
mod launch;

pub use agent::{
    WorkerEnd, WorkerError, delete_outputs_of_sweep, hand_over_outputs, run, tidy_folder,
    worker_without_leftovers,
};
pub use bonfire_runtime::machine::output::{is_container_log, is_journal};
pub use bonfire_runtime::machine::process::first::run_as_first_process;
pub use bonfire_runtime::machine::{cores, host_name, may_be_shared};
pub use config::{CheckConfig, ConfigError, ExecutorConfig, Flags, WorkerConfig};
pub use executor::executor_main;
pub use gpus::check::{CheckReport, GpuReport, ModelReport, SpeedReport, check_gpus};
pub use gpus::{CudaStatus, Gpus, InstallReport, advice_on_cuda, install_nvrtc};
pub use launch::Launch;

/// A slot without an agent, for tests with real executors.
pub use agent::{Limits, SlotConfig, SlotEvent, SlotEvents, SlotOrder, Spawner, Usage, run_slot};

/// Custom models, see `docs/reference/your-own-model.md`.
pub use bonfire_engine::{
    About, InputShape, Model, NetInput, OwnMetric, Target, burn, kernels, register,
};
