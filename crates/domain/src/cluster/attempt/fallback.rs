//! Lets a script resume from an earlier checkpoint if the script cannot load the newest checkpoint.
//!
//! No error message proves that a checkpoint caused a failure, so the trial finds out by trying.
//! After the script has failed twice with the newest checkpoint, the next attempt skips it. That
//! checkpoint is removed only when such an attempt has saved a new one.

use crate::cluster::trial::{AttemptRecord, Trial};
use crate::model::checkpoint::Checkpoint;
use crate::model::fault::{AttemptEnd, BEFORE_TRAINING};

/// The number of failures after which the newest checkpoint is skipped. A single failure may have a
/// transient cause, such as a port that is in use.
const FAILURES_MAX: usize = 2;

impl Trial {
    /// The checkpoint from which the next or the current attempt continues.
    pub(crate) fn start_checkpoint(&self) -> Option<&Checkpoint> {
        let skipped = usize::from(self.skips_newest_checkpoint());
        self.checkpoints.iter().rev().nth(skipped)
    }

    pub(in crate::cluster) fn skips_newest_checkpoint(&self) -> bool {
        self.failures_with_newest_checkpoint() == Some(FAILURES_MAX)
    }

    /// Whether the trial is still finding out if its newest checkpoint causes the failures. If so,
    /// the last failure does not count against `retry.attempts`.
    pub(in crate::cluster) fn is_testing_newest_checkpoint(&self) -> bool {
        self.failures_with_newest_checkpoint()
            .is_some_and(|count| count <= FAILURES_MAX)
    }

    /// The number of attempts that resumed from the newest checkpoint and failed before training.
    /// `None` unless the last ended attempt failed in this way and an earlier checkpoint exists.
    fn failures_with_newest_checkpoint(&self) -> Option<usize> {
        let [.., _, newest] = &self.checkpoints[..] else {
            return None;
        };
        let failed_before_training = |record: &&AttemptRecord| match &record.ended {
            Some((_, AttemptEnd::Failed { detail, .. })) => {
                record.from_step == newest.step && detail.contains(BEFORE_TRAINING)
            }
            _ => false,
        };
        let last = self.history.iter().rfind(|record| record.ended.is_some())?;
        // The current attempt may already have saved a new checkpoint at the same step.
        if !failed_before_training(&last) || newest.attempt >= last.attempt.without_member() {
            return None;
        }
        Some(self.history.iter().filter(failed_before_training).count())
    }
}
