//! The current attempt of each trial. Report streams look the attempt up here, so that they need
//! not ask the main loop for each batch.

use std::collections::HashMap;
use std::sync::Arc;

use bonfire_domain::{Attempt, SweepId, TrialId};
use parking_lot::RwLock;

/// The latest attempt of each trial, which is its current attempt.
#[derive(Clone, Debug, Default)]
pub(crate) struct Attempts(Arc<RwLock<HashMap<TrialId, Attempt>>>);

impl Attempts {
    pub(crate) fn latest(&self, trial: TrialId) -> Option<Attempt> {
        self.0.read().get(&trial).copied()
    }

    /// Must be called in the order of the log. A reinstated attempt has a lower number than the
    /// attempt that it replaces.
    pub(crate) fn set_started(&self, trial: TrialId, attempt: Attempt) {
        let mut by_trial = self.0.write();
        by_trial.insert(trial, attempt.without_member());
    }

    pub(crate) fn remove_sweep(&self, sweep: SweepId) {
        self.0.write().retain(|trial, _| trial.sweep != sweep);
    }
}
