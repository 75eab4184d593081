//! Reasons why a trial cannot start now.

use std::collections::BTreeSet;

/// Why there is no slot for a trial. If workers have different reasons, the order of the variants
/// decides which reason is reported; see [`Unschedulable::and`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Unschedulable {
    #[error("no worker is connected")]
    NoWorkers,
    #[error("{what}")]
    AllBusy { what: Busy },
    /// There are free slots for some of the members, but all must start together.
    #[error(
        "it needs {wanted} workers at once (resources.workers), and there are free slots for {free}{}",
        if *has_incompatible { "; other free ones have another GPU model or numerics class" } else { "" }
    )]
    TooFew {
        free: usize,
        wanted: usize,
        has_incompatible: bool,
    },
    #[error("no worker has {device}")]
    NoSlotWithDevice { device: String },
    #[error(
        "no worker has {} with at least {:.1} GiB of memory (resources.gpu_memory)",
        if *gpus == 1 { "a GPU".to_owned() } else { format!("{gpus} GPUs") },
        *bytes as f64 / f64::from(1 << 30)
    )]
    NoGpuWithMemory { gpus: u16, bytes: u64 },
    /// `problem` says what to install or to change.
    #[error("built-in models cannot use {device}: {problem}")]
    UnusableGpu { device: String, problem: String },
    #[error("no worker has label {label}: {value}")]
    NoSlotWithLabel { label: String, value: String },
    #[error("no worker has {bytes} bytes of memory")]
    NoWorkerWithMemory { bytes: u64 },
    #[error("no worker runs commands: they were started with --no-programs")]
    NoWorkerForPrograms,
    #[error("no worker has the folder {folder} (bonfire worker --shared)")]
    NoWorkerWithFolder { folder: String },
    #[error("no worker has --accounts, which the programs of a token with an account need")]
    NoWorkerWithAccounts,
    #[error(
        "no worker has permission to run programs for a token without an account (bonfire token create --account)"
    )]
    NoAccount,
    #[error("no worker has the model {name:?}")]
    NoWorkerWithModel { name: String },
    /// Each of `needs` may be met by some worker, but no worker meets them all.
    #[error("no worker has all of these: {}", needs.iter().cloned().collect::<Vec<_>>().join("; "))]
    NoWorkerWithAll { needs: BTreeSet<String> },
    #[error("no worker was built with LibTorch (train.engine: torch)")]
    NoWorkerWithTorch,
    #[error(
        "build.product needs {needed}, but a worker has {found}: build on a machine like the workers, or cross-compile for them"
    )]
    NoWorkerWithPlatform { needed: String, found: String },
    #[error("the jobs of the free workers end before a trial could save its work")]
    TooLittleTime,
    #[error("every suitable worker is draining")]
    AllDraining,
    #[error(
        "every suitable worker is quarantined: {reason}; bonfire fleet resume lets it run trials again"
    )]
    AllQuarantined { reason: String },
    #[error("it needs the worker {name}, which is away: start it again, or add another one")]
    Away { name: String },
}

impl Unschedulable {
    /// Combines the reasons of two sets of workers into one reason. If the sets lack different
    /// things, both are named: "no worker has the label" would be false if some workers have the
    /// label and only lack a GPU.
    #[must_use]
    pub fn and(self, other: Unschedulable) -> Unschedulable {
        match (self.needs(), other.needs()) {
            (Some(first), Some(second)) if first != second => Unschedulable::NoWorkerWithAll {
                needs: &first | &second,
            },
            _ => self.max(other),
        }
    }

    /// What the workers lack, if this reason has the form "no worker has …".
    fn needs(&self) -> Option<BTreeSet<String>> {
        match self {
            Unschedulable::NoWorkerWithAll { needs } => Some(needs.clone()),
            _ => Some([self.to_string().strip_prefix("no worker has ")?.to_owned()].into()),
        }
    }
}

/// The resource that other trials have taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Busy {
    /// `slots` is the number of members for which the workers have capacity.
    #[error("{}", match slots {
        1 => "the only suitable slot is busy".to_owned(),
        _ => format!("all {slots} suitable slots are busy"),
    })]
    Slots { slots: u32 },
    /// `gpus` is the number of GPUs that a member needs.
    #[error("{}", match gpus {
        1 => "all suitable GPUs are busy".to_owned(),
        _ => format!("no worker has {gpus} free GPUs of one model"),
    })]
    Gpus { gpus: u16 },
    #[error("running trials leave too little memory for it (resources.memory)")]
    Memory,
}
