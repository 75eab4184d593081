//! Reasons why a trial cannot start now.

/// Why there is no slot for a trial. If workers are unsuitable for different reasons, the last one in this order is shown.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Skip {
    #[error("no worker is connected")]
    NoWorkers,
    #[error("{}", match slots {
        1 => "the only suitable slot is busy".to_owned(),
        _ => format!("all {slots} suitable slots are busy"),
    })]
    AllBusy { slots: u32 },
    /// There are free slots for some of the members, but all must start together.
    #[error(
        "it needs {wanted} workers at once (resources.workers), and there are free slots for {free}"
    )]
    TooFew { free: usize, wanted: usize },
    #[error("no worker has {device}")]
    NoSlotWithDevice { device: String },
    /// The problem says what to install or to change.
    #[error("built-in models cannot use {device}: {problem}")]
    UnusableGpu { device: String, problem: String },
    #[error("no worker has label {label}: {value}")]
    NoSlotWithLabel { label: String, value: String },
    #[error("no worker has {bytes} bytes of memory")]
    NoWorkerWithMemory { bytes: u64 },
    #[error("no worker runs commands: they were started with --no-programs, or are older versions")]
    NoWorkerForPrograms,
    #[error("no worker has the model {name:?}")]
    NoWorkerWithModel { name: String },
    #[error("no worker was built with LibTorch (train.engine: torch)")]
    NoWorkerWithTorch,
    #[error("workers of an earlier version cannot {lack}")]
    NoWorkerWithAbility { lack: &'static str },
    #[error("the jobs of the free workers end before a trial could save its work")]
    TooLittleTime,
    #[error("every suitable worker is draining")]
    AllDraining,
    #[error(
        "every suitable worker is quarantined: {reason}; bonfire fleet resume lets it run trials again"
    )]
    AllQuarantined { reason: String },
}
