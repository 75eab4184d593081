//! How attempts end, who can fix a failure, and whether to retry. These types decide such
//! questions; the text of an error never does.

use std::fmt;

use serde::{Deserialize, Serialize};

/// In the failure message of a program, separates the error from the log lines before the error.
pub const EARLIER_LINES: &str = "(before that: ";
/// Part of the failure message of a script that may have been unable to load its checkpoint.
/// Workers send this text, so it never changes.
pub const BEFORE_TRAINING: &str = "before it trained on from its checkpoint: ";

/// The text for [`AttemptEnd::Yielded`] if the fleet has no checkpoint of that attempt.
pub const SAVED_NOTHING: &str = "yielded its slot and saved nothing new";

/// Who can do something about an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blame {
    /// The author of the spec or of the user's program.
    User,
    /// Whoever operates the machines.
    Infra,
}

/// Whether a retry may help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    Never,
    /// Retry after a delay that doubles with each attempt.
    Backoff,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    pub blame: Blame,
    pub retry: Retry,
}

/// Why an attempt failed by itself.
///
/// The replicated state contains the texts of this type and of [`AttemptEnd`], so the texts must
/// not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Failure {
    /// The spec, the data or the parameters cannot be used for training.
    #[error("cannot be trained")]
    Unusable,
    /// The loss or the norm of the gradients was NaN or infinite.
    #[error("loss or gradient is not finite at step {step}")]
    NonFinite { step: u64 },
    #[error("executor panicked")]
    Panicked,
    /// Killed by a signal that nobody sent, for example after an invalid memory access.
    #[error("executor died by signal {signal}")]
    Crashed { signal: i32 },
    #[error("executor exited with code {code}")]
    Exited { code: i32 },
    /// The attempt used more than `resources.memory`, could not allocate memory, or was killed by
    /// the kernel for lack of memory.
    #[error("out of memory ({LESS_MEMORY})")]
    OutOfMemory,
    /// No training step within `limits.no_progress`.
    #[error("no progress within limits.no_progress")]
    NoProgress,
    /// Ran for longer than `limits.time`.
    #[error("ran past limits.time")]
    TimeLimit,
    /// The checkpoint could not be read. The previous checkpoint is used instead.
    #[error("checkpoint at step {step} is damaged")]
    DamagedCheckpoint { step: u64 },
    /// A disk, the network or other hardware failed. Not caused by the trial.
    #[error("storage failed")]
    Io,
    #[error("the client reported a failure")]
    ReportedByClient,
    /// Rows of the dataset are missing or damaged in the fleet's blob store.
    #[error("its data is damaged")]
    DamagedData,
    /// The user's program ended with an error.
    #[error("the command failed")]
    Command,
    /// A built-in model does not fit into the free memory of its GPU.
    #[error("out of GPU memory")]
    OutOfGpuMemory,
    /// The user's program ended without an error, but never reported the objective.
    #[error("it ended without a value of the objective")]
    NoObjective,
    /// Only the leader records this. See
    /// [`Command::Evict`](crate::messages::command::Command::Evict).
    #[error("the cluster ended its job")]
    Evicted,
    /// The values of the user's program would choose a wrong winner, so its search ends.
    #[error("its values cannot be compared")]
    Incomparable,
}

impl Failure {
    /// Who can fix this failure, and whether a retry may help.
    pub fn fault(&self) -> Fault {
        match self {
            Failure::Unusable
            | Failure::NonFinite { .. }
            | Failure::ReportedByClient
            | Failure::NoObjective
            | Failure::Incomparable => Fault {
                blame: Blame::User,
                retry: Retry::Never,
            },
            Failure::Panicked
            | Failure::Crashed { .. }
            | Failure::Exited { .. }
            | Failure::Command
            | Failure::OutOfMemory
            | Failure::OutOfGpuMemory
            | Failure::NoProgress
            | Failure::TimeLimit => Fault {
                blame: Blame::User,
                retry: Retry::Backoff,
            },
            Failure::DamagedData => Fault {
                blame: Blame::Infra,
                retry: Retry::Never,
            },
            Failure::DamagedCheckpoint { .. } | Failure::Io | Failure::Evicted => Fault {
                blame: Blame::Infra,
                retry: Retry::Backoff,
            },
        }
    }
}

/// Advice for trials that need too much memory.
pub(crate) const LESS_MEMORY: &str = "use a smaller batch or model, or give the worker fewer slots or more memory; a built-in model keeps its batch with more train.virtual_shards";

/// Why an attempt was lost. Never caused by the trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum LostCause {
    /// The worker left, or disconnected and did not come back in time.
    #[error("worker gone")]
    WorkerGone,
    /// Killed from outside, for example when a service is stopped. Old records also use this
    /// variant for `Sigkill`.
    #[error("executor killed from outside")]
    Killed,
    /// The worker does not run the attempt, because it has restarted or did not get the order.
    #[error("worker did not run it")]
    NotRunning,
    /// The external client did not report within `limits.time`.
    #[error("no result within limits.time")]
    NoResultInTime,
    /// A SIGKILL that the worker did not send: from a user, or from a system that is short of
    /// memory.
    #[error("executor killed (SIGKILL) by a user or for lack of memory")]
    Sigkill,
    /// The worker ran as a cluster job, and had no time to save before the job ended. This loss
    /// does not count against `retry.lost`.
    #[error("the job of its worker has ended")]
    JobEnded,
}

/// How an attempt ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptEnd {
    /// Trained to its target epoch, or the user's program ended by itself.
    Reached,
    /// Saved a checkpoint and freed its slot, as ordered. The trial may continue later.
    Yielded,
    /// Stopped without a checkpoint, as ordered.
    Stopped,
    Failed {
        failure: Failure,
        detail: String,
    },
    Lost(LostCause),
}

impl AttemptEnd {
    /// Whether this end promises that the fleet has the attempt's newest checkpoint.
    pub fn needs_checkpoint(&self) -> bool {
        matches!(self, AttemptEnd::Reached | AttemptEnd::Yielded)
    }

    /// The end of an attempt that was ordered to stop. `save`: the attempt wrote a checkpoint
    /// first.
    pub fn on_order(save: bool) -> AttemptEnd {
        if save {
            AttemptEnd::Yielded
        } else {
            AttemptEnd::Stopped
        }
    }
}

pub fn failed(failure: Failure, detail: impl ToString) -> AttemptEnd {
    let detail = detail.to_string();
    AttemptEnd::Failed { failure, detail }
}

impl fmt::Display for AttemptEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AttemptEnd::Reached => f.write_str("reached its target"),
            AttemptEnd::Yielded => f.write_str("saved and yielded its slot"),
            AttemptEnd::Stopped => f.write_str("stopped on order"),
            AttemptEnd::Failed { failure, detail } if detail.is_empty() => write!(f, "{failure}"),
            AttemptEnd::Failed { failure, detail } => write!(f, "{failure}: {detail}"),
            AttemptEnd::Lost(cause) => write!(f, "lost: {cause}"),
        }
    }
}
