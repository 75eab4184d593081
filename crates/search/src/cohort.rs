//! A program reports when it likes, so its first value at a rung may come from far more training
//! than the rung's. Such a trial is only compared with those that were about as late: its *cohort*.

use serde::{Deserialize, Serialize};

/// The trials of a cohort differ by less than this part of the rung's training.
const WIDTH_DIVISOR: u64 = 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Cohorts {
    /// All trials of a rung are compared. Built-in models evaluate exactly at the rungs.
    #[default]
    One,
    ByTraining,
}

impl Cohorts {
    /// The cohort of a trial whose first value at or after the rung `target` comes after `at`
    /// units. 0 is that of the trials which report in time.
    pub(crate) fn of(self, target: u64, at: u64) -> u64 {
        match self {
            Cohorts::One => 0,
            Cohorts::ByTraining => {
                at.saturating_sub(target).saturating_mul(WIDTH_DIVISOR) / target.max(1)
            }
        }
    }
}
