//! How much training is behind the weights of a user's program.
//!
//! A program's own steps and epochs do not show that: after a restart, a script may begin to count
//! again, or may train its whole length once more. So the worker counts by itself, and adds the
//! count of the restored checkpoint.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrainingCount {
    /// The optimiser steps. `None` if the hook has seen no optimiser.
    pub steps: Option<u64>,
    /// The evaluations of the objective. Several values at one position are one evaluation.
    pub evaluations: u64,
    /// The epochs with an evaluation, other than an epoch 0. `None` if the program reports no
    /// epochs, or if its epochs begin again within one start, as those of folds do.
    pub epochs: Option<u64>,
}

/// What an attempt has counted so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptCount {
    /// The count of the checkpoint from which the attempt has continued.
    pub restored: Option<TrainingCount>,
    /// The count of the attempt's newest weights, which includes `restored`.
    pub total: TrainingCount,
    /// Whether the program has trained up to the very value of the restored checkpoint again. It
    /// has then not loaded that checkpoint, and `total` is too high.
    pub has_begun_anew: bool,
}
